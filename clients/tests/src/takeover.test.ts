// What becomes of the locks of a Node process that ends without releasing them.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { createInterface } from "node:readline";
import { describe, it, type TestContext } from "node:test";
import type { OpenOptions } from "fencepost";
import { ask, eventually, hasEnded, read, run, Servers } from "./servers.js";

/** Adopts the orphans of one command, as a container's init does. So no other test's orphan can look like its child. */
const INIT = `import contextlib, ctypes, os, subprocess, sys
ctypes.CDLL(None).prctl(36, 1, 0, 0, 0)  # PR_SET_CHILD_SUBREAPER
command = subprocess.Popen(sys.argv[1:], start_new_session=True)
with contextlib.suppress(ChildProcessError):
    while True: os.wait()`;

/** Prints its process id, and works until the case ends it. */
const CHILD = "sh -c 'echo $$; exec sleep 90'";
const start = (call: string, command = CHILD, options = {}) =>
  `require("child_process").${call}("${command}", ${JSON.stringify({ shell: true, stdio: "inherit", ...options })})`;

describe("the end of a process", { concurrency: 5, timeout: 180_000 }, () => {
  for (const [how, code] of Object.entries({
    "process.exit": "process.exit()",
    "an uncaught error": "setTimeout(() => { throw 0; })",
    "Ctrl-C": "process.kill(0, 'SIGINT')",
    "a kill of its process group": "process.kill(0, 'SIGKILL')",
    "a kill that also ends its child": `${start("spawn")}; process.kill(0, 'SIGKILL')`,
    "an exit beside a second service":
      "Fencepost.open('memory:b').then((b) => b.lock('b', { ttlMs })).then(() => process.exit())",
  })) {
    it(`takeover: all locks of a process are free after ${how}`, async (test) => {
      const { observer, serviceEnds } = await hold(test, code);
      await serviceEnds();
      assert.deepEqual(await read(observer, "/v1/locks"), []);
      assert.equal((await read<{ leader: unknown }>(observer, "/v1/elections/leader")).leader, null);
    });
  }

  for (const [how, code] of Object.entries({
    spawn: start("spawn"),
    execSync: start("execSync"),
    "a detached spawn": start("spawn", CHILD, { detached: true }),
    "a shell that has ended": start("execSync", `setsid ${CHILD} &`),
    "a worker thread": `new (require("worker_threads").Worker)(${JSON.stringify(start("spawn"))}, { eval: true })`,
  })) {
    it(`takeover: the locks stay until a child from ${how} has ended`, async (test) => {
      const { observer, serviceEnds, orphanChild } = await hold(test, code);
      const child = await orphanChild();
      assert.equal((await ask(observer, "/take", "lock", { wait: "2s" })).status, 409);
      process.kill(child);
      await serviceEnds();
      assert.deepEqual(await read(observer, "/v1/locks"), []);
    });
  }

  it("takeover: a child keeps a lock in a directory too, but only for its TTL", async (test) => {
    const { observer, serviceEnds, orphanChild } = await hold(test, start("spawn"), { store: "file", ttlMs: 8000 });
    const child = await orphanChild();
    assert.equal((await ask(observer, "/take", "lock", { wait: "1s" })).status, 409);
    await serviceEnds();
    assert.deepEqual([(await ask(observer, "/take", "lock", { wait: "30s" })).status, hasEnded(child)], [201, false]);
  });

  it("takeover: with true, the locks are free beside a child", async (test) => {
    const { observer, serviceEnds, orphanChild } = await hold(test, start("spawn"), { takeover: true });
    await orphanChild();
    await serviceEnds();
    assert.deepEqual(await read(observer, "/v1/locks"), []);
  });

  it("takeover: with false, the locks stay for their TTL", async (test) => {
    const { observer, serviceEnds } = await hold(test, "process.exit()", { takeover: false });
    await serviceEnds();
    assert.equal((await read<object[]>(observer, "/v1/locks")).length, 4);
  });
});

type Settings = OpenOptions & { store?: "redis" | "file"; ttlMs?: number };

/** A process in a group of its own takes each kind of lease, and then runs `code`. */
async function hold(test: TestContext, code: string, { store = "redis", ttlMs = 600_000, ...options }: Settings = {}) {
  const servers = new Servers(test);
  const url = store === "redis" ? (await servers.redis()).url : `file:${servers.folder}/locks`;
  const observer = await servers.service(url);
  const program = `const { Fencepost } = require("fencepost");
  Fencepost.open("${url}", ${JSON.stringify(options)}).then(async (locks) => {
    const ttlMs = ${ttlMs};
    await locks.lock("lock", { ttlMs });
    await locks.campaign("leader", { ttlMs });
    await new Promise((begun) => locks.once("key", { ttlMs }, () => new Promise(begun)));
    await new Promise((begun) => locks.schedule("job", { cron: "* * * * * *", ttlMs }, () => new Promise(begun)));
    process.stdin.once("data", () => { ${code} });
    console.log(String(process.pid));
  })`;
  const init = spawn("python3", ["-c", INIT, process.execPath, "--eval", program]);
  const lines = createInterface(init.stdout)[Symbol.asyncIterator]();
  const readPid = async () => {
    const { value = "" } = await lines.next();
    assert.match(value, /^\d+$/);
    const pid = Number(value);
    test.after(() => hasEnded(pid) || process.kill(pid, "SIGKILL"));
    return pid;
  };
  const holder = await readPid();
  const { stdout: service } = await run("pgrep", ["-P", `${holder}`]);
  assert.match(service, /^\d+\n$/);
  init.stdin.write("\n");
  return {
    observer,
    serviceEnds: () => eventually(() => hasEnded(Number(service))),
    /** Ends only the holder, once its child works. Returns the child's id. */
    async orphanChild() {
      const child = await readPid();
      process.kill(holder, "SIGTERM");
      await eventually(() => hasEnded(holder));
      return child;
    },
  };
}

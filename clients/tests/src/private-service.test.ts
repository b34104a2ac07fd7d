// `Fencepost.open` in Node, with the program from its npm package.

import assert from "node:assert/strict";
import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync, readdirSync, readFileSync, readlinkSync, rmSync, statSync } from "node:fs";
import { dirname } from "node:path";
import { describe, it, type TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Fencepost } from "fencepost";
import { Driver } from "./driver.js";
import { Example } from "./manual.js";
import { eventually, read, run, Servers, who } from "./servers.js";

describe("a private service", { concurrency: 5, timeout: 90_000 }, () => {
  it("private: it is one child without the URL in its arguments, and ends with a killed parent", async (test) => {
    const { client, store } = await setUp(test);
    for (const name of ["a", "b"]) await client.hold(store, name);
    const { pid, socket } = await serviceOf(client.process);
    assert.deepEqual(readFileSync(`/proc/${pid}/cmdline`, "utf8").split("\0").slice(1), ["serve", "--private", ""]);
    assert.equal(statSync(dirname(socket)).mode & 0o777, 0o700);
    client.process.kill("SIGKILL");
    await eventually(() => hasEnded(pid) && !existsSync(dirname(socket)));
  });

  for (const [how, code] of [
    ["process.exit", "process.exit()"],
    ["an uncaught error", "setTimeout(() => { throw 0; })"],
    ["Ctrl-C", "process.kill(0, 'SIGINT')"],
    ["a kill of its process group", "process.kill(0, 'SIGKILL')"],
  ]) {
    it(`private: all locks of a process are free after ${how}`, async (test) => {
      const { observer, tookMs } = await holdAndEnd(test, {}, `${code}`);
      test.diagnostic(`its service had ended after ${tookMs} ms`);
      assert.deepEqual(await read(observer, "/v1/locks"), []);
      assert.equal((await read<{ leader: unknown }>(observer, "/v1/elections/leader")).leader, null);
    });
  }

  it("private: without takeover, the locks stay for their TTL", async (test) => {
    const { observer } = await holdAndEnd(test, { takeover: false }, "process.exit()");
    assert.equal((await read<object[]>(observer, "/v1/locks")).length, 4);
  });

  it("private: with waitMs, open outlasts an outage of the store", async (test) => {
    const redis = await new Servers(test).redis();
    await redis.kill();
    const opening = Fencepost.open(redis.url, { waitMs: Infinity });
    await once(process, "warning");
    await redis.launch();
    await using locks = await opening;
    await locks.withLock("a", {}, () => {});
  });

  it("private: the default store is that of FENCEPOST_STORE", async (test) => {
    const { client, store } = await setUp(test);
    await client.hold(store, "a");
    const program = `require("fencepost").Fencepost.open("default")
      .then((locks) => locks.withLock("a", { waitMs: 0 }, () => {}))
      .catch((error) => console.log(error.name))`;
    const env = { ...process.env, FENCEPOST_STORE: store.url };
    const { stdout } = await run(process.execPath, ["--eval", program], { env });
    assert.equal(stdout, "BusyError\n");
  });

  it("private: after a kill it starts again, and holders and waiters go on", async (test) => {
    const { client, store, observer } = await setUp(test);
    const holder = await client.hold(store, "a", { ttlMs: 6000 });
    const waiter = client.start("withLock", store, "a");
    await eventually(async () => (await who(observer, "a")).waiters.length === 1);
    const { pid, socket } = await serviceOf(client.process);
    process.kill(pid, "SIGKILL");
    await sleep(7000);
    await holder.finish();
    await waiter.expect("held");
    await waiter.finish();
    assert(!existsSync(dirname(socket)));
  });

  it("private: another one starts if somebody removes the socket", async (test) => {
    const { client, store, observer } = await setUp(test);
    await client.hold(store, "a");
    const { pid, socket } = await serviceOf(client.process);
    client.start("withLock", store, "a"); // occupies the open connection
    await eventually(async () => (await who(observer, "a")).waiters.length === 1);
    rmSync(dirname(socket), { recursive: true });
    await (await client.hold(store, "b", { waitMs: 0 })).finish();
    await eventually(() => hasEnded(pid));
    assert.equal((await who(observer, "a")).holders.length, 1, "a service that is only replaced releases nothing");
  });

  it("private: a leader resigns and exits if SIGTERM reaches its service too, as under systemd", async (test) => {
    const { store, observer } = await setUp(test);
    const leader = new Example(test, "node", "election", store);
    assert.equal(await leader.line(), "leading");
    process.kill((await serviceOf(leader.process)).pid, "SIGTERM");
    leader.process.kill("SIGTERM");
    assert.deepEqual([await leader.ended, leader.errors], [[0, null], ""]);
    assert.deepEqual((await who(observer, "importer")).holders, []);
  });

  it("private: open reports each mistake, without the password", async (test) => {
    const redis = await new Servers(test).redis();
    const withPassword = redis.url.replace("//", "//nobody:secret@");
    const fails = (name: string, pattern: RegExp) => (error: Error) =>
      error.name === name && pattern.test(error.message) && !error.message.includes("secret");
    await assert.rejects(Fencepost.open(withPassword), fails("AccessDeniedError", /cannot open the store/));
    await assert.rejects(Fencepost.open("nothing://:secret@a"), fails("InvalidRequestError", /nothing/));
    await assert.rejects(Fencepost.open(undefined as never), fails("InvalidRequestError", /name a store/));
    await assert.rejects(Fencepost.open(redis.url, { program: "./none" }), fails("UnavailableError", /ENOENT/));
    await redis.kill();
    await assert.rejects(Fencepost.open(withPassword), fails("UnavailableError", /cannot open the store/));
  });
});

/** A process in a group of its own takes each kind of lease, and ends by `code`. Returns when its service has ended. */
async function holdAndEnd(test: TestContext, options: object, code: string) {
  const servers = new Servers(test);
  const { url } = await servers.redis();
  const observer = await servers.service(url);
  const program = `require("fencepost").Fencepost.open("${url}", ${JSON.stringify(options)}).then(async (locks) => {
    const ttlMs = 600_000;
    await locks.lock("lock", { ttlMs });
    await locks.campaign("leader", { ttlMs });
    await new Promise((begun) => locks.once("key", { ttlMs }, () => new Promise(begun)));
    await new Promise((begun) => locks.schedule("job", { cron: "* * * * * *", ttlMs }, () => new Promise(begun)));
    process.stdin.once("data", () => { ${code} });
    console.log("holding");
  })`;
  const parent = spawn(process.execPath, ["--eval", program], { detached: true });
  test.after(() => parent.kill("SIGKILL"));
  await once(parent.stdout, "data");
  const { pid } = await serviceOf(parent);
  parent.stdin.write("\n");
  await once(parent, "exit");
  const began = performance.now();
  await eventually(() => hasEnded(pid));
  return { observer, tookMs: Math.round(performance.now() - began) };
}

async function setUp(test: TestContext) {
  const servers = new Servers(test);
  const url = `${(await servers.redis()).url}?fence=clock`;
  const client = new Driver("node");
  test.after(() => client[Symbol.dispose]());
  return { client, store: { url, isStore: true }, observer: await servers.service(url) };
}

/** Returns the only child of a process, and the socket at which it listens. */
async function serviceOf(parent: ChildProcess): Promise<{ pid: number; socket: string }> {
  const { stdout } = await run("pgrep", ["-P", `${parent.pid}`]);
  assert.match(stdout, /^\d+\n$/);
  const pid = Number(stdout);
  const targets = readdirSync(`/proc/${pid}/fd`).flatMap((fd) => {
    try {
      return [readlinkSync(`/proc/${pid}/fd/${fd}`)];
    } catch {
      return []; // closed meanwhile
    }
  });
  const sockets = readFileSync("/proc/net/unix", "utf8").matchAll(/ (\d+) (\/.*)$/gm);
  const [, , socket] = [...sockets].find(([, inode]) => targets.includes(`socket:[${inode}]`)) ?? [];
  assert(socket);
  return { pid, socket };
}

/** In a container, no process may collect an orphan that has ended. */
function hasEnded(pid: number): boolean {
  try {
    return /^State:\s+Z/m.test(readFileSync(`/proc/${pid}/status`, "utf8"));
  } catch {
    return true;
  }
}

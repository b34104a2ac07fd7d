// `Fencepost.open` in Node, with the program from its npm package, and in Java.

import assert from "node:assert/strict";
import type { ChildProcess } from "node:child_process";
import { once } from "node:events";
import {
  existsSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  readlinkSync,
  rmSync,
  statSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { dirname } from "node:path";
import { describe, it, type TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Fencepost } from "fencepost";
import { Driver, type Language } from "./driver.js";
import { Example } from "./manual.js";
import { eventually, hasEnded, read, run, Servers, who } from "./servers.js";

describe("a private service", { concurrency: 5, timeout: 180_000 }, () => {
  for (const language of ["node", "java"] as const) {
    it(`${language}: private: it is one child without the URL in its arguments, and ends with a killed parent`, async (test) => {
      const { client, store } = await setUp(test, language);
      for (const name of ["a", "b"]) await client.hold(store, name, { ttlMs: 6000 });
      const { pid, socket } = await serviceOf(client.process);
      assert.deepEqual(readFileSync(`/proc/${pid}/cmdline`, "utf8").split("\0").slice(1), ["serve", "--private", ""]);
      assert.equal(statSync(dirname(socket)).mode & 0o777, 0o700);
      client.process.kill("SIGKILL");
      await eventually(() => hasEnded(pid) && !existsSync(dirname(socket)));
    });

    it(`${language}: private: after a kill it starts again, and holders and waiters go on`, async (test) => {
      const { client, store, observer } = await setUp(test, language);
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

    it(`${language}: private: renewals end at maxHoldMs`, async (test) => {
      const { client, store } = await setUp(test, language);
      const holder = client.start("withLock", store, "a", { ttlMs: 4000, maxHoldMs: 8000 });
      const held = await holder.expect("held");
      const lost = await holder.expect("lost");
      assert(lost.at - held.at > 4000, `no renewal has succeeded: it was lost after ${lost.at - held.at} ms`);
    });

    it(`${language}: private: a leader resigns and exits if SIGTERM reaches its service too`, async (test) => {
      const { store, observer } = await setUp(test);
      const leader = new Example(test, language, "election", store);
      assert.equal(await leader.line(), "leading");
      process.kill((await serviceOf(leader.process)).pid, "SIGTERM"); // as under systemd
      leader.process.kill("SIGTERM");
      assert.deepEqual([await leader.ended, leader.errors], [[language === "node" ? 0 : 143, null], ""]);
      assert.deepEqual((await who(observer, "importer")).holders, []);
    });
  }

  it("private: a client outlasts the removal of the socket, before its first request and after it", async (test) => {
    const { url } = await new Servers(test).redis();
    const program = `const { readdirSync, rmSync } = require("fs");
      const clean = () => readdirSync(".").forEach((entry) => rmSync(entry, { recursive: true }));
      require("fencepost").Fencepost.open("${url}").then(async (locks) => {
        process.chdir(process.env.TMPDIR);
        clean();
        await locks.withLock("a", { waitMs: 0 }, () => clean() ?? locks.withLock("b", { waitMs: 0 }, () => console.log("held")));
      });`;
    const env = { ...process.env, TMPDIR: mkdtempSync(`${tmpdir()}/cleaned-`) };
    test.after(() => rmSync(env.TMPDIR, { recursive: true, force: true }));
    assert.equal((await run(process.execPath, ["--eval", program], { env })).stdout, "held\n");
  });

  it("private: close removes the socket of a service that it has to kill", async (test) => {
    const program = `require("fencepost").Fencepost.open("memory:paused").then((locks) => {
        require("child_process").execFileSync("pkill", ["-STOP", "-P", String(process.pid)]);
        return locks.close();
      });`;
    const env = { ...process.env, TMPDIR: mkdtempSync(`${tmpdir()}/paused-`) };
    test.after(() => rmSync(env.TMPDIR, { recursive: true, force: true }));
    await run(process.execPath, ["--eval", program], { env });
    assert.deepEqual(readdirSync(env.TMPDIR), []);
  });

  it("private: under --permission, a client works with the flags of the manual, and names --allow-net", async () => {
    const flags = ["--permission", "--allow-fs-read=.", `--allow-fs-read=${tmpdir()}`, "--allow-child-process"];
    const lockWith = (client: string, ...more: string[]) => {
      const program = `const { Fencepost } = require("fencepost");
        (async () => (${client}).withLock("a", { waitMs: 0 }, () => console.log("held")))();`;
      return run(process.execPath, [...flags, ...more, "--eval", program]);
    };
    const open = `await Fencepost.open("memory:permission")`;
    assert.equal((await lockWith(open, "--allow-net")).stdout, "held\n");
    for (const client of [open, `new Fencepost("http://127.0.0.1:1")`])
      await assert.rejects(lockWith(client), { stderr: /AccessDeniedError: .*--allow-net/ });
  });

  it("java: private: an interrupt at any moment leaves no lock behind", async (test) => {
    const { client, store, observer } = await setUp(test, "java");
    const { result } = await client.start("cancelMany", store, "many", { ttlMs: 600_000 }).expect("returned");
    assert(Number(result) > 0, "no call was cancelled");
    await eventually(async () => (await read<object[]>(observer, "/v1/locks")).length === 0);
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

  it("private: a call that does not wait gets a second attempt if the store stalls", async (test) => {
    const redis = await new Servers(test).redis();
    await using locks = await Fencepost.open(redis.url);
    redis.pause();
    const calls = [locks.withLock("a", { waitMs: 0 }, () => {}), locks.leader("b")];
    await Promise.all([...calls, sleep(3000).then(() => redis.resume())]);
  });

  it("private: once keeps the HTTP status that its work has set, and gives its own loss 503", async () => {
    await using locks = await Fencepost.open("memory:statuses");
    const tag = (error: Error) => Promise.reject(Object.assign(error, { httpStatus: 429 }));
    for (const inner of [() => locks.lock("").catch(tag), () => locks.once("", () => {}).catch(tag)]) {
      await assert.rejects(locks.once<unknown>("a", inner), { httpStatus: 429 });
    }

    const lost = locks.once("b", { ttlMs: 6000 }, (lease) => {
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 6000);
      lease.check();
    });
    await assert.rejects(lost, { name: "LeaseLostError", httpStatus: 503 });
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
    const withoutWarnings = /^cannot open the store(?!.*WARN)/;
    await assert.rejects(Fencepost.open(withPassword), fails("UnavailableError", withoutWarnings));
  });

  it("private: the options are optional, and a call without its work fails at once", async () => {
    await using locks = await Fencepost.open("memory:options");
    const names = [
      await locks.withLock("a", (lease) => lease.name),
      await locks.withSeveral(["b"], (several) => several.names.join()),
      await locks.withLeadership("c", (leadership) => leadership.name),
      await locks.once("d", (lease) => lease.name),
    ];
    await locks.lead("e", (leadership) => names.push(leadership.name));
    assert.deepEqual(names, ["a", "b", "c", "d", "e"]);
    for (const method of ["withLock", "withSeveral", "withLeadership", "once", "lead", "schedule"] as const) {
      for (const rest of [[], [{ cron: "@daily" }], [() => {}, {}]]) {
        const call = Reflect.apply(locks[method], locks, ["a", ...rest]);
        await assert.rejects(call, { name: "InvalidRequestError", message: /a function/ });
      }
    }
  });

  it("node: private: the time that a restart takes counts towards the wait timeout", async (test) => {
    const servers = new Servers(test);
    const url = `${(await servers.redis()).url}?fence=clock`;
    const observer = await servers.service(url);
    await using _ = await new Fencepost(observer.url, { token: observer.token }).lock("a");
    const [program, pidFile] = [`${servers.folder}/slow`, `${servers.folder}/pid`];
    const script = `[ ! -e ${pidFile} ] || sleep 5\necho $$ >${pidFile}\nexec ${process.env.FENCEPOST} "$@"`;
    writeFileSync(program, `#!/bin/sh\n${script}\n`, { mode: 0o755 });
    await using locks = await Fencepost.open(url, { program });

    const began = Date.now();
    const waiting = assert.rejects(locks.lock("a", { waitMs: 8000 }), { code: "busy" });
    await eventually(async () => (await who(observer, "a")).waiters.length === 1);
    process.kill(Number(readFileSync(pidFile, "utf8")), "SIGKILL");
    await waiting;
    assert(Date.now() - began < 12_000, `the wait took ${Date.now() - began} ms`);
  });
});

async function setUp(test: TestContext, language: Language = "node") {
  const servers = new Servers(test);
  const url = `${(await servers.redis()).url}?fence=clock`;
  const client = new Driver(language);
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

// `close` in Node.

import assert from "node:assert/strict";
import { EventEmitter, once } from "node:events";
import { readdirSync, readFileSync } from "node:fs";
import { describe, it } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { setFlagsFromString } from "node:v8";
import { runInNewContext } from "node:vm";
import { Worker } from "node:worker_threads";
import { Fencepost, type Lease } from "fencepost";
import { eventually, read, Servers, who } from "./servers.js";

/** The child processes of all threads, zombies too. */
const children = () =>
  readdirSync("/proc/self/task").flatMap(
    (task) => readFileSync(`/proc/self/task/${task}/children`, "utf8").match(/\d+/g) ?? [],
  );

describe("close", { timeout: 180_000 }, () => {
  it("close: the private service ends with its last client, and leaves no zombie in a worker", async () => {
    const [first, second] = await Promise.all([Fencepost.open("memory:a"), Fencepost.open("memory:a")]);
    assert.equal(children().length, 1);
    await first.lock("a");
    await Promise.all([first.close(), first.close()]);
    await assert.rejects(first.lock("a"), { code: "closed" });
    await second.withLock("a", { waitMs: 0 }, () => {});
    await second.close();
    assert.deepEqual(children(), []);

    const program = `require("fencepost").Fencepost.open("memory:a").then((locks) => locks.close())`;
    assert.deepEqual(await once(new Worker(program, { eval: true, execArgv: [] }), "exit"), [0]);
    assert.deepEqual(children(), []);
  });

  it("close: the client forgets a lease that is lost and never released", async () => {
    setFlagsFromString("--expose-gc");
    const collectGarbage = runInNewContext("gc");
    await using locks = await Fencepost.open("memory:forgotten");
    const lease = new WeakRef(await locks.lock("a", { maxHoldMs: 3000 }));
    await eventually(() => lease.deref()?.signal.aborted ?? true);
    await eventually(async () => {
      await sleep(100); // `deref` keeps its target until the end of the turn
      collectGarbage();
      return lease.deref() === undefined;
    });
  });

  it("close: it renews a lock while it waits for the work, and no longer", async (test) => {
    const service = await new Servers(test).service("memory:renewing");
    const holders = async () => (await who(service, "deaf")).holders.length;
    const locks = new Fencepost(service.url, { token: service.token });
    const working = new EventEmitter();
    const call = locks.withLock("deaf", { ttlMs: 6000 }, (lease) => {
      working.emit("begun", lease);
      return once(working, "finish");
    });
    const [lease] = await once(working, "begun");
    const warning = once(process, "warning");

    const closed = locks.close();
    assert.throws(() => lease.check(), { name: "LeaseLostError", message: /closed/ });
    await sleep(7000);
    assert.equal(await holders(), 1, "the lock has expired while close was waiting");
    await closed;
    assert.match(String(await warning), /close has stopped waiting for the work under deaf/);
    await eventually(async () => (await holders()) === 0);
    working.emit("finish");
    await assert.rejects(call, { name: "LeaseLostError", message: /closed/ });
  });

  it("close: once does not wait for an unreachable service to store its result", async (test) => {
    const service = await new Servers(test).service("memory:unstored");
    const locks = new Fencepost(service.url, { token: service.token });
    let closedAt = 0;
    await locks.once("a", { ttlMs: 60_000 }, async () => {
      await service.kill();
      closedAt = Date.now();
      void locks.close();
    });
    assert(Date.now() - closedAt < 20_000, "it has tried for the rest of its TTL");
  });

  it("close: it ends waits, leaders and jobs, and releases a lock only after its work", async (test) => {
    const service = await new Servers(test).service("memory:closing");
    const errors: unknown[] = [];
    const onError = (error: unknown) => errors.push(error);
    await using other = new Fencepost(service.url, { token: service.token });
    await other.lock("busy");
    await using locks = new Fencepost(service.url, { token: service.token });
    const bare = await locks.lock("bare");
    let working = 0;
    let holdersAtStop = 0;
    const work = async (lease: Lease) => {
      working++;
      await once(lease.signal, "abort");
      const { holders } = await who(service, lease.name);
      holdersAtStop += holders.length;
    };
    const calls = Promise.all([
      assert.rejects(locks.lock("busy"), { code: "closed" }),
      assert.rejects(locks.withLock("working", {}, work), { name: "LeaseLostError", message: /closed/ }),
      locks.lead("leading", { onError }, work),
      locks.schedule("running", { cron: "* * * * * *", onError }, work),
      locks.schedule("finishing", { cron: "* * * * * *", succeedAfterStop: true, onError }, work),
      locks.schedule("sleeping", { cron: "0 0 29 2 *", onError }, work),
    ]);
    await eventually(async () => working === 4 && (await who(service, "busy")).waiters.length === 1);
    await locks.close();
    const left = await read<{ name: string }[]>(service, "/v1/locks");
    await calls;
    assert.deepEqual([left.map(({ name }) => name), holdersAtStop, errors], [["busy"], 4, []]);
    assert.match(JSON.stringify(await read(service, "/v1/jobs/running")), /returned after/);
    assert.match(JSON.stringify(await read(service, "/v1/jobs/finishing")), /"outcome":"succeeded"/);
    await assert.rejects(bare.release(), { name: "LeaseLostError" });
  });
});

// `close` in Node.

import assert from "node:assert/strict";
import { EventEmitter, on, once } from "node:events";
import { readdirSync, readFileSync } from "node:fs";
import { describe, it } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { setFlagsFromString } from "node:v8";
import { runInNewContext } from "node:vm";
import { Worker } from "node:worker_threads";
import { Fencepost, type Lease } from "fencepost";
import { oneNearTick, outcomes } from "./schedules.js";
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

  it("close: running work finishes under its lock, and keeps its result", async (test) => {
    const { url } = await new Servers(test).redis();
    const locks = await Fencepost.open(url);
    await using rival = await Fencepost.open(url, { takeover: false });
    const closing = new EventEmitter();
    const work = async (name: string, { check, signal }: Pick<Lease, "check" | "signal">) => {
      await once(closing, "begun");
      await assert.rejects(rival.lock(name, { waitMs: 1000 }), { code: "busy" });
      check();
      return signal.aborted ? "stopped" : "done";
    };
    const calls = Promise.all([
      locks.withLock("a", (lease) => work("a", lease)),
      locks.withSeveral(["b", "c"], (several) => work("b", several)),
      locks.once("d", (lease) => work("once/d", lease)),
      locks.lock("e").then((lease) => work("e", lease).finally(lease.release)),
    ]);
    await eventually(() => closing.listenerCount("begun") === 4);
    const closed = locks.close();
    closing.emit("begun");
    await closed;
    assert.deepEqual(await calls, ["done", "done", "done", "done"]);
    await rival.withSeveral(["a", "b", "c", "e"], { waitMs: 0 }, () => {});
    assert.equal(await rival.once("d", () => "again"), "done");
  });

  it("close: it renews a lock for 10 s, then reports a loss, and leaves the lock to expire", async (test) => {
    const servers = new Servers(test);
    const { url } = await servers.redis();
    const observer = await servers.service(url);
    const holders = async (name: string) => (await who(observer, name)).holders.length;
    const locks = await Fencepost.open(url);
    const bare = await locks.lock("bare", { ttlMs: 600_000 });
    const working = new EventEmitter();
    const call = locks.withLock("slow", { ttlMs: 6000 }, (lease) => {
      working.emit("begun");
      return once(lease.signal, "abort");
    });
    const lost = assert.rejects(call, { name: "LeaseLostError", message: /closed/ });
    await once(working, "begun");
    const warning = once(process, "warning");

    const closed = locks.close();
    await sleep(7000);
    assert.equal(await holders("slow"), 1, "the lock has expired while close was waiting");
    await Promise.all([closed, lost]);
    assert.match(String(await warning), /bare was still held 10 s after close/);
    await assert.rejects(bare.release(), { name: "LeaseLostError", message: /closed/ });
    assert.equal(await holders("bare"), 1);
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

  it("close: it waits for a run that nobody would repeat, which can still use the client", async (test) => {
    const service = await new Servers(test).service("memory:finishing");
    const locks = new Fencepost(service.url, { token: service.token });
    const working = new EventEmitter();
    const job = locks.schedule("a", { cron: "* * * * * *" }, async ({ signal }) => {
      working.emit("begun");
      for await (const [warning] of on(process, "warning", { signal })) {
        if (String(warning).includes("the shutdown is waiting for a run of a;")) break;
      }
      await sleep(2000, undefined, { signal }); // other work gets only the 10 s until that warning
      await locks.withLock("b", () => {});
    });
    await once(working, "begun");
    await locks.close();
    assert.deepEqual(await outcomes(service), ["succeeded"]);
    await job;
  });

  it("close: a run that returns after the job's own signal is undisturbed, but no success", async (test) => {
    const service = await new Servers(test).service("memory:half");
    await using locks = new Fencepost(service.url, { token: service.token });
    const stop = new AbortController();
    await locks.schedule("a", { cron: "* * * * * *", signal: stop.signal }, ({ signal }) => {
      stop.abort();
      signal.throwIfAborted();
    });
    assert.match(JSON.stringify(await read(service, "/v1/jobs/a")), /returned after/);
  });

  it("close: it stops leaders first, since a run may wait for their locks", async (test) => {
    const service = await new Servers(test).service("memory:leaders-first");
    const locks = new Fencepost(service.url, { token: service.token });
    let holding = 0;
    const hold = ({ name, signal }: Lease) =>
      locks.withLock(`of-${name}`, () => {
        holding++;
        return once(signal, "abort");
      });
    const leaders = [locks.lead("x", hold), locks.withLeadership("y", hold)];
    await eventually(() => holding === 2);
    const working = new EventEmitter();
    const job = locks.schedule("a", { cron: "* * * * * *" }, () => {
      working.emit("begun");
      return locks.withSeveral(["of-x", "of-y"], () => {});
    });
    await once(working, "begun");
    await Promise.all([locks.close(), job, ...leaders]);
    assert.deepEqual(await outcomes(service), ["succeeded"]);
  });

  it("close: it reports a run's real loss, and stops waiting for a run that calls it too", async (test) => {
    const service = await new Servers(test).service("memory:meanwhile");
    const errors: unknown[] = [];
    const onError = (error: unknown) => errors.push(error);
    const closeDuring = async (name: string, options: object, work: (locks: Fencepost, run: Lease) => unknown) => {
      const locks = new Fencepost(service.url, { token: service.token });
      const steps = new EventEmitter();
      const running = locks.schedule(name, { cron: "* * * * * *", onError, ...options }, async (run) => {
        await once(steps, "closing");
        await work(locks, run);
      });
      await eventually(() => steps.listenerCount("closing") === 1);
      const closed = locks.close();
      steps.emit("closing");
      await Promise.all([closed, running]);
    };

    await closeDuring("a", {}, (locks) => locks.close());
    assert.equal(errors.length, 0, "the loss that close itself causes was reported");
    await closeDuring("b", { maxHoldMs: 3000 }, (_, { signal }) => signal.aborted || once(signal, "abort"));
    assert.match(String(errors), /LeaseLostError/);
  });

  it("close: it does not wait for the run that has called it, or for one on a memory: store", async (test) => {
    const service = await new Servers(test).service("memory:inside");
    const locks = new Fencepost(service.url, { token: service.token });
    await locks.schedule("a", { cron: "* * * * * *" }, async () => {
      await sleep(1);
      await locks.close();
    });

    const inMemory = await Fencepost.open("memory:left-behind");
    const working = new EventEmitter();
    const job = inMemory.schedule("a", { cron: "* * * * * *" }, ({ signal }) => {
      working.emit("begun");
      return once(signal, "abort");
    });
    await once(working, "begun");
    await Promise.all([inMemory.close(), job]);
  });

  it("close: it ends waits, leaders and jobs, and releases a lock only after its work", async (test) => {
    const service = await new Servers(test).service("memory:closing");
    const errors: unknown[] = [];
    const onError = (error: unknown) => errors.push(error);
    await using other = new Fencepost(service.url, { token: service.token });
    await using _busy = await other.lock("busy");
    await using locks = new Fencepost(service.url, { token: service.token });
    let working = 0;
    let holdersAtStop = 0;
    const work = async (lease: Lease) => {
      working++;
      await once(lease.signal, "abort");
      const { holders } = await who(service, lease.name);
      holdersAtStop += holders.length;
    };
    const repeatable = { cron: oneNearTick(), attempts: 2, onError };
    const calls = Promise.all([
      assert.rejects(locks.lock("busy"), { code: "closed" }),
      locks.withLeadership("serving", work),
      locks.lead("leading", { onError }, work),
      locks.schedule("running", repeatable, work),
      locks.schedule("finishing", { ...repeatable, succeedAfterStop: true }, work),
      locks.schedule("sleeping", { cron: "0 0 29 2 *", onError }, work),
    ]);
    await eventually(async () => working === 4 && (await who(service, "busy")).waiters.length === 1);
    await locks.close();
    const left = await read<{ name: string }[]>(service, "/v1/locks");
    await calls;
    assert.deepEqual([left.map(({ name }) => name), holdersAtStop, errors], [["busy"], 4, []]);
    assert.match(JSON.stringify(await read(service, "/v1/jobs/running")), /returned after/);
    assert.match(JSON.stringify(await read(service, "/v1/jobs/finishing")), /"outcome":"succeeded"/);
  });
});

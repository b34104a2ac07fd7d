// `fenced` under a lease that its caller already holds.

import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { Fencepost, fenceTable, type Lease } from "fencepost";
import type pg from "pg";
import { writeAsLeader } from "../drivers/manual-options.js";
import { ask, Servers } from "./servers.js";
import { ADD_ONE, ORDER, openShop, warningsOf } from "./shop.js";

const { lock, ...ROW } = ORDER;
const addOne = (tx: pg.PoolClient) => tx.query(ADD_ONE);
const noWork = () => assert.fail("the work has run");

describe("fenced under a lease", { timeout: 180_000 }, () => {
  it("node: a leader writes until it is deposed, also after a stop, and a job and once write too", async (test) => {
    const { locks, pool, url, service, total } = await openShop(test);
    await pool.query("CREATE TABLE imports (id int PRIMARY KEY, position int); INSERT INTO imports VALUES (1, 0)");
    await fenceTable(url, "imports", { lock: "importer" });
    await writeAsLeader(locks, pool, new AbortController());
    assert.deepEqual((await pool.query("SELECT position FROM imports")).rows, [{ position: 1 }]);

    const deposed = await locks.campaign(lock, { ttlMs: 600_000 });
    await locks.fenced(pool, ROW, { lease: deposed }, addOne);
    assert.equal((await locks.leader(lock))?.term, deposed.term);
    await ask(service, "/break", lock, {});
    const stop = new AbortController();
    await locks.lead(lock, { signal: stop.signal, onError: assert.ifError }, async (lease) => {
      stop.abort();
      assert(lease.signal.aborted);
      await locks.fenced(pool, ROW, { lease }, addOne);
    });
    await assert.rejects(locks.fenced(pool, ROW, { lease: deposed }, noWork), { name: "StaleError", code: "stale" });
    await deposed.release().catch(() => {});
    await assert.rejects(locks.fenced(pool, ROW, { lease: deposed }, noWork), { name: "StaleError", code: "lost" });

    const end = new AbortController();
    await locks.schedule(lock, { cron: "* * * * * *", signal: end.signal }, async (lease) => {
      await locks.fenced(pool, ROW, { lease }, addOne);
      end.abort();
    });
    assert.equal(await total(), 3);
    const names = await locks.once("7", (lease) =>
      locks.fenced(pool, { ...ROW, key: { id: 2 } }, { lease }, (_, held) => held.names),
    );
    assert.deepEqual(names, ["once/7"]);
  });

  it("node: calls under one lease take turns in silence, and keep to waitMs and signal", async (test) => {
    const { locks, pool, total } = await openShop(test);
    const warnings = warningsOf(test);
    await using lease = await locks.several([lock, "orders/2"]);
    const readAndWrite = async (tx: pg.PoolClient) => {
      const { rows } = await tx.query("SELECT total FROM orders WHERE id = 1");
      await tx.query("UPDATE orders SET total = $1 WHERE id = 1", [rows[0].total + 1]);
    };
    await Promise.all(Array.from({ length: 40 }, () => locks.fenced(pool, ORDER, { lease }, readAndWrite)));
    assert.equal(pool.totalCount, 1);

    // A call that the work doesn't await is not nested.
    const gate = Promise.withResolvers<void>();
    let later: Promise<void> | undefined;
    const slow = locks.fenced(pool, ORDER, { lease }, async () => {
      later = locks.fenced(pool, ORDER, { lease }, readAndWrite);
      await gate.promise;
    });
    await assert.rejects(locks.fenced(pool, ORDER, { lease, waitMs: 50 }, noWork), { code: "busy", lock });
    await assert.rejects(locks.fenced(pool, ORDER, { lease, signal: AbortSignal.timeout(50) }, noWork), {
      name: "TimeoutError",
    });
    gate.resolve();
    await slow.then(() => later);
    assert.equal(await total(), 41);
    assert.deepEqual(
      warnings.filter((warning) => !warning.includes("for a connection")),
      [],
    );
  });

  it("node: fenced refuses a lease that would not protect its rows", async (test) => {
    const { locks, pool } = await openShop(test);
    await using unfenced = await Fencepost.open((await new Servers(test).redis()).url);
    const under = (lease: Lease) => locks.fenced(pool, ROW, { lease }, noWork);
    const mistakes: [RegExp, () => Promise<unknown>][] = [
      [/at the same time/, () => locks.withLock(lock, { shared: true }, under)],
      [/at the same time/, () => locks.withLock("gpus", { permits: 1, of: 2 }, under)],
      [/issued no fence/, () => unfenced.withLock(lock, under)],
      [/not a copy/, () => locks.withLock(lock, (lease) => under({ ...lease }))],
      [/not a copy/, () => under(null as never)],
      [/not one of orders\/1/, () => locks.withLock("other", (lease) => locks.fenced(pool, ORDER, { lease }, noWork))],
      [/needs a lock/, () => locks.withSeveral([lock, "other"], (lease) => under(lease as never))],
      [/no option ttlMs/, () => locks.withLock(lock, (lease) => locks.fenced(pool, ROW, { lease, ttlMs: 1 }, noWork))],
      [/inside another/, () => locks.fenced(pool, ORDER, (_, held) => under(held as never))],
      [
        /inside another/,
        () => locks.withLock(lock, (lease) => locks.fenced(pool, ROW, { lease }, (_, held) => under(held as never))),
      ],
    ];
    for (const [message, call] of mistakes) await assert.rejects(call, { message });
  });
});

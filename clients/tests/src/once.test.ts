// When Node's `once` counts work as done, and where it refuses to run.

import assert from "node:assert/strict";
import { EventEmitter, once } from "node:events";
import { describe, it } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { PrismaPg } from "@prisma/adapter-pg";
import { drizzle } from "drizzle-orm/node-postgres";
import { Effect } from "effect";
import { createOnceTable, Fencepost, type Lease, transactionOnce } from "fencepost";
import { Kysely, PostgresDialect } from "kysely";
import { BehaviorSubject, defer, EMPTY, finalize, from, interval, of, throwError } from "rxjs";
import { DataTypes, Sequelize } from "sequelize";
import { DataSource, EntitySchema } from "typeorm";
import { PrismaClient } from "../drivers/generated/prisma/client.js";
import { orders, type Shop } from "../drivers/manual-fenced.js";
import { connect, LIBRARY_NAMES, withUserFirst } from "./libraries.js";
import { ask, eventually, Servers } from "./servers.js";
import { ADD_ONE, ORDER, openShop, warningsOf } from "./shop.js";

const noWork = (): never => assert.fail("the work has run");

describe("once in Node", { timeout: 600_000 }, () => {
  it("node: once inside fenced is refused before its work, however the work awaits it", async (test) => {
    const { locks, pool, total } = await openShop(test);
    const call = () => locks.once("a", noWork);
    const ways = [call, () => Promise.all([sleep(1), sleep(1).then(call)]), () => locks.withLock("another", call)];
    for (const way of ways) {
      const refused = locks.fenced(pool, ORDER, (tx) => tx.query(ADD_ONE).then<unknown>(way));
      await assert.rejects(refused, {
        code: "invalid",
        message: /transactionOnce\(tx, key, work\).*inTransaction: true/,
      });
    }
    assert.equal(await total(), 0);
    assert.equal(await locks.fenced(pool, ORDER, () => locks.once("a", { inTransaction: true }, () => 7)), 7);
  });

  it("node: a once whose await is hidden cannot write in the transaction around it, with any library", async (test) => {
    const { locks, pool, url, total } = await openShop(test);
    await createOnceTable(pool);
    const hidden = <T>(call: () => Promise<T>) =>
      new Promise<T>((resolve, reject) =>
        setTimeout(() =>
          call().then(
            (value) => resolve(value),
            (error) => reject(error),
          ),
        ),
      );
    const refusal = (error: Error) => /transactionOnce\(tx, key, work\)/.test(`${error.message} ${error.cause}`);
    for (const name of LIBRARY_NAMES.filter((each) => !each.endsWith("adapter"))) {
      const { db, send, transaction, lockable } = await connect(test, name, url, { max: 1 });
      const work = (tx: unknown) => hidden(() => locks.once(name, () => send(tx, "INSERT INTO ledger VALUES (1)")));
      await assert.rejects(locks.fenced(db, ORDER, work), refusal, name);
      await assert.rejects(
        transaction((tx) => transactionOnce(lockable(tx), name, work)),
        refusal,
        name,
      );

      // The key is still free, and such a call may have a transaction of its own.
      const own = () => locks.fenced(db, ORDER, (tx) => send(tx, ADD_ONE).then(() => "ran"));
      const second = { ...ORDER, lock: "orders/2", key: { id: 2 } };
      assert.equal(await locks.fenced(pool, second, () => hidden(() => locks.once(name, own))), "ran");
    }
    assert.equal((await pool.query("SELECT FROM ledger")).rowCount, 0);
    assert.equal(await total(), LIBRARY_NAMES.length - 1);
  });

  it("node: a once that the work of fenced has only started runs, however long that work takes", async (test) => {
    const { locks, pool } = await openShop(test);
    let outcome: unknown;
    const note = (value: unknown) => {
      outcome = value;
    };
    await locks.fenced(pool, ORDER, async () => {
      void locks.once("mail", () => "sent").then(note, note);
      await eventually(() => outcome !== undefined);
    });
    assert.equal(outcome, "sent");
  });

  it("node: once runs beside fenced, after it, and when its work has only started the call", async (test) => {
    const { locks, pool } = await openShop(test);
    const events = new EventEmitter();
    const calls = [once(events, "working").then(() => locks.once("another caller", () => 1))];
    await locks.fenced(pool, ORDER, async () => {
      events.emit("working");
      await calls[0];
      calls.push(locks.once("not awaited", () => 2));
      calls.push(once(events, "committed").then(() => locks.once("later", () => 3)));
      await sleep(50);
    });
    events.emit("committed");
    assert.deepEqual(await Promise.all(calls), [1, 2, 3]);
  });

  it("node: once keeps an order that was committed before the event loop stalled", async (test) => {
    const { locks, pool, total } = await openShop(test);
    const order = () =>
      locks.once("order", { ttlMs: 2000 }, async ({ signal }) => {
        await locks.fenced(pool, ORDER, { signal }, (tx) => tx.query(ADD_ONE));
        Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 2500);
        await sleep(50);
        return "placed";
      });
    assert.deepEqual([await order(), await order(), await total()], ["placed", "placed", 1]);
  });

  it("node: once runs work again that could have learnt of its loss in any way, and no other", async () => {
    await using locks = await Fencepost.open("memory:stops");
    type Way = (lease: Lease, lose: () => Promise<void>) => Promise<unknown>;
    const seeing: Way[] = [
      ({ signal }, lose) => lose().then(() => signal.aborted),
      (lease, lose) => lose().then(() => lease.signal.reason),
      ({ signal }, lose) => lose().then(() => signal.throwIfAborted()),
      ({ check }, lose) => lose().then(check),
      ({ signal }, lose) => Promise.allSettled([sleep(60_000, 0, { signal }), lose()]),
      ({ signal }, lose) => Promise.allSettled([sleep(60_000, 0, { signal: AbortSignal.any([signal]) }), lose()]),
    ];
    const blind: Way[] = [
      (_, lose) => lose(),
      ({ signal }, lose) => sleep(1, 0, { signal }).then(lose),
      ({ signal, check }, lose) =>
        Promise.try(check)
          .then(() => signal.throwIfAborted())
          .then(lose),
    ];
    for (const [index, way] of [...seeing, ...blind].entries()) {
      const payload = { sum: 12 };
      const first = locks.once(`${index}`, { payload, keepForMs: 1000_000 }, async (lease) => {
        payload.sum++;
        await way(lease, () => locks.testing().endLease(`once/${index}`)).catch(() => {});
        return "first";
      });
      const retry = () => locks.once(`${index}`, { payload: { sum: 12 } }, () => "retry");
      const found = [await first.catch(({ code }) => code), await retry()];
      assert.deepEqual(found, seeing.includes(way) ? ["lost", "retry"] : ["first", "first"], String(way));
    }
    await locks.testing().advance(1000_000);
    assert.equal(await locks.once(`${seeing.length}`, () => "expired"), "expired");
  });

  it("node: a late result is a loss if the key now has another payload", async (test) => {
    const service = await new Servers(test).service("memory:late");
    await using locks = new Fencepost(service.url, { token: service.token });
    const late = locks.once("a", { payload: 1 }, async () => {
      await ask(service, "/break", "once/a", {});
      await locks.once("a", { payload: 2, waitMs: 0 }, () => "first");
    });
    await assert.rejects(late, { name: "LeaseLostError", httpStatus: 503 });
  });

  it("node: an Observable runs to its end under the lock, and only once", async () => {
    await using locks = await Fencepost.open("memory:observables");
    let charges = 0;
    const charge = () => sleep(20).then(async () => `${++charges} ${(await locks.holders("a")).length}`);
    const works = [() => defer(charge), () => from(charge()), () => sleep(1).then(() => defer(charge))];
    for (const [index, work] of works.entries()) {
      const receipts: string[] = [await locks.once(`${index}`, work), await locks.once(`${index}`, work)];
      assert.deepEqual(receipts, [`${index + 1} 0`, `${index + 1} 0`]);
    }
    assert.equal(await locks.withLock("a", () => defer(charge)), "4 1");
    await assert.rejects(
      locks.once("b", () => throwError(() => new Error("declined"))),
      /declined/,
    );
    assert.deepEqual([await locks.once("b", () => of(1, 2)), await locks.once("c", () => EMPTY)], [2, null]);
    const mock = new Proxy({}, { get: (_, name) => (name === "then" ? undefined : () => {}) });
    for (const value of [new BehaviorSubject(1), mock])
      assert((await locks.withLock("a", async () => value)) === value);

    const stop = new AbortController();
    let hasEnded = false;
    await locks.lead("a", { signal: stop.signal }, () => {
      setTimeout(() => stop.abort(), 20);
      return interval(5).pipe(finalize(() => (hasEnded = true)));
    });
    assert(hasEnded);
  });

  it("node: other work that has not run is refused, and keeps its key only if it has awaited something", async () => {
    await using locks = await Fencepost.open("memory:lazy");
    const db = new Kysely<Shop>({ dialect: new PostgresDialect({ pool: noWork }) });
    const lazy = [(function* () {})(), db.deleteFrom("orders"), [of(1)], Effect.sync(noWork), noWork];
    const refusal = { code: "invalid", message: /instead of running it/ };
    for (const [index, value] of lazy.entries()) {
      for (const work of [() => value, async () => value]) {
        if (value !== noWork) await assert.rejects(locks.withLock("a", { waitMs: 0 }, work), refusal);
        await assert.rejects(locks.once(`${index}`, { waitMs: 0 }, work), refusal);
      }
      await assert.rejects(
        locks.once(`${index}`, { waitMs: 0 }, () => sleep(1, value)),
        refusal,
      );
      await assert.rejects(locks.once(`${index}`, noWork), { code: "not-kept" });
    }
  });

  it("node: the row of each ORM is a result, with its fence", async (test) => {
    const { locks, pool, url } = await openShop(test);
    await pool.query("CREATE TABLE notes (id int PRIMARY KEY, order_id int); INSERT INTO notes VALUES (1, 1)");
    class Order {
      total = 0;
      notes?: Promise<unknown[]>;
      get isFree(): boolean {
        return this.total === 0;
      }
    }
    const id = { type: "int", primary: true } as const;
    const entities = [
      new EntitySchema<object>({
        name: "Order",
        tableName: "orders",
        target: Order,
        columns: { id, total: { type: "int" } },
        relations: { notes: { type: "one-to-many", target: "notes", inverseSide: "order", lazy: true } },
      }),
      new EntitySchema<object>({
        name: "notes",
        columns: { id },
        relations: { order: { type: "many-to-one", target: "Order", joinColumn: { name: "order_id" } } },
      }),
    ];
    const source = await new DataSource({ type: "postgres", url, entities }).initialize();
    const prisma = new PrismaClient({ adapter: new PrismaPg(pool) });
    const extended = prisma.$extends({ result: { order: { isFree: { compute: ({ total }) => total === 0 } } } });
    const sequelize = new Sequelize(withUserFirst(url), { logging: false });
    const model = sequelize.define("order", { fence: DataTypes.BIGINT }, { timestamps: false });
    test.after(() => void Promise.allSettled([source.destroy(), sequelize.close()]));
    const warnings = warningsOf(test);

    const rows: [() => unknown, unknown][] = [
      [() => drizzle(pool).select().from(orders).limit(1), [{ id: 1, total: 0, fence: "0" }]],
      [() => extended.order.findFirst(), { id: 1, total: 0, isFree: true }],
      [
        () => prisma.$queryRaw`SELECT 9007199254740993 AS fence, 'a'::bytea AS hash, 1.5 AS price`,
        [{ fence: "9007199254740993", hash: { type: "Buffer", data: [97] }, price: "1.5" }],
      ],
      [() => source.manager.findOneBy(Order, { id: 1 } as never), { id: 1, total: 0 }],
      [() => model.findByPk(1), { id: 1, fence: "0" }],
    ];
    for (const [index, [work, row]] of rows.entries()) {
      assert.deepEqual([await locks.once(`${index}`, work), await locks.once(`${index}`, noWork)], [row, row]);
    }
    assert.match(warnings.join("\n"), /^[^\n]* Order, [^\n]*\(isFree\)[^\n]*$/);
  });

  it("node: sets and bytes are stable payloads, and a Buffer matches that of 0.2.0", async () => {
    await using locks = await Fencepost.open("memory:payloads");
    const [text, binary] = [Buffer.alloc(80_000, "é"), Buffer.alloc(300_000, 0xff)];
    const small = Buffer.alloc(6000, 0xff);
    const groups = [
      [new Set([{ b: 1, a: 2 }, "x", 10, 9]), new Set([9, 10, "x", { a: 2, b: 1 }])],
      [{ seats: new Set([new Set([2, 1]), new Set([0])]) }, { seats: new Set([new Set([0]), new Set([1, 2])]) }],
      [Buffer.from("ab"), new Uint8Array([0, 97, 98]).subarray(1), new Uint8Array([97, 98]).buffer, "ab"],
      [text, new Uint8Array(text), text.toString()],
      [{ file: binary }, { file: new Uint8Array(binary) }],
      [{ file: binary.subarray(1) }],
      // 0.2.0 sends what `toJSON` returns.
      [small, small.toJSON()],
      [{ file: Buffer.from("ab") }, { file: { type: "Buffer", data: [97, 98] } }],
    ];
    for (const [index, group] of groups.entries()) {
      for (const [place, first] of group.entries()) {
        const key = `${index}/${place}`;
        await locks.once(key, { payload: first }, () => {});
        for (const payload of group) await locks.once(key, { payload }, noWork);
        for (const [payload] of groups.toSpliced(index, 1)) {
          await assert.rejects(locks.once(key, { payload }, noWork), { httpStatus: 422 });
        }
      }
    }
  });
});

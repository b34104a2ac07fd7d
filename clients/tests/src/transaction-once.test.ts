// What `transactionOnce` guarantees with each of Node's libraries, beyond the shared cases.

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { describe, it, type TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { PGlite } from "@electric-sql/pglite";
import { drizzle } from "drizzle-orm/pglite";
import { createOnceTable, transactionOnce } from "fencepost";
import type { Knex } from "knex";
import { defer } from "rxjs";
import { Sequelize } from "sequelize";
import type { EntityManager } from "typeorm";
import type { Prisma, PrismaClient } from "../drivers/generated/prisma/client.js";
import { connect, inTransaction, LIBRARY_NAMES, type LibraryName, poolOf, withUserFirst } from "./libraries.js";
import { ADD_ONE, CUTS, ORDER, openShop, pgBouncerTo, type Shop, warningsOf, wireTo } from "./shop.js";

const DECLINED = new Error("declined");
const noWork = (): never => assert.fail("the work has run");
const CHECKS = { duplicates, overlaps, lateWrites, commits, batch, rollbackDuringOverlap, insideFenced, timeouts };

describe("transactionOnce in Node", { concurrency: 3, timeout: 900_000 }, () => {
  for (const name of LIBRARY_NAMES) {
    it(`node: transactionOnce on ${name} runs once under races, overlaps, fences and timeouts`, async (test) => {
      const shop = await openShop(test);
      const { db, transaction, lockable } = await connect(test, name, shop.url, { max: 4 });
      await transaction((tx) => createOnceTable(lockable(tx), { table: "of_a_migration" }));
      await shop.pool.query("DROP TABLE of_a_migration");
      await Promise.all([1, 2, 3, 4].map(() => createOnceTable(db)));
      for (const [what, check] of Object.entries(CHECKS)) {
        await shop.pool.query("TRUNCATE ledger, fencepost_requests");
        await check(test, name, shop).catch((cause) => Promise.reject(new Error(`${what} has failed`, { cause })));
      }
    });
  }

  it("node: transactionOnce places one order wherever the connection breaks, with two requests of its own", async (test) => {
    const shop = await openShop(test);
    await createOnceTable(shop.pool);
    const wire = await wireTo(test, shop.url);
    const pool = poolOf(wire.url, { max: 1 });
    const order = (key: string) =>
      inTransaction(pool, (tx) =>
        transactionOnce(tx, key, () => tx.query("INSERT INTO ledger VALUES (1)").then(() => key)),
      );
    const counts = [];
    for (let round = 0; round < 10; round++) {
      wire.packets = 0;
      await order(`uncut ${round}`);
      counts.push(wire.packets - 3);
    }
    assert.equal(Math.min(...counts), 2);

    // An expired key takes two more requests.
    for (const [kind, lastPacket] of Object.entries({ new: 5, expired: 7 })) {
      for (const cut of CUTS) {
        for (let cutAt = 2; cutAt <= lastPacket; cutAt++) {
          const key = `${kind} ${cut} ${cutAt}`;
          await shop.pool.query("TRUNCATE ledger");
          if (kind === "expired")
            await shop.pool.query("INSERT INTO fencepost_requests VALUES ($1, NULL, '0', '2000-01-01')", [key]);
          Object.assign(wire, { packets: 0, cutAt, cut });
          await assert.rejects(order(key));
          wire.cutAt = 0;
          assert.deepEqual([await order(key), await entriesOf(shop)], [key, [1]]);
        }
      }
    }
  });

  it("node: a rollback between two requests of a call leaves the key and the next transaction alone", async (test) => {
    const { pool } = await openShop(test);
    await createOnceTable(pool);
    await pool.query("INSERT INTO fencepost_requests VALUES ('expired', NULL, '0', '2000-01-01')");
    await inTransaction(pool, (tx) => transactionOnce(tx, "done", () => "first"));
    const client = await pool.connect();
    for (const [key, requests] of Object.entries({ new: 2, done: 3, expired: 4 })) {
      for (let rollbackAfter = 1; rollbackAfter < requests; rollbackAfter++) {
        let sent = 0;
        let next: Promise<unknown> = Promise.resolve();
        const query = (text: string) => {
          const reply = client.query(text);
          if (++sent === rollbackAfter) next = client.query("ROLLBACK").then(() => client.query("BEGIN"));
          return reply;
        };
        await client.query("BEGIN");
        const watched: typeof client = Object.assign(Object.create(client), { query });
        await assert.rejects(
          transactionOnce(watched, key, () => "late"),
          { code: "invalid" },
        );
        await next;
        const retry = await transactionOnce(client, key, () => "retry");
        assert.equal(retry, key === "done" ? "first" : "retry");
        await client.query("ROLLBACK");
      }
    }
    client.release();
  });

  it("node: transactionOnce has its own table, deletes old keys, and gives only its own refusals a status", async (test) => {
    const { pool, url } = await openShop(test);
    const table = "My-Shop.Keys";
    await pool.query('CREATE SCHEMA "My-Shop"');
    await createOnceTable(pool, { table });
    const pooled = poolOf(await pgBouncerTo(test, url), { max: 2 });
    const call = (key: string, options: object, work: () => unknown) =>
      inTransaction(pooled, (tx) => transactionOnce(tx, key, { table, ...options }, work));

    await call("old", { keepForMs: 10 }, () => {});
    const hasOld = async () => (await pool.query(`SELECT FROM "My-Shop"."Keys" WHERE key = 'old'`)).rowCount === 1;
    for (let index = 0; await hasOld(); index++) await call(`${index}`, {}, () => assert(index < 1000));

    assert.equal(await call("a", { payload: "é" }, () => defer(async () => 7n)), "7");
    assert.equal(await call("a", { payload: Buffer.from("é") }, noWork), "7");
    const statusOf = (refused: Promise<unknown>) =>
      refused.then(noWork, (error) => `${error.code} ${error.httpStatus}`);
    assert.equal(await statusOf(call("a\n", {}, noWork)), "invalid 400");
    assert.equal(await statusOf(call("b", {}, () => call("a", { payload: 1 }, noWork))), "other-payload undefined");
    for (const options of [
      { keepForMs: 0 },
      { keepForMs: 366 * 86_400_000 },
      { waitMs: -1 },
      { ttlMs: 1 },
      { payload: new Map() },
      { payload: "\ud800" },
    ]) {
      assert.equal(await statusOf(call("b", options, noWork)), "invalid undefined");
    }
    assert.equal(await statusOf(call("b", {}, () => noWork)), "invalid undefined");

    const signal = AbortSignal.timeout(100);
    await call("c", {}, () => assert.rejects(call("c", { signal }, noWork), { name: "TimeoutError" }));
  });

  it("node: transactionOnce keeps a key for good, refuses a result that is not JSON, and asks for a migration", async (test) => {
    const { pool } = await openShop(test);
    const call = (key: string, work: () => unknown) =>
      inTransaction(pool, (tx) => transactionOnce(tx, key, { keepForMs: Infinity }, work));
    await assert.rejects(call("a", noWork), /call createOnceTable\(db\) in a migration/);
    await createOnceTable(pool);
    assert.deepEqual([await call("a", () => 1), await call("a", noWork)], [1, 1]);
    assert.equal((await pool.query("SELECT FROM fencepost_requests WHERE kept_until = 'infinity'")).rowCount, 1);

    for (const result of ["", "paid", Buffer.from('"\xff"', "latin1")]) {
      await pool.query("UPDATE fencepost_requests SET result = $1", [result]);
      await assert.rejects(call("a", noWork), { code: "not-kept", httpStatus: 410 });
    }
  });

  it("node: createOnceTable warns of a missing index, with the statement that creates it", async (test) => {
    const { pool } = await openShop(test);
    const warnings = warningsOf(test);
    const advice = () => warnings.flatMap((each) => /CREATE INDEX CONCURRENTLY.*old_keys.*/.exec(each) ?? []);
    const create = () => createOnceTable(pool, { table: "old_keys" });
    await create();
    await pool.query("DROP INDEX old_keys_kept_until_idx");
    await create();
    await inTransaction(pool, (tx) => createOnceTable(tx, { table: "old_keys" }));
    await pool.query(`${advice()[0]}`);
    await create();
    assert.equal(advice().length, 2);
  });

  it("node: the work's own tx refuses a commit", async (test) => {
    const { pool } = await openShop(test);
    await createOnceTable(pool);
    const commit = inTransaction(pool, (tx) => transactionOnce(tx, "a", (own) => own.query("COMMIT")));
    await assert.rejects(commit, { code: "aborted", message: /leave the commit to the caller/ });
    assert.equal(await inTransaction(pool, (tx) => transactionOnce(tx, "a", () => 1)), 1);
  });

  it("node: the models, builders and nested transactions of failed work stop too", async (test) => {
    const shop = await openShop(test);
    await createOnceTable(shop.pool);
    const storage = new AsyncLocalStorage<Map<string, unknown>>();
    const namespace = {
      run: (body: () => unknown) => storage.run(new Map(), body),
      bind: AsyncLocalStorage.bind,
      get: (key: string) => storage.getStore()?.get(key),
      set: (key: string, value: unknown) => storage.getStore()?.set(key, value),
    };
    const implicit = (await connect(test, "Sequelize", shop.url, { max: 2 })).db as Sequelize;
    Sequelize.useCLS(namespace);
    test.after(() => void Reflect.deleteProperty(Sequelize, "_cls"));

    const forms: [LibraryName, (tx: never, pause: () => Promise<void>) => Promise<unknown>][] = [
      ["Prisma", (tx: PrismaClient, pause) => pause().then(() => tx.$executeRaw`UPDATE orders SET total = total + 1`)],
      [
        "Prisma",
        (tx: PrismaClient, pause) => pause().then(() => tx.order.updateMany({ data: { total: { increment: 1 } } })),
      ],
      ["Knex", (tx: Knex, pause) => pause().then(() => tx("orders").increment("total"))],
      ["Knex", (tx: Knex, pause) => tx.transaction((inner) => pause().then(() => inner.raw(ADD_ONE)))],
      ["TypeORM", (tx: EntityManager, pause) => tx.transaction((inner) => pause().then(() => inner.query(ADD_ONE)))],
      ["Sequelize", (_, pause) => pause().then(() => implicit.query(ADD_ONE))],
    ];
    await shop.pool.query("ALTER TABLE orders DISABLE TRIGGER USER");
    for (const [index, [name, write]] of forms.entries()) {
      const { transaction, lockable } = await connect(test, name, shop.url, { max: 2 });
      const [paused, rolledBack] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()];
      const pause = () => Promise.try(paused.resolve).then(() => rolledBack.promise);
      await transaction(async (tx) => {
        let late: Promise<unknown> = Promise.resolve();
        const failing = transactionOnce(lockable(tx), `${index}`, (own) => {
          late = write(own as never, pause);
          return Promise.all([late, paused.promise.then(() => fail(0))]);
        });
        await assert.rejects(failing, DECLINED);
        rolledBack.resolve();
        await assert.rejects(late, /the work has ended/, name);
        await transactionOnce(lockable(tx), `${index}`, (own) => write(own as never, pause).then(() => {}));
      });
      assert.equal(await shop.total(), index + 1, name);
    }
  });

  it("node: Prisma's nested transactions go several levels deep in the work", async (test) => {
    const shop = await openShop(test);
    await createOnceTable(shop.pool);
    const { transaction } = await connect(test, "Prisma", shop.url, { max: 1 });
    const insert = (tx: Prisma.TransactionClient) => tx.$executeRaw`INSERT INTO ledger VALUES (1)`;
    const limits = { maxWait: 60_000 };
    await transaction((tx) =>
      transactionOnce(tx as Prisma.TransactionClient, "a", (tx) =>
        tx.$transaction((inner) => inner.$transaction(insert, limits), limits),
      ),
    );
    assert.deepEqual(await entriesOf(shop), [1]);
  });

  it("node: the afterCommit hooks of failed work don't run in Sequelize", async (test) => {
    const db = new Sequelize(withUserFirst((await openShop(test)).url), { logging: false });
    test.after(() => void db.close().catch(() => {}));
    await createOnceTable(db);
    const announced: string[] = [];
    await db.transaction(async (tx) => {
      for (const key of ["first", "failing", "last"]) {
        await transactionOnce(tx, key, () => {
          tx.afterCommit(() => void announced.push(key));
          if (key === "failing") throw DECLINED;
        }).catch(() => {});
      }
    });
    assert.deepEqual(announced, ["first", "last"]);
  });

  it("node: transactionOnce works on PGlite, as in a test", async () => {
    await using lite = new PGlite();
    await assert.rejects(createOnceTable("postgres://" as never), /needs the pool or database/);
    await createOnceTable(drizzle(lite));
    for (const result of [1, 2]) {
      assert.equal(await drizzle(lite).transaction((tx) => transactionOnce(tx, "a", () => result)), 1);
    }
  });
});

/** Returns a call whose work inserts `entry`, goes on with `rest`, and returns that entry. */
async function setUp(test: TestContext, name: LibraryName, url: string, settings = {}) {
  const library = await connect(test, name, url, { max: 4, ...settings });
  const call = (on: unknown, key: string, entry: number, rest?: (tx: unknown) => unknown) => {
    const target = library.lockable(on);
    return transactionOnce(target, key, async (own) => {
      const tx = name.endsWith("adapter") ? { query: own } : own;
      await library.send(tx, `INSERT INTO ledger VALUES (${entry})`);
      await rest?.(tx);
      return entry;
    });
  };
  return { ...library, call };
}

/** The first attempt fails, one of those that wait for it does the work, and the others get its result. */
async function duplicates(test: TestContext, name: LibraryName, shop: Shop): Promise<void> {
  const { transaction, call } = await setUp(test, name, shop.url);
  let runs = 0;
  const attempt = (entry: number) => transaction((tx) => call(tx, "k", entry, () => (runs++ ? sleep(50) : fail(50))));
  const ends = await Promise.allSettled([1, 2, 3, 4, 5, 6].map(attempt));
  const results = ends.flatMap((end) => (end.status === "fulfilled" ? [end.value] : []));
  assert.deepEqual([runs, results.length, [...new Set(results)]], [2, 5, await entriesOf(shop)]);
}

async function overlaps(test: TestContext, name: LibraryName, shop: Shop): Promise<void> {
  const { transaction, call } = await setUp(test, name, shop.url);
  const ends = await transaction((tx) =>
    Promise.allSettled([
      call(tx, "a", 1, () => fail(30)),
      call(tx, "b", 2, (tx) => Promise.allSettled([call(tx, "c", 3, () => fail(10)), call(tx, "d", 4)])),
      call(tx, "b", 5),
      // These inner calls are still under way when the work around them fails.
      call(tx, "e", 6, (tx) => Promise.all([call(tx, "f", 7, () => sleep(60)), call(tx, "g", 8), fail(30)])),
      call(tx, "h", 9, (tx) => Promise.all([call(tx, "i", 10), Promise.reject(DECLINED)])),
      call(tx, "a", 11),
    ]),
  );
  const found = ends.map((end) => (end.status === "fulfilled" ? end.value : end.reason));
  assert.deepEqual(found, [DECLINED, 2, 2, DECLINED, DECLINED, 11]);
  assert.deepEqual(await entriesOf(shop), [2, 4, 11]);
}

/** The other steps of `Promise.all` go on after the rollback of their work, and the caller then commits. */
async function lateWrites(test: TestContext, name: LibraryName, shop: Shop): Promise<void> {
  const { transaction, send, call } = await setUp(test, name, shop.url);
  const rolledBack = Promise.withResolvers<void>();
  let late: Promise<unknown>[] = [];
  const work = (tx: unknown) => {
    const steps = [() => send(tx, "INSERT INTO ledger VALUES (2)"), () => call(tx, "inner", 3)];
    late = steps.map((step) => rolledBack.promise.then<unknown>(step));
    return Promise.all([...late, fail(0)]);
  };
  await transaction(async (tx) => {
    await assert.rejects(call(tx, "k", 1, work), DECLINED);
    rolledBack.resolve();
    await Promise.allSettled(late);
    await call(tx, "k", 4);
  });
  assert.deepEqual(await entriesOf(shop), [4]);
}

/** The work commits through the caller's own `tx`, where we cannot stop it. */
async function commits(test: TestContext, name: LibraryName, shop: Shop): Promise<void> {
  const { transaction, send, call } = await setUp(test, name, shop.url);
  const committing = transaction((tx) => call(tx, "k", 1, () => send(tx, "COMMIT")));
  await assert.rejects(committing, { code: "invalid", message: /transaction has ended/ });
  await assert.rejects(
    transaction((tx) => call(tx, "k", 2)),
    { httpStatus: 410 },
  );
}

/** A failed statement aborts the transaction for a moment, which must not fail the calls that arrive in the meantime. */
async function batch(test: TestContext, name: LibraryName, shop: Shop): Promise<void> {
  const { transaction, send, call } = await setUp(test, name, shop.url);
  const failing = (tx: unknown) => send(tx, "SELECT 1 / count(*) FILTER (WHERE false) FROM pg_sleep(0.2)");
  // A function has no identity, so a late call has to ask the server which transaction it is in.
  const delayMs = name.endsWith("adapter") ? undefined : 100;
  await transaction((tx) =>
    Promise.all([
      assert.rejects(call(tx, "failing", 0, failing)),
      ...[1, 2, 3, 4].map((entry) => call(tx, `${entry}`, entry)),
      delayMs ? sleep(delayMs).then(() => call(tx, "late", 5)) : call(tx, "late", 5),
    ]),
  );
  assert.deepEqual(await entriesOf(shop), [1, 2, 3, 4, 5]);
}

/** The calls that still wait for their turn must not run outside the transaction, or in the connection's next one. */
async function rollbackDuringOverlap(test: TestContext, name: LibraryName, shop: Shop): Promise<void> {
  const { transaction, call } = await setUp(test, name, shop.url, { max: 1 });
  let calls: Promise<unknown>[] = [];
  const failing = transaction((tx) => {
    calls = [call(tx, "a", 1, () => fail(30)), call(tx, "b", 2), call(tx, "c", 3)];
    return Promise.all(calls);
  });
  const next = transaction(() => Promise.allSettled(calls));
  await assert.rejects(failing, DECLINED);
  await next;
  assert.deepEqual(await entriesOf(shop), []);
  assert.equal(await transaction((tx) => call(tx, "b", 4)), 4);
}

async function insideFenced(test: TestContext, name: LibraryName, shop: Shop): Promise<void> {
  const { db, send, call } = await setUp(test, name, shop.url, { max: 1 });
  const order = (entry: number, rest?: () => unknown) =>
    shop.locks.fenced(db, ORDER, async (tx) => {
      await assert.rejects(call(tx, "failing", 9, (tx) => send(tx, "SELECT 1 / 0")));
      const result = await call(tx, "k", entry, (tx) => send(tx, ADD_ONE));
      await rest?.();
      return result;
    });
  await assert.rejects(
    order(1, () => fail(0)),
    DECLINED,
  );
  assert.deepEqual([await order(2), await order(3), await entriesOf(shop), await shop.total()], [2, 2, [2], 1]);
}

/** The statement goes on in the server after the driver has given up on it, and so holds up the rollback. */
async function timeouts(test: TestContext, name: LibraryName, shop: Shop): Promise<void> {
  const { transaction, send, call } = await setUp(test, name, shop.url, { query_timeout: 1000 });
  const slow = (tx: unknown) => send(tx, "SELECT 1 FROM pg_sleep(2.5)");
  await transaction((tx) => assert.rejects(call(tx, "k", 1, slow))).catch(() => {});
  assert.equal(await transaction((tx) => call(tx, "k", 2)), 2);
  assert.deepEqual(await entriesOf(shop), [2]);
}

async function fail(afterMs: number): Promise<never> {
  throw await sleep(afterMs, DECLINED);
}

async function entriesOf({ pool }: Shop): Promise<number[]> {
  return (await pool.query("SELECT entry FROM ledger ORDER BY 1")).rows.map((row) => row.entry);
}

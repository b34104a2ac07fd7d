// The server ends a session while its work is stalled, and the pool of one connection goes on to serve others. postgres.js 3
// would send the old transaction's statements through the new session.

import assert from "node:assert/strict";
import { describe, it, type TestContext } from "node:test";
import { createOnceTable, transactionLock, transactionOnce } from "fencepost";
import type postgres from "postgres";
import { connect, type Library, type LibraryName } from "./libraries.js";
import { ask, eventually } from "./servers.js";
import { ORDER, openShop, type Shop } from "./shop.js";

const NAMES: LibraryName[] = [
  "postgres.js",
  "postgres.js 3",
  "Drizzle on postgres.js 3",
  "Kysely on postgres.js",
  "Kysely on postgres.js 3",
];
const CHECKS = { lateWrite, lateWork, nobodyElse, staleHolder, lateCall, lateLock, strayRollback, queuedStatements };

describe("a session that ends during the work", { concurrency: 3, timeout: 300_000 }, () => {
  for (const name of NAMES) {
    it(`node: with ${name}, no statement outlives its session`, async (test) => {
      const shop = await openShop(test);
      await createOnceTable(shop.pool);
      for (const [what, check] of Object.entries(CHECKS)) {
        await shop.pool.query("TRUNCATE ledger, fencepost_requests");
        await test.test(what, { timeout: 60_000 }, async (test) => await check(await setUp(test, name, shop)));
      }
    });
  }
});

type World = Awaited<ReturnType<typeof setUp>>;

async function setUp(test: TestContext, name: LibraryName, shop: Shop) {
  const library = await connect(test, name, shop.url, { max: 1 });
  const { db, send, transaction, lockable } = library;
  const sql: postgres.Sql = Object(db).$client ?? db;
  let closings = 0;
  Object.assign(sql.options, { onclose: () => closings++ });

  return {
    ...library,
    name,
    sql,
    shop,
    insert: (tx: unknown, entry: number) => send(tx, `INSERT INTO ledger VALUES (${entry})`),
    entries: async () => (await shop.pool.query("SELECT entry FROM ledger ORDER BY 1")).rows.map((row) => row.entry),
    once: (key: string, work: (tx: unknown) => unknown) =>
      transaction((tx) => transactionOnce(lockable(tx), key, work)),
    /** Both return when the driver has noticed. */
    async idleOut(tx: unknown) {
      const before = closings;
      await send(tx, "SET LOCAL idle_in_transaction_session_timeout = 1");
      await eventually(() => closings > before);
    },
    async terminate() {
      const before = closings;
      await shop.pool.query(`SELECT pg_terminate_backend(pid) FROM pg_stat_activity
        WHERE application_name = 'postgres.js' AND xact_start IS NOT NULL`);
      await eventually(() => closings > before);
    },
  };
}

/** A place at which one task waits until the test lets it go on. */
function stall() {
  const [reached, resumed] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()];
  return {
    wait: () => Promise.try(reached.resolve).then(() => resumed.promise),
    reached: reached.promise,
    resume: resumed.resolve,
  };
}

/** The transaction fails as soon as its connection closes, so this also returns the outcome of its body. */
function begin(
  { transaction }: Pick<Library, "transaction">,
  body: (tx: unknown) => Promise<unknown>,
): Promise<unknown> {
  const { promise, resolve } = Promise.withResolvers<unknown>();
  const run = (tx: unknown) => {
    const running = body(tx);
    resolve(running);
    return running;
  };
  transaction(run).catch(() => {});
  promise.catch(() => {});
  return promise;
}

/** The write would commit by itself, without the key, and the retry would repeat it. */
async function lateWrite(world: World): Promise<void> {
  const { once, insert, entries, idleOut, isConnected, lockable } = world;
  const work = async (tx: unknown) => {
    await idleOut(tx);
    await eventually(isConnected);
    await insert(tx, 1);
  };
  await assert.rejects(begin(world, (tx) => transactionOnce(lockable(tx), "k", work)));
  await once("k", (tx) => insert(tx, 2));
  assert.deepEqual(await entries(), [2]);
}

/** Neither the write, nor our statements, nor the library's rollback may reach the next transaction. */
async function lateWork(world: World): Promise<void> {
  const { transaction, insert, entries, terminate, lockable } = world;
  const work = stall();
  const call = begin(world, (tx) => transactionOnce(lockable(tx), "k", (tx) => work.wait().then(() => insert(tx, 1))));
  await work.reached.then(terminate);
  await assertUndisturbed(world, async () => {
    work.resume();
    await assert.rejects(call);
  });
  await transaction((tx) => insert(tx, 2));
  assert.deepEqual(await entries(), [2, 8, 9]);
}

/** A statement for a connection that nobody has reopened would end the process. */
async function nobodyElse({ shop, db, insert, entries, idleOut }: World): Promise<void> {
  await assert.rejects(shop.locks.fenced(db, ORDER, (tx) => idleOut(tx).then(() => insert(tx, 1))));
  await shop.locks.fenced(db, ORDER, (tx) => insert(tx, 2));
  assert.deepEqual(await entries(), [2]);
}

/** The stale write would pass with its successor's fence. */
async function staleHolder({ shop, db, send, terminate }: World): Promise<void> {
  const before = await shop.total();
  const add = (tx: unknown, amount: number) => send(tx, `UPDATE orders SET total = ${before + amount} WHERE id = 1`);
  const work = stall();
  const stale = shop.locks.fenced(db, ORDER, (tx) => work.wait().then(() => add(tx, 1)));
  await work.reached.then(terminate);
  await ask(shop.service, "/break", ORDER.lock, {});
  await shop.locks.fenced(db, ORDER, async (tx) => {
    await add(tx, 100);
    work.resume();
    await assert.rejects(stale);
  });
  assert.equal(await shop.total(), before + 100);
}

/** The session has ended before the call, which therefore never sees that happen. */
async function lateCall(world: World): Promise<void> {
  const { insert, entries, terminate, lockable } = world;
  const caller = stall();
  const call = begin(world, (tx) =>
    caller.wait().then(() => transactionOnce(lockable(tx), "k", (tx) => insert(tx, 1))),
  );
  await caller.reached.then(terminate);
  await assertUndisturbed(world, async () => {
    caller.resume();
    await assert.rejects(call);
  });
  assert.deepEqual(await entries(), [8, 9]);
}

/** The lock has ended with the session, so the write that it protects must not happen. */
async function lateLock(world: World): Promise<void> {
  const { insert, entries, terminate, lockable } = world;
  const holder = stall();
  const call = begin(world, async (tx) => {
    await transactionLock(lockable(tx), "a");
    await holder.wait();
    await assert.rejects(transactionLock(lockable(tx), "b"));
    await assert.rejects(insert(tx, 1));
  });
  await holder.reached.then(terminate);
  await assertUndisturbed(world, async () => {
    holder.resume();
    await call;
  });
  assert.deepEqual(await entries(), [8, 9]);
}

/** A transaction that makes none of our calls must not end ours, after which the work's writes would commit one by one. */
async function strayRollback(world: World): Promise<void> {
  const { name, once, transaction, send, insert, entries, terminate } = world;
  const losesConnection = name.startsWith("Kysely") && !("batch" in world.sql);
  await once("earlier", () => {});
  const other = stall();
  const failing = begin(world, async (tx) => {
    await insert(tx, 1);
    await other.wait();
    throw new Error("declined");
  });
  await other.reached.then(terminate);
  const call = once("k", async (tx) => {
    await insert(tx, 2);
    other.resume();
    await assert.rejects(failing);
    // Kysely also gives the connection back, and the pool's next user would commit the first write.
    if (losesConnection) await transaction((tx) => insert(tx, 4));
    await send(tx, "SELECT 1");
    await insert(tx, 3);
  });
  await (losesConnection ? assert.rejects(call) : call);
  assert.deepEqual(await entries(), losesConnection ? [4] : [2, 3]);
}

/** A statement with parameters holds up the next ones. If those never settled, `fenced` would keep its lock for ever. */
async function queuedStatements({ name, shop, db, send, terminate }: World): Promise<void> {
  const isAsleep = async () =>
    (await shop.pool.query("SELECT FROM pg_stat_activity WHERE wait_event = 'PgSleep'")).rowCount === 1;
  const call = shop.locks.fenced(db, ORDER, async (tx) => {
    const sql: postgres.TransactionSql = Object(tx).session?.client ?? tx;
    const statements = name.startsWith("Kysely")
      ? [send(tx, "SELECT pg_sleep(60)"), send(tx, "SELECT 1")]
      : [sql`SELECT pg_sleep(${60})`, sql`SELECT ${1}`, sql.savepoint((inner) => inner`SELECT 1`)];
    await Promise.allSettled([...statements, eventually(isAsleep).then(terminate)]);
  });
  await assert.rejects(call);
  assert.deepEqual(await shop.locks.holders(ORDER.lock), []);
}

/** Runs `meanwhile` in the middle of another transaction, which commits the entries 8 and 9. */
async function assertUndisturbed({ transaction, send, insert }: World, meanwhile: () => Promise<void>): Promise<void> {
  await transaction(async (tx) => {
    const state = `SELECT pg_current_xact_id()::text AS id,
      (SELECT count(*)::int FROM pg_locks WHERE locktype = 'advisory') AS locks`;
    await insert(tx, 8);
    const before = await send(tx, state);
    await meanwhile();
    await insert(tx, 9);
    assert.deepEqual(await send(tx, state), before);
  });
}

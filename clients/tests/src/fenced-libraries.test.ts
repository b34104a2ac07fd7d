// What `fenced` and `transactionLock` guarantee with each of Node's libraries, beyond the shared cases.

import assert from "node:assert/strict";
import { describe, it, type TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { CommitUnknownError, fenceTable, transactionLock } from "fencepost";
import { connect, LIBRARY_NAMES, type LibraryName } from "./libraries.js";
import { eventually } from "./servers.js";
import { ADD_ONE, CUTS, ORDER, openShop, pgBouncerTo, type Shop, wireTo } from "./shop.js";

const HELD = "SELECT 1 FROM pg_locks WHERE locktype = 'advisory' AND granted AND pid = pg_backend_pid()";
const INSERT = "INSERT INTO ledger VALUES (1)";
/** It is above the wait of one statement with each library, and below the waits of the test. */
const QUERY_TIMEOUT_MS = 3000;

const CHECKS = {
  overlappingLocks,
  longWaits,
  lateStatements,
  earlyEnds,
  oneLease,
  tenants,
  forgottenStatements,
  cutConnections,
};

describe("each library for Node", { concurrency: 3, timeout: 900_000 }, () => {
  for (const name of LIBRARY_NAMES) {
    it(`node: ${name} keeps the guarantees under overlaps, timeouts, tenants and cuts`, async (test) => {
      const shop = await openShop(test);
      for (const [what, check] of Object.entries(CHECKS)) {
        await check(test, name, shop).catch((cause) => Promise.reject(new Error(`${what} has failed`, { cause })));
      }
    });
  }
});

/** Calls under `Promise.all` each get their own answer, and the one that fails holds nothing. */
async function overlappingLocks(test: TestContext, name: LibraryName, { url, pool }: Shop): Promise<void> {
  const { send, transaction, lockable } = await connect(test, name, url, { max: 1 });
  const holder = await pool.connect();
  await holder.query("BEGIN");
  await transactionLock(holder, "busy");
  const lists = [["busy", "a"], ["b", "c"], ["d"], ["busy"]];
  for (const order of [lists, lists.toReversed()]) {
    await transaction(async (tx) => {
      const calls = order.map((names) => transactionLock(lockable(tx), names, { waitMs: 100 }));
      const outcomes = await Promise.all(
        calls.map((call) =>
          call.then(
            () => "taken",
            (error) => error.lock ?? error,
          ),
        ),
      );
      assert.deepEqual(
        outcomes,
        order.map((names) => (names.includes("busy") ? "busy" : "taken")),
      );
      assert.equal((await send(tx, HELD)).length, 3);
    });
  }
  await holder.query("ROLLBACK").then(() => holder.release());
}

/** Both waits outlast the driver's timeout, and that of `fenced` and its work also Prisma's 5 s. */
async function longWaits(test: TestContext, name: LibraryName, { url, pool, locks, total }: Shop): Promise<void> {
  const { db, send, transaction, lockable } = await connect(test, name, url, {
    max: 3,
    query_timeout: QUERY_TIMEOUT_MS,
  });
  const holder = await pool.connect();
  await holder.query("BEGIN; SELECT FROM orders WHERE id = 1 FOR UPDATE");
  await transactionLock(holder, "busy");
  const endHolder = async () => {
    await eventually(
      async () => (await pool.query("SELECT DISTINCT pid FROM pg_locks WHERE NOT granted")).rowCount === 2,
    );
    await sleep(QUERY_TIMEOUT_MS + 200);
    await holder.query("ROLLBACK").then(() => holder.release());
  };
  const before = await total();
  await Promise.all([
    transaction((tx) => transactionLock(lockable(tx), "busy", { waitMs: 60_000 })),
    locks.fenced(db, ORDER, (tx) => send(tx, ADD_ONE)),
    name === "Prisma" && locks.fenced(db, { ...ORDER, lock: "orders/2", key: { id: 2 } }, () => sleep(5500)),
    endHolder(),
  ]);
  assert.equal(await total(), before + 1);
}

/** With the right number of statements before it, a failing one would come between the check and the commit. */
async function lateStatements(test: TestContext, name: LibraryName, { url, locks, total }: Shop): Promise<void> {
  const { db, send } = await connect(test, name, url, { max: 1 });
  for (let harmless = 0; harmless < 5; harmless++) {
    const before = await total();
    let stray: Promise<unknown> | undefined;
    const call = locks.fenced(db, ORDER, async (tx) => {
      await send(tx, ADD_ONE);
      const sendAll = async () => {
        for (let left = harmless; left >= 0; left--) await send(tx, `SELECT 1 / ${left}`);
      };
      stray = sendAll()
        .catch(async () => await send(tx, "ROLLBACK"))
        .catch(String);
    });
    const isCommitted = await call.then(
      () => true,
      (error) => assert.equal(error.code, "aborted"),
    );
    await stray;
    assert.equal(await total(), before + (isCommitted ? 1 : 0));
    if (harmless > 0) assert(isCommitted);
  }
  const { tx } = await locks.fenced(db, ORDER, (tx) => ({ tx }));
  await assert.rejects(async () => await send(tx, INSERT));
}

/** The work commits or rolls back by itself, through SQL or the library's own method, and goes on. */
async function earlyEnds(test: TestContext, name: LibraryName, { url, pool, locks }: Shop): Promise<void> {
  const { db, send } = await connect(test, name, url, { max: 1 });
  const ends: ((tx: ReturnType<typeof Object>) => unknown)[] = ["COMMIT", "ROLLBACK"].map(
    (text) => (tx) => send(tx, text),
  );
  if (name === "Knex" || name === "Sequelize")
    ends.push(
      (tx) => tx.commit(),
      (tx) => tx.rollback(),
    );
  if (name === "TypeORM")
    ends.push(
      (tx) => tx.queryRunner.commitTransaction(),
      (tx) => tx.queryRunner.rollbackTransaction(),
    );
  if (name.startsWith("postgres.js"))
    ends.push(
      (tx) => (tx.rollback ?? tx.prepare)(), // version 3 has no `rollback`
      (tx) => tx.savepoint((inner: unknown) => send(inner, "ROLLBACK")),
    );
  for (const end of ends) {
    const call = locks.fenced(db, ORDER, async (tx) => {
      for (const step of [() => send(tx, INSERT), () => end(tx), () => send(tx, INSERT)])
        await Promise.try(step).catch(() => {});
    });
    await assert.rejects(call, { code: "aborted" });
    assert.equal((await pool.query("SELECT FROM ledger")).rowCount, 0, `${end}`);
  }
  await assert.rejects(
    locks.fenced(db, ORDER, () => pool.query(ADD_ONE)),
    /through its first argument/,
  );
  await locks.fenced(db, ORDER, (tx) => send(tx, ADD_ONE));
}

/** Two objects of the library share no queue, so the database has to let their calls take turns. */
async function oneLease(test: TestContext, name: LibraryName, { url, locks, total }: Shop): Promise<void> {
  const [one, other] = [await connect(test, name, url, { max: 2 }), await connect(test, name, url, { max: 2 })];
  await using lease = await locks.lock(ORDER.lock);
  const before = await total();
  const addOne = ({ db, send }: typeof one) =>
    locks.fenced(db, ORDER, { lease }, async (tx) => {
      const [row] = await send(tx, "SELECT total FROM orders WHERE id = 1");
      await send(tx, `UPDATE orders SET total = ${Number(row?.total) + 1} WHERE id = 1`);
    });
  await Promise.all(Array.from({ length: 10 }, (_, index) => addOne(index % 2 ? one : other)));
  assert.equal(await total(), before + 10);

  for (const inner of [one, other]) {
    const nested = locks.fenced(one.db, ORDER, { lease }, async () => await addOne(inner));
    await assert.rejects(nested, { code: "invalid", message: /inside another fenced call/ });
  }
}

/** Behind PgBouncer, each call sees its tenant's schema, and there only its tenant's row. */
async function tenants(test: TestContext, name: LibraryName, { url, pool, locks }: Shop): Promise<void> {
  await pool.query("CREATE ROLE clerk");
  for (const tenant of ["north", "south"]) {
    await pool.query(`CREATE SCHEMA ${tenant}; CREATE TABLE ${tenant}.stock (id int PRIMARY KEY, tenant text, amount int);
      INSERT INTO ${tenant}.stock VALUES (1, '${tenant}', 0); ALTER TABLE ${tenant}.stock ENABLE ROW LEVEL SECURITY;
      CREATE POLICY own ON ${tenant}.stock USING (tenant = current_setting('app.tenant', true));
      GRANT USAGE ON SCHEMA ${tenant} TO clerk; GRANT SELECT, UPDATE ON ${tenant}.stock TO clerk`);
    await fenceTable(url, `${tenant}.stock`);
  }
  const { db, send, transaction, lockable } = await connect(test, name, await pgBouncerTo(test, url), { max: 4 });
  const add = (schema: string, tenant: string, amount: number) => {
    const settings = { role: "clerk", search_path: schema, "app.tenant": tenant };
    const setup = (tx: unknown) =>
      send(tx, `SELECT ${Object.entries(settings).map(([key, value]) => `set_config('${key}', '${value}', true)`)}`);
    const row = { lock: `${schema}/stock`, table: "stock", key: { id: 1 } };
    return locks.fenced(db, row, { setup }, (tx) => send(tx, `UPDATE stock SET amount = amount + ${amount}`));
  };
  await Promise.all([1, 2, 3, 4].flatMap(() => [add("north", "north", 1), add("south", "south", 100)]));
  await assert.rejects(add("north", "south", 1), { code: "missing-row", message: /option setup/ });
  const { rows } = await pool.query(
    "SELECT north.amount AS north, south.amount AS south FROM north.stock north, south.stock south",
  );
  assert.deepEqual(rows, [{ north: 4, south: 400 }]);
  await transaction((tx) => transactionLock(lockable(tx), ["a", "b"]));
}

/** Behind a pooler, a session can lack what the driver has prepared, and postgres.js 3 prepares even its COMMIT. */
async function forgottenStatements(test: TestContext, name: LibraryName, { url, locks, total }: Shop): Promise<void> {
  const { db, send } = await connect(test, name, url, { max: 1 });
  const before = await total();
  for (let call = 0; call < 2; call++)
    await locks.fenced(db, ORDER, (tx) => send(tx, ADD_ONE).then(() => send(tx, "DEALLOCATE ALL")));
  assert.equal(await total(), before + 2);
}

/** Wherever the connection breaks, the database agrees with the outcome, and the next call works. */
async function cutConnections(test: TestContext, name: LibraryName, { url, pool, locks, total }: Shop): Promise<void> {
  const wire = await wireTo(test, url);
  const { db, send, isConnected } = await connect(test, name, wire.url, { max: 1 });
  const call = () => locks.fenced(db, ORDER, (tx) => send(tx, ADD_ONE));
  const isIdle = async () =>
    (await pool.query("SELECT FROM pg_stat_activity WHERE backend_xid IS NOT NULL AND backend_type = 'client backend'"))
      .rowCount === 0;
  let unknown = 0;
  for (wire.cut of CUTS) {
    for (let packet = 1, isPastTheEnd = false; !isPastTheEnd; packet++) {
      await eventually(isConnected);
      await call();
      const before = await total();
      wire.cutAt = wire.packets + packet;
      const error = await call().then(
        () => undefined,
        (error) => error,
      );
      isPastTheEnd = wire.packets < wire.cutAt;
      wire.cutAt = 0;
      await eventually(isIdle);
      if (error instanceof CommitUnknownError) unknown++;
      else assert.equal(await total(), before + (error ? 0 : 1), `${wire.cut} ${packet}: ${error}`);
      assert.deepEqual(await locks.holders(ORDER.lock), []);
    }
  }
  assert(unknown >= CUTS.length, "the cuts have not reached the commit");
}

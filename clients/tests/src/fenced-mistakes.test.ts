// What `fenced` and its neighbours do with wrong arguments, long waits, foreign fences, and work that ends too early.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { describe, it, type TestContext } from "node:test";
import { sql as drizzleSql } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";
import { Fencepost, fenceTable, transactionLock } from "fencepost";
import { CompiledQuery, Kysely, PostgresDialect } from "kysely";
import pg from "pg";
import QueryStream from "pg-query-stream";
import { junit } from "./junit.js";
import { ask, eventually, Servers } from "./servers.js";

const ORDER = { lock: "orders/1001", table: "orders", key: { id: 1001 } };
const BEFORE_EACH_TEST = readFileSync("before-each-test.sql", "utf8");
const noWork = () => assert.fail("the work has run");

describe("mistakes with fenced", { timeout: 180_000 }, () => {
  it("node: fenced survives the end of a session that arrives with its greeting", async (test) => {
    const { locks, url } = await setUp(test);
    const endSession = `import pg from "pg";
      const admin = new pg.Client(process.argv[1]);
      await admin.connect();
      const count = async (what, where) => (await admin.query(
        "SELECT " + what + " FROM pg_stat_activity WHERE application_name = 'doomed'" + where)).rowCount;
      while (!(await count("pg_terminate_backend(pid)", " AND state = 'idle'")));
      while (await count("pid", ""));
      await admin.end();`;
    // The event loop is blocked from the login until the server has sent both.
    class Client extends pg.Client {
      constructor(options?: pg.ClientConfig) {
        super(options);
        const block = () => execFileSync(process.execPath, ["--input-type=module", "--eval", endSession, url]);
        this.connection.once("connect", () => queueMicrotask(block));
      }
    }
    const pool = new pg.Pool({ Client, connectionString: url, application_name: "doomed" }).on("error", () => {});
    await assert.rejects(locks.fenced(pool, ORDER, noWork), { code: "57P01" });
    assert.equal(pool.totalCount, 0);
  });

  it("node: fenced stops waiting for a connection or a row, and gives a late connection back", async (test) => {
    const { locks, pool, url } = await setUp(test);
    const kysely = new Kysely({ dialect: new PostgresDialect({ pool }) });
    const cancelled = async (db: pg.Pool | typeof kysely, afterMs: number) => {
      const call = locks.fenced(db, ORDER, { signal: AbortSignal.timeout(afterMs) }, noWork);
      await assert.rejects(call, { name: "TimeoutError" });
    };

    const only = await pool.connect();
    await cancelled(pool, 200);
    await assert.rejects(locks.fenced(drizzle(pool), ORDER, { waitMs: 200 }, noWork), { code: "unavailable" });
    const [[warning]] = await Promise.all([once(process, "warning"), cancelled(kysely, 2000)]);
    assert.match(warning.message, /waited a second for a connection/);
    assert.deepEqual(await locks.holders(ORDER.lock), []);
    only.release();
    await eventually(() => pool.idleCount === 1 && pool.waitingCount === 0);

    const paused = new pg.Client(url).on("error", () => {});
    await paused.connect();
    await paused.query("BEGIN; SELECT FROM orders FOR UPDATE");
    await cancelled(pool, 1500);

    // The row becomes free just after the abort.
    const aborter = new AbortController();
    const call = assert.rejects(locks.fenced(pool, ORDER, { signal: aborter.signal }, noWork), { name: "AbortError" });
    await eventually(async () => (await paused.query("SELECT FROM pg_locks WHERE NOT granted")).rowCount === 1);
    aborter.abort();
    await paused.end();
    await call;
  });

  it("node: fenced tells another store's fence from a newer holder's, and the manual's reset cures it", async (test) => {
    const { locks, pool, url, service } = await setUp(test);

    // This holder gets its connection only after the next one has come and gone.
    const others = new pg.Pool({ connectionString: url, allowExitOnIdle: true }).on("error", () => {});
    const only = await pool.connect();
    const late = assert.rejects(locks.fenced(pool, ORDER, noWork), { name: "StaleError", code: "stale" });
    await eventually(() => pool.waitingCount === 1);
    await ask(service, "/break", ORDER.lock, {});
    await locks.fenced(others, ORDER, String);
    only.release();
    await late;

    await using next = await Fencepost.open("memory:next-test");
    const foreign = { name: "FencepostError", code: "foreign-fence", message: /still valid.*reset-a-fence/ };
    await assert.rejects(next.fenced(pool, ORDER, noWork), foreign);
    await pool.query(BEFORE_EACH_TEST);
    await next.fenced(pool, ORDER, (tx) => tx.query("UPDATE orders SET total = 1"));
  });

  it("node: fenced and the calls without work refuse arguments that they would misread", async (test) => {
    const { locks, pool } = await setUp(test);
    await pool.query("SELECT fencepost_bypass_fence(); INSERT INTO orders VALUES (6, 0)");
    const unnamed = locks.fenced(pool, ORDER, (tx) => tx.query("UPDATE orders SET total = 1 WHERE id = 6"));
    await assert.rejects(unnamed, { code: "wrong-lock" });
    await assert.rejects(locks.fenced(pool, { ...ORDER, lock: "order/1001" }, noWork), { code: "wrong-lock" });

    const kysely = new Kysely<{ orders: { total: number } }>({ dialect: new PostgresDialect({ pool }) });
    const untyped = (call: (...args: never[]) => unknown, ...args: unknown[]) => Reflect.apply(call, locks, args);
    const mistakes: [RegExp, () => Promise<unknown>][] = [
      [/string or a bigint/, () => locks.fenced(pool, { ...ORDER, key: { id: 2 ** 53 } }, noWork)],
      [/Orders does not exist.*database spells/, () => locks.fenced(pool, { ...ORDER, table: "Orders" }, noWork)],
      [/"orderId".*database spells/, () => locks.fenced(pool, { ...ORDER, key: { orderId: 1 } }, noWork)],
      [/add \.execute/, () => locks.fenced(kysely, ORDER, (tx) => tx.updateTable("orders").set({ total: 1 }))],
      [/true or false/, () => locks.fenced(pool, { ...ORDER, missingOk: "false" as never }, noWork)],
      [/withLock/, () => untyped(locks.lock, "a", {}, noWork)],
      [/withSeveral/, () => untyped(locks.several, ["a"], {}, noWork)],
      [/withLeadership/, () => untyped(locks.campaign, "a", noWork)],
      [/then do the work/, () => untyped(transactionLock, pool, "a", {}, noWork)],
      [/by a list/, () => untyped(transactionLock, pool, "a", "b")],
      [/by a string/, () => untyped(transactionLock, pool, 7)],
      [/takes \{ waitMs, namespace, signal \}/, () => untyped(transactionLock, pool, "a", 5000)],
    ];
    for (const [message, call] of mistakes) await assert.rejects(call, { code: "invalid", message });

    const nested = () => locks.fenced(pool, ORDER, { waitMs: 300 }, noWork);
    const warned = once(process, "warning");
    await assert.rejects(locks.withLock(ORDER.lock, nested), { code: "busy" });
    assert.match((await warned)[0].message, /as its option lease, or name all rows in one call/);
  });

  it("node: work that tries to end its transaction commits nothing, even if it goes on", async (test) => {
    const { locks, pool } = await setUp(test);
    await pool.query("CREATE TABLE ledger (entry int)");
    const kysely = new Kysely({ dialect: new PostgresDialect({ pool }) });
    type Work = (send: (text: string) => Promise<unknown>) => Promise<unknown>;
    const calls = [
      (work: Work) => locks.fenced(pool, ORDER, (tx) => work(async (text) => tx.query(text))),
      (work: Work) =>
        locks.fenced(drizzle(pool), ORDER, (tx) => work(async (text) => tx.execute(drizzleSql.raw(text)))),
      (work: Work) => locks.fenced(kysely, ORDER, (tx) => work((text) => tx.executeQuery(CompiledQuery.raw(text)))),
    ];
    const swallowing =
      (...texts: string[]): Work =>
      async (send) => {
        for (const text of texts) await send(text).catch(() => {});
      };
    const INSERT = "INSERT INTO ledger VALUES (1)";

    for (const call of calls) {
      for (const end of [
        "COMMIT",
        " rollback;",
        "END",
        "ABORT",
        "ROLLBACK -- to the start",
        "ROLLBACK AND CHAIN",
        "-- undo\n/* all */ROLLBACK",
        `ROLLBACK; ${INSERT}`,
      ]) {
        await assert.rejects(call(swallowing(INSERT, end, "BEGIN", INSERT, "COMMIT")), { code: "aborted" });
        assert.equal((await pool.query("SELECT FROM ledger")).rowCount, 0, end);
      }
      await call(swallowing("SAVEPOINT step", INSERT, "ROLLBACK TRANSACTION\nTO step", INSERT));
      assert.equal((await pool.query("DELETE FROM ledger")).rowCount, 1);

      const outOfStock = new Error("out of stock");
      const helper: Work = (send) => send("ROLLBACK").then(() => Promise.reject(outOfStock));
      await assert.rejects(call(helper), outOfStock);
    }

    // An exception in a callback of pg would end the process.
    const withCallbacks = (tx: pg.PoolClient) =>
      new Promise((done) => tx.query(INSERT, () => tx.query("COMMIT", done)));
    await assert.rejects(locks.fenced(pool, ORDER, withCallbacks), { code: "aborted" });
  });

  it("node: a cursor or a stream that the work leaves open does not hold the call up", {
    timeout: 30_000,
  }, async (test) => {
    const { locks, pool } = await setUp(test);
    const numbers = () => new QueryStream("SELECT generate_series(1, 10000)");
    const badRow = new Error("bad row");
    const failing = locks.fenced(pool, ORDER, async (tx) => {
      const { cursor } = numbers();
      tx.query(cursor);
      tx.query(numbers());
      tx.query(numbers().cursor);
      await cursor.read(2);
      throw badRow;
    });
    await assert.rejects(failing, badRow);

    const stream = await locks.fenced(pool, ORDER, async (tx) => {
      await tx.query("UPDATE orders SET total = 1");
      return tx.query(numbers());
    });
    await assert.rejects(stream.toArray(), { code: "ERR_STREAM_PREMATURE_CLOSE" });
    assert.deepEqual((await pool.query("SELECT total FROM orders")).rows, [{ total: 1 }]);
  });

  it("node: close lets the work of fenced finish, on a memory: store too", async (test) => {
    const { pool } = await setUp(test);
    const locks = await Fencepost.open("memory:closing");
    await locks.fenced(pool, ORDER, async (tx) => {
      void locks.close();
      await tx.query("UPDATE orders SET total = 1");
    });
    await locks.close();
    assert.deepEqual((await pool.query("SELECT total FROM orders")).rows, [{ total: 1 }]);
  });

  it("java: fenced refuses wrong rows, stops at an interrupt, and recognizes another store's fence (FencedMistakes.beforeTheWork)", async (test) => {
    const { url } = await setUp(test);
    const env = { DATABASE_URL: url, RESET: BEFORE_EACH_TEST };
    const { stderr } = await junit(test, "FencedMistakes.beforeTheWork", { env });
    assert.match(stderr, /remove the lock around it, or name all rows in one call/);
  });
});

async function setUp(test: TestContext) {
  const servers = new Servers(test);
  const { url } = await servers.postgres();
  const pool = new pg.Pool({ connectionString: url, max: 1, allowExitOnIdle: true }).on("error", () => {});
  await pool.query("CREATE TABLE orders (id bigint PRIMARY KEY, total int)");
  await fenceTable(url, "orders", { lock: "orders/{id}" });
  await pool.query(BEFORE_EACH_TEST);
  const service = await servers.service("memory:mistakes");
  return { locks: new Fencepost(service.url, { token: service.token }), pool, url, service };
}

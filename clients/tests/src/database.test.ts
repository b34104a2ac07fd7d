// What Node's calls for databases do beyond the shared cases: the ways to misuse pg, and the changes of a schema.

import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { describe, it, type TestContext } from "node:test";
import { sql } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";
import { Fencepost, fenceTable, migrate, transactionLock, unfenceTable } from "fencepost";
import { CompiledQuery, Kysely, sql as kyselySql, PostgresDialect } from "kysely";
import pg from "pg";
import { junit } from "./junit.js";
import { Servers } from "./servers.js";

const ORDER = { lock: "orders/1", table: "orders", key: { id: 1n } };
const ADD_ONE = "UPDATE orders SET total = total + 1";

describe("databases", { concurrency: 3, timeout: 180_000 }, () => {
  it("node: fenced keeps its connection from work that is late, releases it, or goes around it", async (test) => {
    const { locks, pool, total } = await setUp(test);
    const db = drizzle(pool);

    const [client, tx] = [await locks.fenced(pool, ORDER, (tx) => tx), await locks.fenced(db, ORDER, (tx) => tx)];
    assert.throws(() => client.query(ADD_ONE), /await it inside the work/);
    await assert.rejects(tx.execute(ADD_ONE), (error: Error) => /await it inside/.test(`${error.cause ?? error}`));
    await assert.rejects(
      locks.fenced(pool, ORDER, (tx) => tx.query(ADD_ONE).then(() => tx.release())),
      /gives it back by itself/,
    );
    await assert.rejects(
      locks.fenced(db, ORDER, () => db.execute(ADD_ONE)),
      { code: "invalid", message: /through its first argument/ },
    );
    await assert.rejects(
      locks.fenced(pool, ORDER, (tx) => void tx.query("SELECT 1 / 0").catch(() => {})),
      { code: "aborted" },
    );
    await assert.rejects(locks.fenced(pool, { ...ORDER, key: { id: undefined as never } }, String), /without null/);
    await assert.rejects(locks.fenced(pool, ORDER, { shared: true } as never, String), /no option shared/);
    assert.deepEqual([await total(), pool.idleCount], [0, pool.totalCount]);

    // Drizzle's nested transactions are savepoints.
    await locks.fenced(db, ORDER, async (tx) => {
      await tx.transaction((inner) => inner.execute(sql.raw(ADD_ONE)));
      await assert.rejects(tx.transaction((inner) => inner.execute(sql`SELECT 1 / 0`)));
    });
    assert.equal(await total(), 1);

    // With the right number of statements before it, the failing one would come between the last check and the commit.
    const kysely = new Kysely({ dialect: new PostgresDialect({ pool }) });
    const ways = [
      (tx: typeof kysely, text: string) => kyselySql.raw(text).execute(tx),
      (tx: typeof kysely, text: string) => tx.executeQuery(CompiledQuery.raw(text)),
      (tx: typeof kysely, text: string) => kyselySql.raw(text).execute(tx.withoutPlugins()),
      (tx: typeof kysely, text: string) => tx.withSchema("public").executeQuery(CompiledQuery.raw(text)),
    ];
    const strays: Promise<unknown>[] = [];
    for (const send of ways) {
      for (let before = 6; before > 0; before--) {
        const expected = (await total()) + 1;
        await locks.fenced(kysely, ORDER, async (tx) => {
          await send(tx, ADD_ONE);
          const stray = async () => {
            for (let left = before; left >= 0; left--) await send(tx, `SELECT 1 / ${left}`);
          };
          strays.push(stray().catch(String));
        });
        assert.equal(await total(), expected);
      }
    }
    for (const stray of strays) assert.match(`${await stray}`, /await it inside the work/);
  });

  it("node: fenced loses no update with more callers than connections, and also runs on one client", async (test) => {
    const { locks, pool, url, total } = await setUp(test);
    const addOne = async (tx: pg.ClientBase) => {
      const { rows } = await tx.query("SELECT total FROM orders");
      await tx.query("UPDATE orders SET total = $1", [rows[0].total + 1]);
    };
    await Promise.all(Array.from({ length: 20 }, () => locks.fenced(pool, ORDER, addOne)));

    const client = new pg.Client(url).on("error", () => {});
    await client.connect();
    await locks.fenced(client, ORDER, async (tx) => {
      await addOne(tx);
      await assert.rejects(locks.fenced(client, ORDER, addOne), /already open/);
    });
    assert.equal(await total(), 21);
  });

  it("node: a transaction lock outwaits the session's timeouts, stops at a signal, and refuses bad names", async (test) => {
    const { pool } = await setUp(test);
    const [holder, waiter] = [await pool.connect(), await pool.connect()];
    for (const client of [holder, waiter]) await client.on("error", () => {}).query("BEGIN");
    await transactionLock(holder, "a");
    await waiter.query("SET LOCAL lock_timeout = 1; SET LOCAL statement_timeout = 1000");

    const signal = AbortSignal.timeout(1200);
    await assert.rejects(transactionLock(waiter, "a", { signal }), { name: "TimeoutError" });
    for (const names of ["", "a ", "a\nb", "\ud800", "x".repeat(513), []]) {
      await assert.rejects(transactionLock(waiter, names), { code: "invalid" });
    }
    // @ts-expect-error a pool would end the lock at once
    await assert.rejects(transactionLock(pool, "b"), /no transaction is open/);
  });

  it("java: a transaction lock keeps its place in the queue, and stops at an interrupt (TransactionLockChecks.waits)", async (test) => {
    const { url } = await new Servers(test).postgres();
    await junit(test, "TransactionLockChecks.waits", { env: { DATABASE_URL: url } });
  });

  const skip = !process.env.NEW_JAVA && "needs scripts/testing/test-clients --all";
  it("java: a transaction lock also leaves the queue at an interrupt of a virtual thread (TransactionLockChecks.waits)", {
    skip,
  }, async (test) => {
    const { url } = await new Servers(test).postgres();
    const jvm = { java: process.env.NEW_JAVA, flags: ["-Dvirtual=true"], env: { DATABASE_URL: url } };
    await junit(test, "TransactionLockChecks.waits", jvm);
  });

  it("node: migrate and fenceTable need no CLI, and keep the password out of arguments and errors", async (test) => {
    const { servers, pool, url } = await setUp(test);
    const { program, check } = await watchProgram(servers, pool, url);
    await migrate("redis://127.0.0.1:1", { program });
    await migrate("memory:tests", { program });
    await assert.rejects(migrate("postgre://127.0.0.1:1", { program }), { code: "invalid", message: /postgre\b/ });
    await assert.rejects(migrate(undefined as never), { code: "invalid" });
    const guest = url.replace("user=tests", "user=guest&password=secret");
    const denied = { name: "AccessDeniedError", message: /^(?!.*secret)/ };
    await assert.rejects(migrate(guest, { program }), denied);
    await assert.rejects(fenceTable(guest, "orders", { program, lock: "orders/{id}" }), denied);

    await migrate(url.replace(/^\w+/, "pgsql"), { program });
    await unfenceTable(url, "orders", { program });
    await fenceTable(url, "items", { program, column: "token", lock: "items/{id}" });
    await check();
  });

  it("java: migrate and fenceTable need no CLI, and keep the password out of arguments and errors (SchemaChecks.changes)", async (test) => {
    const { servers, pool, url } = await setUp(test);
    const { program, check } = await watchProgram(servers, pool, url);
    await junit(test, "SchemaChecks.changes", { env: { DATABASE_URL: url, PROGRAM: program } });
    await check();
  });
});

/** Returns a program that notes its arguments, and a check of what the tests of both languages do with it. */
async function watchProgram({ folder }: Servers, pool: pg.Pool, url: string) {
  await pool.query("CREATE ROLE guest LOGIN; CREATE TABLE items (id int PRIMARY KEY); INSERT INTO items VALUES (1)");
  const program = `${folder}/program`;
  writeFileSync(program, `#!/bin/sh\necho "$@" >>"$0.log"\nexec "$FENCEPOST" "$@"\n`, { mode: 0o700 });

  const check = async () => {
    assert.doesNotMatch(readFileSync(`${program}.log`, "utf8"), /secret|127\.0/);
    await pool.query(ADD_ONE);
    await using locks = await Fencepost.open(url);
    const item = { table: "items", column: "token", key: { id: 1 } };
    await locks.fenced(pool, { ...item, lock: "items/1" }, () => {});
    await assert.rejects(
      locks.fenced(pool, { ...item, lock: "items/2" }, () => {}),
      { code: "wrong-lock" },
    );
  };
  return { program, check };
}

async function setUp(test: TestContext) {
  const servers = new Servers(test);
  const { url } = await servers.postgres();
  const pool = new pg.Pool({ connectionString: url, max: 3, allowExitOnIdle: true }).on("error", () => {});
  await pool.query("CREATE TABLE orders (id int PRIMARY KEY, total int); INSERT INTO orders VALUES (1, 0)");
  await fenceTable(url, "orders");
  const service = await servers.service("memory:databases");
  const locks = new Fencepost(service.url, { token: service.token });
  return { servers, locks, pool, url, total: async () => (await pool.query("SELECT total FROM orders")).rows[0].total };
}

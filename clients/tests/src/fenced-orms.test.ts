// What Node's `fenced` and `transactionLock` do with the features of single libraries: caches, hooks, schema tools, keys.

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { describe, it } from "node:test";
import { PGlite } from "@electric-sql/pglite";
import { PrismaPg } from "@prisma/adapter-pg";
import { eq } from "drizzle-orm";
import type { Cache } from "drizzle-orm/cache/core";
import { drizzle } from "drizzle-orm/node-postgres";
import { date, pgTable, timestamp } from "drizzle-orm/pg-core";
import { drizzle as drizzleOnPglite } from "drizzle-orm/pglite";
import { drizzle as drizzleOnPostgresJs } from "drizzle-orm/postgres-js";
import { fenceTable, transactionLock } from "fencepost";
import knex from "knex";
import { Kysely, PostgresDialect } from "kysely";
import type pg from "pg";
import postgres from "postgres";
import { DataTypes, Sequelize } from "sequelize";
import { DataSource, type EntityManager, EntitySchema } from "typeorm";
import { PrismaClient } from "../drivers/generated/prisma/client.js";
import { orders } from "../drivers/manual-fenced.js";
import { writeAsTenant } from "../drivers/manual-options.js";
import { poolOf, withUserFirst } from "./libraries.js";
import { eventually } from "./servers.js";
import { ADD_ONE, ORDER, openShop, warningsOf, wireTo } from "./shop.js";

const noWork = () => assert.fail("the work has run");

/** Drizzle's `global` cache, in memory. */
class GlobalCache implements Cache {
  readonly #results = new Map<string, unknown[]>();
  strategy = () => "all" as const;
  get = async (key: string) => this.#results.get(key);
  put = async (key: string, result: unknown[]) => void this.#results.set(key, result);
  onMutate = async () => this.#results.clear();
}

describe("fenced with the features of ORMs", { timeout: 600_000 }, () => {
  it("node: Drizzle's cache answers no read under a lock, and is invalidated after the commit", async (test) => {
    const { locks, pool, url, total } = await openShop(test);
    const sql = postgres(url, { idle_timeout: 1, onnotice() {} });
    const onPostgresJs = drizzleOnPostgresJs(sql, { cache: new GlobalCache() }) as never;
    for (const db of [drizzle(pool, { cache: new GlobalCache() }), onPostgresJs]) {
      const read = async (from: Pick<typeof db, "select">) =>
        Number((await from.select().from(orders).where(eq(orders.id, 1)))[0]?.total);
      const before = await read(db);
      await locks.fenced(pool, ORDER, (tx) => tx.query(ADD_ONE));
      await locks.fenced(db, ORDER, async (tx) => {
        await tx
          .update(orders)
          .set({ total: (await tx.transaction(read)) + 1 })
          .where(eq(orders.id, 1));
        assert.deepEqual([await read(tx), await read(db)], [before + 2, before]);
      });
      assert.deepEqual([await total(), await read(db)], [before + 2, before + 2]);
      await assert.rejects(
        db.transaction((tx) => transactionLock(tx, "a")),
        { code: "invalid", message: /cache/ },
      );
    }
  });

  it("node: TypeORM's cache answers no read under a lock, and synchronize keeps the manual's column", async (test) => {
    const { locks, pool, url, total } = await openShop(test);
    const warnings = warningsOf(test);
    const Order = new EntitySchema<{ id: number; total: number; fence?: string }>({
      name: "orders",
      columns: {
        id: { type: "int", primary: true },
        total: { type: "int", nullable: true },
        fence: { type: "bigint", default: 0, select: false, insert: false, update: false },
      },
    });
    const cache = { alwaysEnabled: true, duration: 600_000 };
    const source = await new DataSource({
      type: "postgres",
      url,
      entities: [Order],
      cache,
      synchronize: true,
    }).initialize();
    await source.manager.findOneByOrFail(Order, { id: 1 });
    await locks.fenced(pool, ORDER, (tx) => tx.query(ADD_ONE));
    source.subscribers.push({
      beforeTransactionCommit: ({ manager }) => manager.query("SELECT 1"),
      afterTransactionCommit: () => assert.fail("out of paper"),
    });
    await locks.fenced(source.manager, ORDER, async (tx) => {
      const row = await tx.getRepository(Order).findOneByOrFail({ id: 1 });
      await tx.transaction((inner) => inner.query("SELECT 1 / 0")).catch(() => {});
      await tx.save(Order, { ...row, total: row.total + 1 });
    });
    assert.equal(await total(), 2);
    await eventually(() => warnings.some((warning) => warning.includes("out of paper")));
    await assert.rejects(
      source.transaction((tx) => transactionLock(tx, "a")),
      { code: "invalid", message: /cache/ },
    );
    await assert.rejects(
      locks.fenced(source, ORDER, (tx) => tx.createQueryBuilder().update(Order).set({ total: 0 })),
      /add \.execute/,
    );
    await source.destroy();
  });

  it("node: a subscriber of TypeORM can set a tenant for fenced at any default isolation level", async (test) => {
    const { locks, url, total } = await openShop(test);
    const extra = { options: "-c default_transaction_isolation=serializable" };
    const source = await new DataSource({ type: "postgres", url, extra }).initialize();
    source.subscribers.push({
      afterTransactionStart: ({ manager }) => manager.query("SELECT set_config('app.tenant', 'north', true)"),
    });
    const level = await locks.fenced(source, ORDER, (tx) =>
      tx.query(ADD_ONE).then(() => tx.query("SHOW transaction_isolation")),
    );
    assert.deepEqual([level, await total()], [[{ transaction_isolation: "serializable" }], 1]);
    await source.destroy();
  });

  it("node: fenced reports no commit that TypeORM's nesting or a subscriber has prevented", async (test) => {
    const { locks, pool, url, total } = await openShop(test);
    const source = await new DataSource({ type: "postgres", url, poolSize: 1 }).initialize();
    const aborted = { code: "aborted", message: /nothing was committed/ };
    const leaveNestedOpen = locks.fenced(source, ORDER, async (tx) => {
      await tx.queryRunner?.startTransaction();
      await tx.query(ADD_ONE);
    });
    await assert.rejects(leaveNestedOpen, aborted);
    assert.equal((await pool.query("SELECT FROM pg_stat_activity WHERE state LIKE 'idle in%'")).rowCount, 0);

    for (const fail of [
      (tx: EntityManager) => tx.query("SELECT 1 / 0").catch(() => {}),
      () => Promise.reject(new Error("out of paper")),
    ]) {
      const call = locks.fenced(source, ORDER, async (tx) => {
        source.subscribers.push({ beforeTransactionCommit: ({ manager }) => fail(manager) });
        await tx.query(ADD_ONE);
      });
      await assert.rejects(call, aborted);
      source.subscribers.pop();
    }
    assert.equal(await total(), 0);
    await source.destroy();
  });

  it("node: transactionLock refuses a transaction of Kysely or postgres.js that has ended", async (test) => {
    const { pool, url } = await openShop(test);
    const kysely = new Kysely({ dialect: new PostgresDialect({ pool }) });
    const sql = postgres(url, { max: 1, idle_timeout: 1 });
    const endedOnes = [
      await kysely.transaction().execute(async (tx) => tx),
      (await sql.begin(async (tx) => ({ tx }))).tx,
    ];
    for (const ended of endedOnes) await assert.rejects(transactionLock(ended, "a"), /transaction/i);
  });

  it("node: the hooks and savepoints of Sequelize, Knex, Prisma and postgres.js work inside fenced", async (test) => {
    const { locks, pool, url, total } = await openShop(test);
    const warnings = warningsOf(test);
    const sequelize = new Sequelize(withUserFirst(url), { logging: false });
    const fence = { type: DataTypes.BIGINT, allowNull: false, defaultValue: 0 };
    await sequelize.define("order", { total: DataTypes.INTEGER, fence }, { timestamps: false }).sync({ alter: true });
    const seen: number[] = [];
    await locks.fenced(sequelize, ORDER, async (transaction) => {
      transaction.afterCommit(async () => void seen.push(await total()));
      transaction.afterCommit(() => assert.fail("out of paper"));
      await sequelize.query(ADD_ONE, { transaction });
      await assert.rejects(
        sequelize.transaction({ transaction }, (inner) => sequelize.query("SELECT 1 / 0", { transaction: inner })),
      );
    });
    await eventually(() => warnings.some((warning) => warning.includes("out of paper")));

    const db = knex({ client: "pg", connection: url });
    await locks.fenced(db, ORDER, async (tx) => {
      void tx.executionPromise.then(async () => seen.push(await total()));
      await tx.transaction((inner) => inner.raw(ADD_ONE));
      await assert.rejects(tx.transaction((inner) => inner.raw("SELECT 1 / 0")));
    });
    await eventually(() => seen.length === 2);
    assert.deepEqual(seen, [1, 2]);

    const prisma = new PrismaClient({ adapter: new PrismaPg(pool) }).$extends({ client: { $isExtended: () => true } });
    await locks.fenced(prisma, ORDER, async (tx) => {
      assert(tx.$isExtended());
      await tx.order.update({ where: { id: 1 }, data: { total: { increment: 1 } } });
      // Prisma 6 has no nested transactions.
      if (tx.$transaction) await assert.rejects(tx.$transaction((inner) => inner.$executeRaw`SELECT 1 / 0`));
    });
    const asLists = [
      () => locks.fenced(db, ORDER, (tx) => [tx("orders").increment("total")]),
      () => locks.fenced(prisma, ORDER, (tx) => [tx.order.deleteMany()]),
    ];
    for (const call of asLists) await assert.rejects(call, /instead of running it/);
    const unnamed = locks.fenced(prisma, { ...ORDER, lock: "orders/2", key: { id: 2 } }, (tx) =>
      tx.order.update({ where: { id: 1 }, data: { total: 0 } }),
    );
    await assert.rejects(unnamed, { code: "wrong-lock" });

    const sql = postgres(url);
    await locks.fenced(sql, ORDER, async (tx) => {
      await tx.savepoint(
        (inner) => inner`UPDATE ${inner("orders")} SET ${inner({ total: 4 })} ${inner`WHERE id = ${1}`}`,
      );
      await assert.rejects(tx.savepoint((inner) => inner`SELECT 1 / 0`));
    });
    await assert.rejects(
      locks.fenced(sql, ORDER, (tx) => [tx.unsafe(ADD_ONE)]),
      /add \.execute/,
    );
    assert.equal(await total(), 4);
    await Promise.all([sequelize.close(), db.destroy(), sql.end()]);
  });

  it("node: after Sequelize.useCLS, queries find the fenced transaction, and those of a hook don't", async (test) => {
    const { locks, url, total } = await openShop(test);
    const storage = new AsyncLocalStorage<Map<string, unknown>>();
    Sequelize.useCLS({
      run: (body: () => unknown) => storage.run(new Map(), body),
      bind: AsyncLocalStorage.bind,
      get: (key: string) => storage.getStore()?.get(key),
      set: (key: string, value: unknown) => storage.getStore()?.set(key, value),
    });
    test.after(() => void Reflect.deleteProperty(Sequelize, "_cls"));
    const sequelize = new Sequelize(withUserFirst(url), { logging: false });
    let seen: unknown;
    await locks.fenced(sequelize, ORDER, async (transaction) => {
      await sequelize.query(ADD_ONE);
      transaction.afterCommit(async () => {
        seen = await sequelize.query("SELECT total FROM orders WHERE id = 1", { plain: true });
      });
    });
    await assert.rejects(
      locks.fenced(sequelize, ORDER, () => sequelize.query("ROLLBACK")),
      { code: "aborted" },
    );
    assert.deepEqual([seen, await total()], [{ total: 1 }, 1]);
    await sequelize.close();
  });

  it("node: fenced sends three requests on pg and Drizzle, and a free transaction lock one", async (test) => {
    const { locks, url } = await openShop(test);
    const wire = await wireTo(test, url);
    const pool = poolOf(wire.url, { max: 1 });
    const count = async (call: () => Promise<unknown>) => {
      const before = wire.packets;
      await call();
      return wire.packets - before;
    };
    // The first call with each library tests our guard, and with an older pg, a connection's first takes one more too.
    for (const db of [pool, drizzle(pool)]) await locks.fenced(db, ORDER, () => {});
    const rows = [ORDER, { ...ORDER, lock: "orders/2", key: { id: 2 } }];
    for (const db of [pool, drizzle(pool)]) assert.equal(await count(() => locks.fenced(db, rows, () => {})), 3);
    assert.equal(await drizzle(pool).transaction((tx) => count(() => transactionLock(tx, "a"))), 1);
  });

  it("node: transaction locks take turns across the wrappers of one transaction, and stay out of the next", async (test) => {
    const { pool } = await openShop(test);
    const [holder, client] = [await pool.connect(), await pool.connect()];
    for (const each of [holder, client]) await each.query("BEGIN");
    await transactionLock(holder, "busy");
    const connect = async () => ({ query: client.query.bind(client), release() {} });
    const kysely = new Kysely({ dialect: new PostgresDialect({ pool: { connect } as never }) });
    const wrappers = [
      client,
      drizzle(client),
      kysely,
      async (text: string) => (await client.query(text)).rows,
    ] as pg.PoolClient[];
    const calls = wrappers.flatMap((tx, index) =>
      [["busy"], [`a${index}`, `b${index}`]].map((names) => transactionLock(tx, names, { waitMs: 50 })),
    );
    const outcomes = await Promise.all(
      calls.map((call) =>
        call.then(
          () => "taken",
          (error) => error.code,
        ),
      ),
    );
    assert.deepEqual(
      outcomes,
      wrappers.flatMap(() => ["busy", "taken"]),
    );

    const first = transactionLock(client, "busy");
    const left = assert.rejects(transactionLock(client, ["c", "d"]), /no transaction is open/);
    await eventually(async () => (await holder.query("SELECT FROM pg_locks WHERE NOT granted")).rowCount === 1);
    await Promise.all([client.query("ROLLBACK; BEGIN"), holder.query("ROLLBACK"), assert.rejects(first), left]);
    assert.equal(
      (await client.query("SELECT FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()")).rowCount,
      0,
    );
  });

  it("node: fenced tells an open transaction from none with a dialect of Kysely that sends no simple queries", async (test) => {
    const { locks, pool } = await openShop(test);
    const client = await pool.connect();
    const query = (text: string, values: unknown[]) =>
      client.query({ text, values, queryMode: "extended" } as pg.QueryConfig);
    const connect = async () => ({ query, release() {} });
    const kysely = new Kysely({ dialect: new PostgresDialect({ pool: { connect } as never }) });
    await locks.fenced(kysely, ORDER, () => {});
    await client.query("BEGIN");
    await assert.rejects(locks.fenced(kysely, ORDER, noWork), /already open/);
  });

  it("node: transactionLock tells an open transaction from none on PGlite", async () => {
    const { PGliteDialect } = await import("kysely"); // the oldest version lacks it
    await using pglite = new PGlite();
    const [kysely, db] = [new Kysely({ dialect: new PGliteDialect({ pglite }) }), drizzleOnPglite(pglite)];
    for (let round = 0; round < 50; round++) {
      await kysely.transaction().execute((tx) => transactionLock(tx, "a"));
      await db.transaction((tx) => transactionLock(tx, "a"));
      for (const outside of [kysely, db])
        await assert.rejects(transactionLock(outside as never, "a"), /no transaction is open/);
    }
  });

  it("node: fenced finds a row by bytes and by a Date as its library writes them, and as the manual's tenant", async (test) => {
    const { locks, pool, url } = await openShop(test);
    process.env.TZ = "America/St_Johns";
    test.after(() => void Object.assign(process.env, { TZ: "UTC" }));
    const key = { at: new Date("2030-01-01T01:02:03.004Z"), bytes: Buffer.from([0, 92, 255]), flag: true };
    const sql = postgres(url, { idle_timeout: 1, onnotice() {} });
    for (const [table, db] of Object.entries({ local: pool, utc: sql })) {
      await pool.query(
        `CREATE TABLE ${table}_time (at timestamp, bytes bytea, flag bool, PRIMARY KEY (at, bytes, flag))`,
      );
      const insert = `INSERT INTO ${table}_time VALUES ($1, $2, $3)`;
      await (db === pool ? pool.query(insert, Object.values(key)) : sql.unsafe(insert, Object.values(key)));
      await fenceTable(url, `${table}_time`);
      await locks.fenced(db, { lock: table, table: `${table}_time`, key }, () => {});
    }
    const days = pgTable("days", { day: date({ mode: "date" }).notNull(), at: timestamp().notNull() });
    await pool.query("CREATE TABLE days (day date, at timestamp, PRIMARY KEY (day, at))");
    await pool.query("INSERT INTO days VALUES ('2030-01-09', '2030-01-09 12:00')");
    await fenceTable(url, "days");
    const [day = assert.fail()] = await drizzle(pool).select().from(days);
    await locks.fenced(drizzle(pool), { lock: "days", table: "days", key: day }, () => {});

    const sequelize = new Sequelize(withUserFirst(url), { logging: false, timezone: "+02:00" });
    const Slot = sequelize.define("slot", { at: { type: DataTypes.DATE, primaryKey: true } }, { timestamps: false });
    await pool.query("CREATE TABLE slots (at timestamp PRIMARY KEY)");
    await Slot.create({ at: key.at });
    await fenceTable(url, "slots");
    await locks.fenced(sequelize, { lock: "slots", table: "slots", key: { at: key.at } }, () => {});
    await sequelize.close();
    await assert.rejects(locks.fenced(pool, { ...ORDER, key: { id: [1] as never } }, noWork), /pass a string/);

    await pool.query(`SELECT fencepost_bypass_fence(); INSERT INTO orders VALUES (1001, 0); CREATE ROLE clerk LOGIN;
      GRANT SELECT, UPDATE ON orders TO clerk; ALTER TABLE orders ENABLE ROW LEVEL SECURITY;
      CREATE POLICY own ON orders USING (current_setting('app.tenant', true) = 'north')`);
    const clerks = poolOf(url.replace("user=tests", "user=clerk"), { max: 1 });
    const order = { lock: "orders/1001", table: "orders", key: { id: 1001 } };
    await writeAsTenant(locks, clerks, order, "north");
    await assert.rejects(writeAsTenant(locks, clerks, order, "south"), { code: "missing-row" });
  });

  it("node: fenced refuses a table that lacks this release's functions, until fenceTable has run", async (test) => {
    const { locks, pool, url } = await openShop(test);
    const prisma = new PrismaClient({ adapter: new PrismaPg(pool) });
    const { rows } = await pool.query(
      "SELECT oid::regprocedure::text AS name FROM pg_proc WHERE proname ~ '^fencepost_(.*_rows|begin_work)$'",
    );
    await pool.query(`DROP FUNCTION ${rows.map((row) => row.name)}`);
    const refusal = {
      code: "invalid",
      message: /orders is not a strict table.*fence-table --strict (public\.)?orders/,
    };
    for (const db of [pool, prisma]) {
      for (const table of ["orders", "public.orders"])
        await assert.rejects(locks.fenced(db, { ...ORDER, table }, noWork), refusal);
    }
    await assert.rejects(locks.fenced(pool, { ...ORDER, table: "nowhere.orders" }, noWork), { code: "invalid" });
    await fenceTable(url, "orders");
    await locks.fenced(pool, ORDER, (tx) => tx.query(ADD_ONE));
  });
});

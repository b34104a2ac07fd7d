// The same few things in each database library that the client for Node supports.

import type { TestContext } from "node:test";
import { PrismaPg } from "@prisma/adapter-pg";
import { drizzle } from "drizzle-orm/node-postgres";
import { drizzle as drizzleOnPostgresJs } from "drizzle-orm/postgres-js";
import type { Database, OpenTransaction } from "fencepost";
import knex from "knex";
import { CamelCasePlugin, CompiledQuery, type Dialect, Kysely, PostgresDialect } from "kysely";
import { PostgresJSDialect } from "kysely-postgres-js";
import pg from "pg";
import pgPromise from "pg-promise";
import postgres from "postgres";
import postgres3 from "postgres-3";
import { Sequelize, Transaction } from "sequelize";
import { DataSource } from "typeorm";
import { Prisma, PrismaClient } from "../drivers/generated/prisma/client.js";
import { adapterFor } from "../drivers/manual-adapter.js";

export interface Settings {
  /** The size of the pool. */
  max: number;
  /** The driver's own timeout, in milliseconds. */
  query_timeout?: number;
}

interface Parts {
  db: Database;
  /** Sends a statement through `db` or one of its transactions. */
  send(handle: unknown, text: string): Promise<Record<string, unknown>[]>;
  transaction<T>(body: (tx: unknown) => Promise<T>): Promise<T>;
  /** Returns what `transactionLock` takes. */
  lockable?(handle: unknown): OpenTransaction;
  close(): Promise<unknown>;
}

type Connect = (url: string, settings: Settings) => Parts | Promise<Parts>;

/** A client of the releases of `pg` that don't tell whether a transaction is open. */
class OlderClient extends pg.Client {}
Object.defineProperty(OlderClient.prototype, "getTransactionStatus", { value: undefined });

const LIBRARIES = {
  pg: (url, settings) => onPg(poolOf(url, settings)),
  "an older pg": (url, settings) => onPg(poolOf(url, { ...settings, Client: OlderClient })),
  Drizzle(url, settings) {
    const pool = poolOf(url, settings);
    const db = drizzle(pool);
    const send = async (handle: unknown, text: string) => (await (handle as typeof db).execute(text)).rows;
    return { db, send, transaction: (body) => db.transaction(body), close: () => pool.end() };
  },
  "Drizzle on postgres.js": (url, settings) => onDrizzle(sqlOf(url, settings)),
  Kysely: (url, settings) => onKysely(new PostgresDialect({ pool: poolOf(url, settings) })),
  "Kysely on postgres.js": (url, settings) => onKyselyWith(sqlOf(url, settings)),
  Prisma(url, settings) {
    // Prisma 6 never gives a connection back after a failed COMMIT or ROLLBACK, and its close waits for those.
    const leaks = Prisma.prismaVersion.client.startsWith("6.");
    const max = leaks ? 1000 : settings.max;
    const db = new PrismaClient({ adapter: new PrismaPg({ connectionString: url, ...settings, max }) });
    return {
      db,
      async send(handle, text) {
        const tx = handle as typeof db;
        return text.includes("fencepost_bypass") ? tx.$executeRawUnsafe(text).then(() => []) : tx.$queryRawUnsafe(text);
      },
      transaction: (body) => db.$transaction(body, { timeout: 60_000, maxWait: 60_000 }),
      close: async () => (leaks ? void db.$disconnect() : await db.$disconnect()),
    };
  },
  Knex(url, { max, ...settings }) {
    const log = { warn() {} };
    const db = knex({ client: "pg", connection: { connectionString: url, ...settings }, pool: { min: 0, max }, log });
    const send = async (handle: unknown, text: string) => (await (handle as typeof db).raw(text)).rows;
    return { db, send, transaction: (body) => db.transaction(body), close: () => db.destroy() };
  },
  async TypeORM(url, extra) {
    const db = await new DataSource({ type: "postgres", url, extra }).initialize();
    const send = (handle: unknown, text: string) => (handle as typeof db).query(text);
    return { db, send, transaction: (body) => db.transaction(body), close: () => db.destroy() };
  },
  Sequelize(url, { max, ...dialectOptions }) {
    const db = new Sequelize(withUserFirst(url), { logging: false, pool: { max }, dialectOptions });
    const send = async (handle: unknown, text: string) =>
      (await db.query(text, { transaction: handle instanceof Transaction ? handle : null }))[0] as never;
    return { db, send, transaction: (body) => db.transaction(body), close: () => db.close() };
  },
  "postgres.js": (url, settings) => onPostgresJs(sqlOf(url, settings)),
  "postgres.js 3": (url, settings) => onPostgresJs(sqlOf(url, settings, postgres3 as never)),
  "the manual's adapter"(url, settings) {
    const db = pgPromise({ noWarnings: true })({ connectionString: url, ...settings });
    const adapter = adapterFor(db);
    const send = (handle: unknown, text: string) => (handle === adapter ? db : (handle as typeof db)).query(text);
    return {
      db: adapter,
      send,
      transaction: (body) => db.tx(body),
      lockable: (handle) => (text) => send(handle, text),
      close: () => db.$pool.end(),
    };
  },
} satisfies Record<string, Connect>;

/** Only the tests that name these use them. */
const VARIANTS = {
  "Drizzle on postgres.js 3": (url, settings) => onDrizzle(sqlOf(url, settings, postgres3 as never)),
  "Kysely on postgres.js 3": (url, settings) => onKyselyWith(sqlOf(url, settings, postgres3 as never)),
} satisfies Record<string, Connect>;

export type LibraryName = keyof typeof LIBRARIES | keyof typeof VARIANTS;
export const LIBRARY_NAMES = Object.keys(LIBRARIES) as LibraryName[];
export type Library = Awaited<ReturnType<typeof connect>>;

export async function connect(test: TestContext, name: LibraryName, url: string, settings: Settings) {
  const parts: Parts = await { ...LIBRARIES, ...VARIANTS }[name](url, settings);
  test.after(() => void parts.close().catch(() => {})); // the server has ended by then
  const isConnected = () => parts.send(parts.db, "SELECT 1").then(Boolean, () => false);
  return { lockable: (handle: unknown) => handle as OpenTransaction, ...parts, isConnected };
}

/** With the handlers of the manual. Many programs round bigints in this way. */
export function poolOf(url: string, settings: pg.PoolConfig): pg.Pool {
  const getTypeParser = (id: number) => (id === 20 ? Number : pg.types.getTypeParser(id));
  return new pg.Pool({ connectionString: url, types: { getTypeParser }, allowExitOnIdle: true, ...settings })
    .on("error", () => {})
    .on("connect", (client) => client.on("error", () => {}));
}

export async function inTransaction<T>(pool: pg.Pool, body: (client: pg.PoolClient) => Promise<T>): Promise<T> {
  const client = await pool.connect();
  await client.query("BEGIN");
  try {
    const result = await body(client);
    await client.query("COMMIT");
    return result;
  } catch (error) {
    await client.query("ROLLBACK");
    throw error;
  } finally {
    client.release();
  }
}

/** Sequelize reads no user from a URL's parameters. */
export function withUserFirst(url: string): string {
  return url.replace(/\/\/(.*)\?user=(\w+)/, "//$2@$1");
}

function sqlOf(url: string, { max, query_timeout = 0 }: Settings, open = postgres): postgres.Sql {
  const quiet = { onnotice() {}, backoff: () => 0 };
  return open(url, { max, query_timeout: query_timeout / 1000, transform: postgres.camel, ...quiet });
}

function onPg(pool: pg.Pool): Parts {
  return {
    db: pool,
    send: async (handle, text) => (await (handle as pg.PoolClient).query(text)).rows,
    transaction: (body) => inTransaction(pool, body),
    close: () => pool.end(),
  };
}

function onPostgresJs(db: postgres.Sql): Parts {
  return {
    db,
    send: async (handle, text) => [...(await (handle as typeof db).unsafe(text))],
    transaction: (body) => db.begin(body) as never,
    close: () => db.end({ timeout: 0 }),
  };
}

function onDrizzle(sql: postgres.Sql): Parts {
  const db = drizzleOnPostgresJs(sql);
  const send = async (handle: unknown, text: string) => [...(await (handle as typeof db).execute(text))];
  return { db, send, transaction: (body) => db.transaction(body), close: () => sql.end({ timeout: 0 }) };
}

/** Like Drizzle, its `db` has the driver in `$client`. */
function onKyselyWith(sql: postgres.Sql): Parts {
  const parts = onKysely(new PostgresJSDialect({ postgres: sql }));
  Object.assign(parts.db, { $client: sql });
  return parts;
}

function onKysely(dialect: Dialect): Parts {
  const db = new Kysely({ dialect, plugins: [new CamelCasePlugin()] });
  const send = async (handle: unknown, text: string) =>
    (await (handle as typeof db).executeQuery<never>(CompiledQuery.raw(text))).rows;
  return { db, send, transaction: (body) => db.transaction().execute(body), close: () => db.destroy() };
}

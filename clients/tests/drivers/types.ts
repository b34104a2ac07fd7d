// The types of the calls that take work. The type check is the test.

import { drizzle } from "drizzle-orm/node-postgres";
import {
  Fencepost,
  type Lease,
  type LockOptions,
  type TransactionOf,
  transactionLock,
  transactionOnce,
} from "fencepost";
import type { Knex } from "knex";
import type { Kysely, Transaction } from "kysely";
import type pg from "pg";
import type { ITask } from "pg-promise";
import type postgres from "postgres";
import { of, Subject } from "rxjs";
import type { Sequelize, Transaction as SequelizeTransaction } from "sequelize";
import type { DataSource, EntityManager } from "typeorm";
import type { PrismaClient } from "./generated/prisma/client.js";
import type { adapterFor } from "./manual-adapter.js";
import { orders, type Shop } from "./manual-fenced.js";

type Same<A, B> = [A, B] extends [B, A] ? true : false;
interface Contact {
  name: string;
  message: string;
}
type Tree = { at: Date; children: Tree[] };

export async function check(locks: Fencepost, tree: Tree): Promise<true[]> {
  const work = () => ({
    at: new Date(),
    sizes: [1, undefined],
    contact: { name: "", message: "" } as Contact,
    note: "" as string | undefined,
    f() {},
  });
  const mixed = await locks.once("a", {}, work);
  const nothing = await locks.once("a", {}, async () => {});
  const recursive = await locks.once("a", () => tree);
  const same: [
    Same<typeof mixed, { at: string; sizes: (number | null)[]; contact: Contact; note: string | undefined }>,
    Same<typeof nothing, null>,
    Same<(typeof recursive.children)[0]["at"], string>,
  ] = [true, true, true];
  return same;
}

class User {
  name = "ann";
  readonly #hash = "secret";
  get passwordHash(): string {
    return this.#hash;
  }
}

export async function withGetters(locks: Fencepost, row: { readonly at: Date }): Promise<true> {
  const [user, stored] = await locks.once("a", () => [new User(), row] as const);
  const same: Same<
    [typeof user, typeof stored],
    [{ name: string; passwordHash?: string | undefined }, { at: string }]
  > = true;
  return same;
}

export async function notStored(locks: Fencepost): Promise<unknown[]> {
  const work = () => ({ response: new Response(), error: new RangeError(), seen: new Set([1]), id: 1n });
  const { response, error, seen, id } = await locks.once("a", { payload: { any: ["value"] } }, work);
  // @ts-expect-error: JSON cannot hold a response
  const status: number = response.status;
  // @ts-expect-error: nor an error
  const message: string = error.message;
  // @ts-expect-error: nor a set
  const size: number = seen.size;
  const digits: string = id;
  return [status, message, size, digits];
}

export async function checkResults(locks: Fencepost, pool: pg.Pool, sql: postgres.TransactionSql): Promise<true[]> {
  const emitted = await locks.once("a", async () => of(new Date()));
  const underLock = await locks.withLock("a", () => of(1));
  const subject = await locks.withLock<Subject<number>>("a", () => new Subject<number>());
  const lists = await locks.withLock("a", async () => [new Set([1])]);
  const rows = await drizzle(pool).transaction((tx) => transactionOnce(tx, "a", (tx) => tx.select().from(orders)));
  const count = await transactionOnce(sql, "a", { waitMs: 0 }, async (sql) => (await sql`SELECT`).length);
  const same: [
    Same<typeof emitted, string>,
    Same<typeof underLock, number>,
    Same<typeof subject, Subject<number>>,
    Same<typeof lists, Set<number>[]>,
    Same<typeof rows, { id: number; total: number; fence: string }[]>,
    Same<typeof count, number>,
  ] = [true, true, true, true, true, true];
  return same;
}

export function withoutOptions(locks: Fencepost): Promise<bigint> {
  // @ts-expect-error: the work is missing
  void locks.withLock("a", { waitMs: 0 });
  // @ts-expect-error: the options come before the work
  void locks.withLock("a", () => {}, { waitMs: 0 });
  return locks.withLock("a", async (lease) => lease.fence);
}

/** A subclass and a test double need only the form with options. */
export class Prefixed extends Fencepost {
  override withLock<T>(name: string, options: LockOptions, work: (lease: Lease) => T | PromiseLike<T>): Promise<T> {
    return super.withLock(`shop/${name}`, options, work);
  }
}

export function double(lease: Lease): Pick<Fencepost, "withLock"> {
  return { withLock: async (_name, _options, work) => work(lease) };
}

export async function checkFenced(locks: Fencepost, pool: pg.Pool, client: pg.Client, kysely: Kysely<Shop>) {
  const row = { lock: "orders/1", table: "orders", key: { id: 1 } };
  const db = drizzle(pool, { schema: { orders } });
  const ofPool = await locks.fenced(pool, row, (tx) => tx);
  const ofClient = await locks.fenced(client, [row], { waitMs: 0 }, (tx) => tx);
  const ofDrizzle = await locks.fenced(db, row, (tx) => tx.query.orders.findFirst());
  const ofKysely = await locks.fenced(kysely, row, (tx) => tx);
  const same: [
    Same<typeof ofPool, pg.PoolClient>,
    Same<typeof ofClient, pg.Client>,
    Same<typeof ofDrizzle, typeof orders.$inferSelect | undefined>,
    Same<typeof ofKysely, Transaction<Shop>>,
  ] = [true, true, true, true];

  await transactionLock(ofKysely, "a");
  // @ts-expect-error no transaction is open
  await transactionLock(db, "a");
  // @ts-expect-error no transaction is open
  await transactionLock(kysely, "a");
  // @ts-expect-error a transaction is open
  await db.transaction((tx) => locks.fenced(tx, row, () => {}));
  return same;
}

/** Unlike `Same`, it tells `any` from other types. */
type Is<Db, Tx> = 0 extends 1 & TransactionOf<Db> ? false : Same<TransactionOf<Db>, Tx>;

export const TRANSACTIONS: [
  Is<Knex, Knex.Transaction>,
  Is<DataSource, EntityManager>,
  Is<EntityManager, EntityManager>,
  Is<Sequelize, SequelizeTransaction>,
  Is<postgres.Sql, postgres.TransactionSql>,
  Is<ReturnType<typeof adapterFor>, ITask<object>>,
] = [true, true, true, true, true, true];

export async function checkLibraries(locks: Fencepost, prisma: PrismaClient, knex: Knex, source: DataSource) {
  const row = { lock: "orders/1", table: "orders", key: { id: 1 } };
  const order = await locks.fenced(prisma, row, { setup: (tx) => tx.$executeRaw`SET LOCAL ROLE shop` }, (tx) =>
    tx.order.findFirst(),
  );
  const same: Same<typeof order, { id: number; total: number } | null> = true;

  await prisma.$transaction((tx) => transactionLock(tx, "a"));
  await knex.transaction((tx) => transactionLock(tx, "a"));
  await source.transaction((tx) => transactionLock(tx, "a"));
  await transactionLock(source.createQueryRunner(), "a");
  await transactionLock({} as SequelizeTransaction, "a");
  await transactionLock({} as postgres.TransactionSql, "a");
  // @ts-expect-error no transaction is open
  await transactionLock(prisma, "a");
  // @ts-expect-error a transaction is open
  await prisma.$transaction((tx) => locks.fenced(tx, row, () => {}));
  // @ts-expect-error only a lease can stand in for the lock
  await locks.fenced(knex, { table: "orders", key: { id: 1 } }, {}, () => {});
  return same;
}

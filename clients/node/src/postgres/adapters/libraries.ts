// Finds the adapter for an object of the user's library, and the types that go with it.

import { failure } from "../../errors.js";
import {
  type Adapter,
  type DatabaseAdapter,
  hasMethods,
  type Library,
  type LockTarget,
  type SendStatement,
} from "./adapter.js";
import { type DrizzleTransaction, drizzle } from "./drizzle.js";
import { knex } from "./knex.js";
import { type KyselyTransaction, kysely } from "./kysely.js";
import { pg } from "./pg.js";
import type { PgConnection } from "./pg-client.js";
import { postgresJs } from "./postgres-js.js";
import { isPrisma8, prisma, unsupportedPrisma } from "./prisma.js";
import { sequelize } from "./sequelize.js";
import { typeorm } from "./typeorm.js";

/** What `fenced` runs on: the main object of a supported library, or an adapter for another one. */
export type Database =
  | { readonly totalCount: number } // pg
  | PgConnection
  | { readonly _: { readonly session: object }; readonly rollback?: never } // Drizzle
  | { readonly isTransaction: boolean } // Kysely
  | { readonly $connect: unknown } // Prisma
  | { readonly transactionProvider: unknown; readonly commit?: never } // Knex
  | { readonly getTreeRepository: unknown } // TypeORM
  | { readonly getQueryInterface: unknown } // Sequelize
  | { readonly reserve: unknown } // postgres.js
  | DatabaseAdapter<unknown>;

/** What the work of `fenced` gets: the library's own transaction, with your schema's types. */
export type TransactionOf<Db> =
  Db extends DatabaseAdapter<infer Tx>
    ? Tx
    : Db extends
          | { $transaction(work: (tx: infer Tx) => never): unknown }
          | { reserve: unknown; begin(mode: string, work: (tx: infer Tx) => never): unknown }
          | { getTreeRepository: unknown; transaction(level: never, work: (tx: infer Tx) => never): unknown }
      ? Tx
      : Db extends { getQueryInterface: unknown; transaction(): Promise<infer Tx> }
        ? Tx
        : Db extends { transaction(): { execute(work: (tx: infer Tx) => never): unknown } }
          ? Tx
          : Db extends { transaction(work: (tx: infer Tx) => never): unknown }
            ? Tx
            : Db extends {
                  totalCount: number;
                  connect(then: (error: unknown, client: infer Tx, done: unknown) => void): void;
                }
              ? NonNullable<Tx>
              : Db;

/**
 * What `transactionLock` and `transactionOnce` take: a transaction of a supported library, or a function that sends
 * statements in one.
 */
export type OpenTransaction =
  | PgConnection
  | DrizzleTransaction
  | KyselyTransaction
  | { readonly $queryRawUnsafe: unknown; readonly $connect?: never } // Prisma
  | { readonly isCompleted: unknown } // Knex
  | { readonly queryRunner?: unknown; readonly findOneBy: unknown } // TypeORM's EntityManager
  | { readonly isTransactionActive: boolean } // TypeORM's QueryRunner
  | { readonly afterCommit: unknown } // Sequelize
  | { readonly savepoint: unknown } // postgres.js
  | SendStatement;

const LIBRARIES: Library[] = [pg, drizzle, kysely, prisma, knex, typeorm, sequelize, postgresJs];
const NAMES = "pg, Drizzle, Kysely, Prisma, Knex, TypeORM, Sequelize or postgres.js";
const OTHERS = "for another library, see docs/languages/node-databases.md#other-libraries";

export function adapterOf(db: unknown, call: string): Adapter {
  if (hasMethods<DatabaseAdapter<unknown>>(db, "runTransaction")) return db;
  for (const library of LIBRARIES) {
    const adapter = library.adapterOf(db);
    if (adapter) return Object.assign(adapter, { library });
  }
  if (isPrisma8(db)) throw unsupportedPrisma();
  throw failure("invalid", `${call} needs the pool or database of ${NAMES}, on PostgreSQL; ${OTHERS}`);
}

export function lockTargetOf(tx: unknown, call: string): LockTarget | Promise<LockTarget> {
  for (const library of LIBRARIES) {
    const target = library.lockTargetOf(tx);
    if (target && "then" in target) return target.then((found) => ({ ...found, library }));
    if (target) return { ...target, library };
  }
  if (typeof tx === "function") return functionTarget(tx as SendStatement);
  if (isPrisma8(tx)) throw unsupportedPrisma();
  throw failure("invalid", `${call} needs a transaction of ${NAMES}, on PostgreSQL; ${OTHERS}`);
}

function functionTarget(send: SendStatement): LockTarget {
  const lend: LockTarget["lend"] = (admit, use) => {
    const apply = async (_: unknown, self: unknown, args: unknown[]) => {
      admit(String(args[0]));
      return await Reflect.apply(send, self, args);
    };
    return use(new Proxy(send, { apply }));
  };
  return { send, isOpen: false, lend };
}

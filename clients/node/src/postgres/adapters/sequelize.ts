// The adapter for Sequelize. The work gets a view of a managed transaction, whose connection shows us each statement.

import { messageOf, warn } from "../../errors.js";
import {
  type Adapter,
  type Admit,
  hasMethods,
  insideTransaction,
  type Library,
  outsideTransaction,
  unsupportedVersion,
  withMembers,
} from "./adapter.js";
import { isClient, lendPg, pgLockTarget, sendTo, timeoutOf } from "./pg.js";
import type { PgClient } from "./pg-client.js";

interface Sequelize {
  readonly options: { timezone?: string };
  readonly connectionManager: { pool?: { waiting?: number } };
  getDialect(): string;
  query(text: string, options: object): Promise<unknown>;
  transaction<T>(body: (transaction: Transaction) => Promise<T>): Promise<T>;
}

interface Transaction {
  readonly sequelize: Sequelize;
  readonly connection: PgClient;
  readonly finished?: string;
  readonly parent?: Transaction;
  readonly _afterCommitHooks?: Hook[];
  afterCommit(hook: Hook): void;
}

type Hook = (transaction: Transaction) => unknown;

export const sequelize: Library = {
  name: "Sequelize",
  query: (transaction: Transaction, text) => transaction.sequelize.query(text, { transaction, logging: false }),

  adapterOf(db) {
    refuseNewerVersion(db);
    if (isTransaction(db)) throw insideTransaction();
    if (!isSequelize(db)) return undefined;
    const adapter: Adapter = {
      timeZone: db.options.timezone,
      isExhausted: () => Boolean(db.connectionManager.pool?.waiting),
      async runTransaction(body, admit) {
        // Sequelize would run the hooks after a failed COMMIT too.
        const hooks: Hook[] = [];
        const committed = await db.transaction(async (transaction) => {
          const client = transaction.connection;
          adapter.timeoutMs = timeoutOf(client);
          const lent = withMembers(transaction, { ...admittingMembers(transaction, admit), _afterCommitHooks: hooks });
          // After `Sequelize.useCLS`, queries find their transaction here.
          const namespace = Object(db.constructor)._cls;
          namespace?.set("transaction", lent);
          await body(lent, (text) => sendTo(client, text), client).finally(() =>
            namespace?.set("transaction", transaction),
          );
          return transaction;
        });
        // An error of a hook would look like a failed commit.
        for (const hook of hooks)
          await Promise.try(hook.bind(committed), committed).catch((error) =>
            warn(`an afterCommit hook has failed: ${messageOf(error)}`),
          );
      },
    };
    return adapter;
  },

  lockTargetOf(tx) {
    refuseNewerVersion(tx);
    if (isSequelize(tx)) throw outsideTransaction();
    if (!isTransaction(tx)) return undefined;
    return {
      ...pgLockTarget(tx.connection, () => Boolean(tx.finished ?? tx.parent?.finished)),
      nest(body) {
        // The hooks of failed work would announce writes that were undone.
        const count = tx._afterCommitHooks?.length ?? 0;
        return body(tx).catch((error) => {
          tx._afterCommitHooks?.splice(count);
          throw error;
        });
      },
      lend(admit, use) {
        const lent = withMembers(tx, admittingMembers(tx, admit));
        const namespace = Object(tx.sequelize.constructor)._cls;
        if (namespace?.get("transaction") !== tx) return use(lent);
        return Object(tx.sequelize.constructor)._clsRun(() => {
          namespace.set("transaction", lent);
          return use(lent);
        });
      },
    };
  },
};

function admittingMembers({ connection }: Transaction, admit: Admit): object {
  return {
    connection: lendPg(connection, admit),
    commit: async () => admit("COMMIT"),
    rollback: async () => admit("ROLLBACK"),
  };
}

/** Version 7 keeps a transaction's connection and hooks in private fields. */
function refuseNewerVersion(given: unknown): void {
  const db = hasMethods<Transaction>(given, "afterCommit") ? given.sequelize : given;
  const major = isSequelize(db) && Number.parseInt(Object(db.constructor).version, 10);
  if (major && major > 6) throw unsupportedVersion(`Sequelize ${major}`, "Sequelize 6 (npm install sequelize@6)");
}

function isSequelize(db: unknown): db is Sequelize {
  return hasMethods<Sequelize>(db, "getDialect", "transaction") && db.getDialect() === "postgres";
}

function isTransaction(tx: unknown): tx is Transaction {
  return hasMethods<Transaction>(tx, "afterCommit") && isClient(tx.connection);
}

// The adapter for Knex on `pg`. It takes a connection from Knex's pool, and lets Knex run a transaction on a view of it.

import {
  type Adapter,
  type Admit,
  hasMethods,
  insideTransaction,
  type Library,
  outsideTransaction,
} from "./adapter.js";
import { lastStatusOf, lendPg, pgLockTarget, sendTo, timeoutOf } from "./pg.js";
import type { PgClient } from "./pg-client.js";

interface Knex {
  readonly isTransaction?: boolean;
  readonly client: {
    readonly dialect: string;
    readonly pool?: { numPendingAcquires(): number };
    acquireConnection(): Promise<PgClient & { __knex__disposed?: unknown }>;
    releaseConnection(connection: PgClient): Promise<void>;
  };
  raw(text: string): PromiseLike<unknown>;
  transaction(options: object): Promise<Transaction>;
}

interface Transaction extends Knex {
  (...args: unknown[]): object;
  readonly context: object;
  readonly client: Knex["client"] & Record<"query" | "stream", (...args: unknown[]) => Promise<unknown>>;
  readonly executionPromise: Promise<unknown>;
  isCompleted(): boolean;
  commit(): Promise<unknown>;
  rollback(error?: unknown): Promise<unknown>;
}

export const knex: Library = {
  name: "Knex",
  query: (tx: Knex, text) => tx.raw(text),

  adapterOf(db) {
    if (!isKnex(db)) return undefined;
    if (db.isTransaction) throw insideTransaction();
    const adapter: Adapter = {
      isExhausted: () => Boolean(db.client.pool?.numPendingAcquires()),
      async runTransaction(body, admit) {
        const client = await db.client.acquireConnection();
        adapter.timeoutMs = timeoutOf(client);
        lastStatusOf(client); // with an older pg, this begins to watch it
        // Knex sends its own BEGIN and COMMIT through this connection too, so statements are checked only during the work.
        let isLent = false;
        try {
          const tx = await db.transaction({ connection: lendPg(client, admit, () => isLent) });
          const { commit, rollback } = tx;
          tx.executionPromise.catch(() => {});
          Object.assign(tx, { commit: async () => admit("COMMIT"), rollback: async () => admit("ROLLBACK") });
          isLent = true;
          await body(tx, (text) => sendTo(client, text), client).catch(async (error) => {
            isLent = false;
            await rollback(error);
            throw error;
          });
          isLent = false;
          await commit();
          await tx.executionPromise;
        } catch (error) {
          // Knex doesn't tell whether its rollback has worked.
          if (lastStatusOf(client) !== "I") client.__knex__disposed = error ?? true;
          throw error;
        } finally {
          await db.client.releaseConnection(client);
        }
      },
    };
    return adapter;
  },

  lockTargetOf(tx) {
    if (!isKnex(tx)) return undefined;
    if (!hasMethods<Transaction>(tx, "isCompleted")) throw outsideTransaction();
    // Programs use `executionPromise` as a hook for the commit, so that of failed work must not wait for the caller's.
    const undone = Promise.withResolvers<never>();
    undone.promise.catch(() => {});
    return tx.client.acquireConnection().then((connection) => ({
      ...pgLockTarget(connection, tx.isCompleted),
      announceRollback: (error, rollBack) => rollBack().finally(() => undone.reject(error)),
      lend: (admit, use) => use(lend(tx, connection, admit, undone.promise)),
    }));
  },
};

/** Builders and nested transactions send their statements through the client that they find in `tx.context`. */
function lend(tx: Transaction, connection: PgClient, admit: Admit, undone: Promise<never>): Transaction {
  // A transaction accepts only its own connection, and no view of it.
  const admitting =
    (method: "query" | "stream") =>
    async (_: unknown, query: unknown, ...rest: unknown[]) => {
      admit(Object(query).sql ?? query);
      return await tx.client[method](connection, query, ...rest);
    };
  const view = lendPg(connection, admit);
  const client = Object.assign(Object.create(tx.client), {
    acquireConnection: async () => view,
    query: admitting("query"),
    stream: admitting("stream"),
  });
  const context = Object.assign(Object.create(tx.context), { client });
  const outcome = Promise.race([undone, tx.executionPromise]);
  outcome.catch(() => {});
  return new Proxy(tx, {
    apply: (_, __, args) => Object.assign(tx(...args), { client }),
    get(_, name, lent) {
      if (name === "executionPromise") return outcome;
      return name === "context" ? context : Reflect.get(tx, name === "savepoint" ? "transaction" : name, lent);
    },
  });
}

function isKnex(db: unknown): db is Knex {
  return hasMethods<Knex>(db, "raw", "transaction") && db.client?.dialect === "postgresql";
}

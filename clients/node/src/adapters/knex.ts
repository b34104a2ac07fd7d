// The adapter for Knex on `pg`. It takes a connection from Knex's pool, and lets Knex run a transaction on a view of it.

import { type Adapter, hasMethods, insideTransaction, type Library, outsideTransaction } from "../adapter.js";
import { lendPg, type PgClient, pgLockTarget, sendTo, timeoutOf } from "./pg.js";

interface Knex {
  readonly isTransaction?: boolean;
  readonly client: {
    readonly dialect: string;
    readonly pool?: { numPendingAcquires(): number };
    acquireConnection(): Promise<PgClient & { __knex__disposed?: unknown }>;
    releaseConnection(connection: PgClient): Promise<void>;
  };
  raw: unknown;
  transaction(options: object): Promise<Transaction>;
}

interface Transaction extends Knex {
  readonly executionPromise: Promise<unknown>;
  isCompleted(): boolean;
  commit(): Promise<unknown>;
  rollback(error?: unknown): Promise<unknown>;
}

export const knex: Library = {
  adapterOf(db) {
    if (!isKnex(db)) return undefined;
    if (db.isTransaction) throw insideTransaction();
    const adapter: Adapter = {
      isExhausted: () => Boolean(db.client.pool?.numPendingAcquires()),
      async runTransaction(body, admit) {
        const client = await db.client.acquireConnection();
        adapter.timeoutMs = timeoutOf(client);
        // Knex sends its own BEGIN and COMMIT through this connection too, so statements are checked only during the work.
        let isLent = false;
        try {
          const tx = await db.transaction({ connection: lendPg(client, admit, () => isLent) });
          const { commit, rollback } = tx;
          tx.executionPromise.catch(() => {});
          Object.assign(tx, { commit: async () => admit("COMMIT"), rollback: async () => admit("ROLLBACK") });
          isLent = true;
          await body(tx, (text) => sendTo(client, text)).catch(async (error) => {
            isLent = false;
            await rollback(error);
            throw error;
          });
          isLent = false;
          await commit();
          await tx.executionPromise;
        } catch (error) {
          // Knex doesn't tell whether its rollback has worked.
          if (client.getTransactionStatus?.() !== "I") client.__knex__disposed = error ?? true;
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
    return tx.client.acquireConnection().then((client) => pgLockTarget(client, tx.isCompleted));
  },
};

function isKnex(db: unknown): db is Knex {
  return hasMethods<Knex>(db, "raw", "transaction") && db.client?.dialect === "postgresql";
}

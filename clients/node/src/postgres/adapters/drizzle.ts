// Drizzle runs on the adapter of its driver, `pg` or postgres.js, and the work gets a transaction on that adapter's
// connection. Its own `transaction` on `pg` leaks the connection if BEGIN fails, takes a COMMIT that has rolled back for
// a success, and lets a broken connection end the process.

import { messageOf, warn } from "../../errors.js";
import { hasMethods, type Library, type RunTransaction } from "./adapter.js";
import { pg } from "./pg.js";
import { postgresJs } from "./postgres-js.js";

/** A transaction of Drizzle. */
export interface DrizzleTransaction {
  readonly _: { readonly session: object };
  rollback(): never;
}

interface Drizzle {
  readonly _?: { session?: Session };
  transaction<T>(body: (tx: unknown) => Promise<T>): Promise<T>;
  execute(text: string): Promise<unknown[] | { rows: unknown[] }>;
}

interface Session {
  client?: unknown;
  logger?: unknown;
  readonly options?: { cache?: Cache };
  transaction<T>(body: (transaction: unknown) => Promise<T>): Promise<T>;
}

interface Cache {
  strategy(): string;
  onMutate(mutation: unknown): Promise<void>;
}

export const drizzle: Library = {
  name: "Drizzle",
  query: (tx: Drizzle, text) => tx.execute(text),

  adapterOf(db) {
    const session = sessionOf(db);
    const driver = session && (pg.adapterOf(session.client) ?? postgresJs.adapterOf(session.client));
    if (!driver) return undefined;
    const { runTransaction, runScript } = driver;
    return Object.assign(driver, {
      timeZone: "UTC",
      runTransaction: withDrizzle(session, runTransaction),
      runScript: runScript && withDrizzle(session, runScript),
    });
  },

  lockTargetOf(tx) {
    const session = sessionOf(tx);
    if (!session) return undefined;
    const cacheFix = session.options?.cache?.strategy() === "all" ? "set the cache's `global` to false" : undefined;
    const send = async (text: string) => {
      const result = await (tx as Drizzle).execute(text);
      return Array.isArray(result) ? result : result.rows;
    };
    const target = pg.lockTargetOf(session.client) ?? postgresJs.lockTargetOf(session.client);
    if (!target) return { send, isOpen: false, cacheFix };
    return Promise.resolve(target).then(({ nest, lend, ...others }) => ({
      ...others,
      cacheFix,
      nest: nest && ((body) => nest(async (client) => body(await transactionOn(client, session)))),
      lend: lend && ((admit, use) => lend(admit, async (client) => use(await transactionOn(client, session)))),
    }));
  },
};

function withDrizzle(session: Session, run: RunTransaction): RunTransaction {
  return async (body, admit) => {
    // Drizzle invalidates at each write, so a reader could put the old row back before the commit.
    const mutations: unknown[] = [];
    const onMutate = async (mutation: unknown) => void mutations.push(mutation);
    const cache = session.options?.cache && { strategy: () => "explicit", get() {}, put() {}, onMutate };
    try {
      return await run(
        async (lent, send, client) => body(await transactionOn(lent, session, cache), send, client),
        admit,
      );
    } finally {
      await Promise.all(mutations.map(async (each) => session.options?.cache?.onMutate(each))).catch((error) => {
        warn(`Drizzle's cache may be out of date, because its invalidation has failed: ${messageOf(error)}`);
      });
    }
  };
}

/** Only a session can create a transaction, so we let a copy run an empty one, on a client that sends nothing. */
async function transactionOn(client: unknown, session: Session, cache?: Cache): Promise<unknown> {
  const copy: Session = Object.assign(
    Object.create(session),
    cache && { cache, options: { ...session.options, cache } },
  );
  copy.client = { query: async () => ({ rows: [] }), begin: (body: (client: unknown) => unknown) => body(client) };
  copy.logger = { logQuery() {} };
  const transaction = await copy.transaction(async (transaction) => transaction);
  Object.assign(copy, { client, logger: session.logger });
  return transaction;
}

function sessionOf(db: unknown): Session | undefined {
  return hasMethods<Drizzle>(db, "transaction") ? db._?.session : undefined;
}

// Gets the one connection on which a fenced transaction runs.
//
// With Drizzle too, we take the connection from the pool and send BEGIN and COMMIT ourselves. Its own `transaction`
// leaks the connection if BEGIN fails, takes a COMMIT that has rolled back for a success, and lets a broken connection
// end the process. Kysely shows nobody its pool, so there we use its transactions.

import type { EventEmitter } from "node:events";
import {
  type DrizzleSession,
  drizzleSessionOf,
  isKysely,
  isPgConnection,
  isPgPool,
  type Kysely,
  kyselyQuery,
  type PgConnection,
  type PooledConnection,
  pgQuery,
  type Query,
  serverErrors,
} from "./drivers.js";
import { type FencepostError, failure } from "./errors.js";
import { type Lend, lendKysely, lendPg } from "./loan.js";
import { IS_OUTSIDE } from "./sql.js";

export interface Connection {
  readonly query: Query;
  /** Commits if `body` returns, and otherwise rolls back. A failed rollback may replace the error of `body`. */
  transaction<T>(body: (query: Query, lend: Lend) => Promise<T>): Promise<T>;
}

/** Runs `use` with a connection that has no open transaction, and then gives that back. */
export type Checkout = <T>(use: (connection: Connection) => Promise<T>) => Promise<T>;

/** A connection whose error events we receive, since one without a listener ends the process. */
interface Watched<Client> {
  readonly client: Client;
  /** The first error. It names the reason, while later ones say only that the client is not queryable. */
  breakage: unknown;
  unwatch(): void;
}

/** The single connections on which a call is running. */
const IN_USE = new WeakSet<object>();

/** Takes no connection yet, since the callers that wait for a lock would use up the pool. */
export async function checkoutOf(db: unknown): Promise<Checkout> {
  if (isKysely(db)) {
    if (db.isTransaction) throw insideTransaction();
    return (use) => db.connection().execute((connection) => withKysely(connection, use));
  }
  const session = drizzleSessionOf(db);
  const source = session?.client ?? db;
  if (isPgConnection(source)) {
    await refuseOpenTransaction(pgQuery(source));
    return async (use) => {
      if (IN_USE.has(source)) throw insideTransaction();
      return withPg(watch(source), session, use, () => {});
    };
  }
  if (!isPgPool(source)) {
    throw failure("invalid", "fenced needs a pool or a client of pg, or a database of Drizzle or Kysely on pg");
  }
  return async (use) => {
    // The pool listens only to its idle connections, and the next event can come before a promise has settled.
    const watched = await new Promise<Watched<PooledConnection>>((resolve, reject) => {
      source.connect((error, client) => (error ? reject(error) : resolve(watch(client))));
    });
    return withPg(watched, session, use, (isBroken) => watched.client.release(isBroken));
  };
}

function watch<Client extends PgConnection>(client: Client): Watched<Client> {
  const events = client as unknown as EventEmitter;
  const note = (error: unknown) => {
    watched.breakage ??= error;
  };
  const watched: Watched<Client> = { client, breakage: undefined, unwatch: () => events.off("error", note) };
  events.on("error", note);
  return watched;
}

async function withKysely<T>(db: Kysely, use: (connection: Connection) => Promise<T>): Promise<T> {
  const query = kyselyQuery(db);
  await refuseOpenTransaction(query);
  return use({
    query,
    transaction: (body) => db.transaction().execute((tx) => body(kyselyQuery(tx), (work) => lendKysely(tx, work))),
  });
}

async function withPg<T>(
  watched: Watched<PgConnection>,
  session: DrizzleSession | undefined,
  use: (connection: Connection) => Promise<T>,
  release: (isBroken: boolean) => void,
): Promise<T> {
  const { client } = watched;
  IN_USE.add(client);
  const send = pgQuery(client);
  const query: Query = (text, values) => (watched.breakage ? Promise.reject(watched.breakage) : send(text, values));
  const transaction: Connection["transaction"] = async (body) => {
    try {
      await query("BEGIN");
      const result = await body(query, (work) => lendPg(client, session, work));
      await query("COMMIT");
      return result;
    } catch (error) {
      await query("ROLLBACK").catch((breakage) => {
        watched.breakage ??= breakage;
      });
      throw error;
    }
  };
  let isClean = false;
  try {
    await refuseOpenTransaction(query);
    const result = await use({ query, transaction });
    isClean = true;
    return result;
  } finally {
    // After a failure, such as `query_timeout`, a statement may still be running, or a transaction may be open.
    isClean ||= await isOutside(query).catch(() => false);
    IN_USE.delete(client);
    watched.unwatch();
    release(!isClean);
  }
}

async function refuseOpenTransaction(query: Query): Promise<void> {
  if (!(await isOutside(query))) throw insideTransaction();
}

async function isOutside(query: Query): Promise<boolean> {
  try {
    return (await query(IS_OUTSIDE))[0]?.is_outside === true;
  } catch (error) {
    if (serverErrors(error).some(({ code }) => code === "25P02")) return false; // a transaction that has failed
    throw error;
  }
}

function insideTransaction(): FencepostError {
  return failure(
    "invalid",
    "a transaction is already open on this connection, and fenced would commit it, so the work has not run; pass the " +
      "pool or db itself, and move the statements of that transaction into the work",
  );
}

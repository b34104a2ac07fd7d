// Gets the one connection on which a fenced transaction runs, and lends it to the work in the form of the user's library.
//
// With Drizzle too, we take the connection from the pool and send BEGIN and COMMIT ourselves. Its own `transaction`
// leaks the connection if BEGIN fails, takes a COMMIT that has rolled back for a success, and lets a broken connection
// end the process. Kysely shows nobody its pool, so there we use its transactions.

import type { EventEmitter } from "node:events";
import {
  type DrizzleSession,
  drizzleSessionOf,
  isKysely,
  isKyselyBuilder,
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
import { IS_OUTSIDE } from "./sql.js";

/** Runs some work with the user's form of the transaction. */
export type Lend = <T>(work: (transaction: unknown) => Promise<T>) => Promise<T>;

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
      const result = await body(query, (work) => lend(client, session, work));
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

/**
 * The work can use the connection only until it returns. A statement that it has not awaited could otherwise turn our
 * COMMIT into a rollback, or run with the fence of the connection's next user.
 */
async function lend<T>(
  client: PgConnection,
  session: DrizzleSession | undefined,
  work: (transaction: unknown) => Promise<T>,
): Promise<T> {
  let isWorking = false;
  const query = (...args: unknown[]) => {
    if (isWorking) return Reflect.apply(client.query, client, args);
    const isDrizzlesOwn = session && /^(begin|commit|rollback)$/.test(Object(args[0]).text);
    if (isDrizzlesOwn) return Promise.resolve({ rows: [] });
    throw workHasEnded();
  };
  const refuse = () => {
    throw failure("invalid", "fenced still needs this connection, and gives it back by itself; remove the call");
  };
  const replaced: Record<PropertyKey, unknown> = Object.assign(Object.create(null), {
    query,
    release: refuse,
    end: refuse,
  });
  const lent = new Proxy(client, { get: (target, name) => replaced[name] ?? Reflect.get(target, name) });

  const run = async (transaction: unknown) => {
    isWorking = true;
    try {
      return await work(transaction);
    } finally {
      isWorking = false;
    }
  };
  if (!session) return run(lent);
  const ownSession: DrizzleSession = Object.create(session, { client: { value: lent } });
  return ownSession.transaction(run);
}

/** Like `lend`. A plugin could not do this, since compiled queries and `withoutPlugins()` go around it. */
async function lendKysely<T>(tx: Kysely, work: (transaction: unknown) => Promise<T>): Promise<T> {
  let isWorking = true;
  const executor = tx.getExecutor();
  const guarded = executor.withConnectionProvider({
    provideConnection: (use) => (isWorking ? executor.provideConnection(use) : Promise.reject(workHasEnded())),
  });
  // A transaction takes no other executor, except from its own when it makes a copy. Nobody else has `tx`.
  executor.withPlugin = () => guarded;
  const lent = tx.withPlugin({});
  try {
    const result = await work(lent);
    if (!isKyselyBuilder(result)) return result;
    throw failure(
      "invalid",
      "the work has returned a query instead of running it, so nothing was committed; add .execute()",
    );
  } finally {
    isWorking = false;
  }
}

function workHasEnded(): FencepostError {
  return failure("invalid", "the fenced work has ended, so this statement was not sent; await it inside the work");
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

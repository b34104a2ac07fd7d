// The adapter for `pg`, and the parts of it that the libraries on top of `pg` share.

import type { EventEmitter } from "node:events";
import { failure, LeaseLostError } from "../../errors.js";
import { Turns } from "../../runtime/turns.js";
import { findServerError } from "../server-errors.js";
import { IS_OUTSIDE } from "../sql.js";
import {
  type Adapter,
  type Admit,
  firstRow,
  hasMethods,
  insideTransaction,
  type Library,
  type LockTarget,
  outsideTransaction,
  type RunTransaction,
  type SendStatement,
  withMembers,
} from "./adapter.js";
import { noteCursor, workHasEnded } from "./loan.js";
import type { PgClient, PgConnection } from "./pg-client.js";

interface PgPool {
  readonly waitingCount: number;
  query: unknown;
  connect(then: (error: unknown, client: PgClient, release: (discard: boolean) => void) => void): void;
}

/** A query that talks to the server by itself, such as one of `pg-cursor` or `pg-query-stream`. */
interface Cursor {
  /** `pg` calls it at the query's turn, and fails the query with any error that it returns. */
  submit(): Error | undefined;
  close?(then: () => void): void;
  destroy?(): void;
  /** A stream reads from this one. */
  readonly cursor?: Cursor;
}

/** The single connections on which a call is running. */
const IN_USE = new WeakSet<object>();
/** The clients that some work has got. Their transaction is open. */
const LENT = new WeakSet<object>();
/** The status of each connection's last reply, and an object that is replaced when its transaction ends. */
const WATCHED = new WeakMap<EventEmitter, { status?: string; transaction: object }>();
/** Overlapping transaction locks wait here, because `pg` has deprecated its own queue. */
const SENDERS = new Turns<object>();

export const pg: Library = {
  name: "pg",

  adapterOf(db) {
    if (!isClient(db) && !isPool(db)) return undefined;
    // Refuse before the wait for the locks, which that transaction may hold.
    if (isClient(db) && (IN_USE.has(db) || LENT.has(db) || statusOf(db) === "T")) throw insideTransaction();
    const adapter: Adapter = {
      runTransaction(body, admit) {
        return runScript((tx, send, client) => send("BEGIN").then(() => body(tx, send, client)), admit);
      },
      isSingleConnection: !isPool(db),
      isExhausted: () => isPool(db) && db.waitingCount > 0,
    };
    const runScript: RunTransaction = (body, admit) =>
      withClient(db, (client, send) => {
        adapter.timeoutMs = timeoutOf(client);
        return body(lendPg(client, admit), send, client);
      });
    adapter.runScript = runScript;
    return adapter;
  },

  lockTargetOf(tx) {
    if (isPool(tx)) throw outsideTransaction();
    return isClient(tx) ? { ...pgLockTarget(tx), lend: (admit, use) => use(lendPg(tx, admit)) } : undefined;
  },
};

/** `hasEnded` tells that the library has given the connection to somebody else. */
export function pgLockTarget(client: PgClient, hasEnded = () => false): LockTarget {
  const send: SendStatement = (text) =>
    SENDERS.take(client, async (earlier) => {
      await earlier;
      if (hasEnded()) throw outsideTransaction();
      return await sendTo(client, text);
    });
  const { connection } = client;
  const identify = connection && (() => watch(connection).transaction);
  return { send, client, isOpen: statusOf(client) === "T", takesScripts: true, timeoutMs: timeoutOf(client), identify };
}

function watch(connection: EventEmitter): { status?: string; transaction: object } {
  const known = WATCHED.get(connection);
  if (known) return known;

  const state = { transaction: {} };
  WATCHED.set(connection, state);
  connection.prependListener("readyForQuery", ({ status }) => {
    Object.assign(state, { status }, status === "I" && { transaction: {} });
  });
  return state;
}

/** Returns the client for the work, which shows each statement to `admit`. */
export function lendPg(client: PgClient, admit: Admit, isLent = () => true): PgClient {
  const query = (...args: unknown[]) => {
    try {
      if (isLent()) admit(Object(args[0]).text ?? args[0]);
    } catch (refusal) {
      // Our caller may be another callback of pg, where an exception would end the process.
      const callback = args.find((each) => typeof each === "function");
      if (callback) return queueMicrotask(() => callback(refusal));
      // A loss is no mistake of the caller, so the statement fails as it would on a closed connection.
      if (refusal instanceof LeaseLostError && !Object(args[0]).submit) return Promise.reject(refusal);
      throw refusal;
    }
    // A cursor that stayed open would hold up our next statement for ever, and so keep the lock.
    const cursor = args[0] as Cursor | undefined;
    if (cursor?.submit) noteCursor(admit, { onEnd: () => close(cursor), onRevoke: () => skipClosing(cursor) });
    return Reflect.apply(client.query, client, args);
  };
  const lent = withMembers(client, { query, release: refuseRelease, end: refuseRelease });
  LENT.add(lent);
  return lent;
}

export function refuseRelease(): never {
  throw failure(
    "invalid",
    "whoever began the transaction needs this connection, and gives it back by itself; remove the call",
  );
}

export function isClient(db: unknown): db is PgClient {
  return hasMethods<PgClient>(db, "query", "escapeLiteral");
}

export function timeoutOf(client: PgClient): number {
  return Number(client.connectionParameters?.query_timeout) || Infinity;
}

export async function refuseOpenTransaction(send: SendStatement): Promise<void> {
  const rows = await send(IS_OUTSIDE).catch((error) => {
    throw findServerError(error, "25P02") ? insideTransaction() : error;
  });
  if (firstRow(rows)[0] === true) return;
  // That statement never says so to a driver that sends no simple queries, as some dialects of Kysely have.
  await send("SELECT pg_catalog.set_config('fencepost.probe', 'open', true)");
  const [probe] = firstRow(await send("SELECT pg_catalog.current_setting('fencepost.probe', true)"));
  if (probe === "open") throw insideTransaction();
}

/** Runs `use`, which begins a transaction, on a connection that has none. Commits if it returns. */
async function withClient(
  db: PgClient | PgPool,
  use: (client: PgClient, send: SendStatement) => Promise<void>,
): Promise<void> {
  if (IN_USE.has(db)) throw insideTransaction();
  // The first error names the reason, while later ones say only that the client is not queryable.
  let breakage: unknown;
  const note = (error: unknown) => {
    breakage ??= error;
  };
  // An error event without a listener ends the process. The pool listens only to its idle connections, and the next
  // event can come before a promise has settled.
  const [client, release] = isPool(db)
    ? await new Promise<[PgClient, (discard: boolean) => void]>((resolve, reject) => {
        db.connect((error, client, release) => (error ? reject(error) : resolve([client.on("error", note), release])));
      })
    : [db.on("error", note)];
  const send: SendStatement = (text) => (breakage ? Promise.reject(breakage) : sendTo(client, text));

  IN_USE.add(client);
  let isClean = false;
  try {
    if (statusOf(client) !== "I") await refuseOpenTransaction(send);
    try {
      await use(client, send);
      if (breakage) throw breakage;
      await commitOn(client);
      isClean = true;
    } catch (error) {
      // After `query_timeout`, a statement may still be running.
      isClean = await send("ROLLBACK").then(
        () => true,
        () => false,
      );
      throw error;
    }
  } finally {
    IN_USE.delete(client);
    client.off("error", note);
    release?.(!isClean);
  }
}

/** The server answers the COMMIT of a failed transaction with a rollback, and reports no error. */
export async function commitOn(client: PgConnection): Promise<unknown> {
  const result = await client.query("COMMIT");
  if (Object(result).command !== "ROLLBACK") return result;
  throw failure("aborted", "a statement on this client has failed after the work, so nothing was committed");
}

export async function sendTo(client: PgConnection, text: string): Promise<unknown[]> {
  return [await client.query(text)].flat().flatMap((result) => result.rows);
}

/** The status is that of the last reply, so it says nothing while statements are under way. */
function statusOf(client: PgClient): string | null | undefined {
  return client.readyForQuery && !client.pipeline ? lastStatusOf(client) : undefined;
}

/** Older releases of `pg` don't keep the status, so there we know it only for the replies since the first call. */
export function lastStatusOf(client: PgClient): string | null | undefined {
  return client.getTransactionStatus?.() ?? (client.connection && watch(client.connection).status);
}

function isPool(db: unknown): db is PgPool {
  return hasMethods<PgPool>(db, "query", "connect") && "totalCount" in db;
}

function close(cursor: Cursor): void {
  if (!cursor.destroy && !cursor.close) return; // it ends by itself
  cursor.submit = workHasEnded; // it may still be waiting for its turn
  if (cursor.destroy) cursor.destroy();
  else cursor.close?.(() => {});
}

/** `close` waits for the server's reply, and so would keep the work from ending once we have closed the connection. */
function skipClosing(opened: Cursor): void {
  const cursor = opened.cursor ?? opened;
  if (cursor.close) cursor.close = (then?: () => void) => Promise.resolve().then(then);
}

// What `fenced` and the calls in a transaction need from a database library. The folder `adapters` has this for eight
// libraries, which it recognizes by their members, since this package imports none of them.

import { type FencepostError, failure } from "../../errors.js";
import type { PgClient } from "./pg-client.js";

/** Sends one statement without parameters in a transaction, and returns its rows, as objects or as arrays. */
export type SendStatement = (text: string) => Promise<readonly unknown[]>;

/** Lets `fenced` run on a library that it doesn't know. `Tx` is that library's transaction, which the work gets. */
export interface DatabaseAdapter<Tx> {
  /**
   * Begins a new PostgreSQL transaction, and calls `body` with it and with a function that sends statements in it. It
   * commits if `body` returns, and otherwise rolls back. If the commit fails, it throws the driver's error. An error
   * of the server, or its `cause`, must have PostgreSQL's `severity`, and the SQLSTATE in `code`.
   *
   * Call `admit` with the text of each statement that comes through `tx`, but not through `send`. It throws if the work
   * has ended or tries to end the transaction, and the statement must not be sent then.
   */
  runTransaction(body: (tx: Tx, send: SendStatement) => Promise<void>, admit: (text: string) => void): Promise<unknown>;
}

export type Admit = (text: string) => void;
/** As in `DatabaseAdapter`, but `body` also gets the connection, if the library shows one of `pg`. */
export type RunTransaction = (
  body: (tx: unknown, send: SendStatement, client?: PgClient) => Promise<void>,
  admit: Admit,
) => Promise<unknown>;

/** An adapter of this package, which knows more about its library. */
export interface Adapter {
  library?: Library;
  runTransaction: RunTransaction;
  /** Like `runTransaction`, for a library that can send statements before `body` gets to set the isolation level. */
  runReadCommitted?: RunTransaction;
  /** Like `runTransaction`, but `body` sends the BEGIN, in a script. `send` returns the rows of all its statements. */
  runScript?: RunTransaction | undefined;
  /** The driver's own limit for a statement, unless the library hides it. */
  timeoutMs?: number | undefined;
  /** The zone in which the library writes a `Date`. Without one, it uses local time, as `pg` does. */
  timeZone?: string | undefined;
  /** Whether callers are queueing for the pool's connections. */
  isExhausted?: (() => boolean) | undefined;
  /** Whether the user has passed a `Client` of `pg` instead of a pool. */
  isSingleConnection?: boolean;
  /** Whether we may terminate a session on the server. `pg` would emit an error event, which can end the process. */
  survivesTermination?: boolean;
}

/** The user's own transaction, as `transactionLock` and `transactionOnce` need it. */
export interface LockTarget {
  library?: Library;
  send: SendStatement;
  /** The connection, if the library shows one of `pg`. */
  client?: PgClient;
  /** Whether the library knows that a transaction is open. Otherwise the server has to tell. */
  isOpen: boolean;
  takesScripts?: boolean;
  timeoutMs?: number | undefined;
  /** Returns an object that stands for the connection's present transaction, if the driver tells when one ends. */
  identify?: (() => object) | undefined;
  /** Set if a cache answers all reads. It tells the user how to turn that off. */
  cacheFix?: string | undefined;
  /**
   * Runs the work of `transactionOnce` so that the library forgets it if it fails, for example its hooks. `body` gets
   * the transaction for that work.
   */
  nest?: (<T>(body: (tx: unknown) => Promise<T>) => Promise<T>) | undefined;
  /** Calls `rollBack`, which undoes work that has failed with `error`, and tells the library's listeners of that. */
  announceRollback?: (<T>(error: unknown, rollBack: () => Promise<T>) => Promise<T>) | undefined;
  /** Calls `use` with a view of the transaction, which shows each statement to `admit` before it is sent. */
  lend?: (<T>(admit: Admit, use: (tx: unknown) => Promise<T>) => Promise<T>) | undefined;
}

/** `adapterOf` and `lockTargetOf` return `undefined` for the objects of other libraries. */
export interface Library {
  readonly name: string;
  /** Sends a statement as the user's work would. Only a library whose guard rests on private members needs it. */
  query?(tx: never, text: string): PromiseLike<unknown>;
  adapterOf(db: unknown): Adapter | undefined;
  lockTargetOf(tx: unknown): LockTarget | Promise<LockTarget> | undefined;
}

/** Returns the values of the first row. Libraries can rename columns, but keep their order. */
export function firstRow(rows: readonly unknown[]): unknown[] {
  return Object.values(rows[0] ?? {});
}

export function hasMethods<Shape>(value: unknown, ...names: (keyof Shape & string)[]): value is Shape {
  return names.every((name) => typeof Object(value)[name] === "function");
}

/** Returns a view of `target` in which some members are replaced. */
export function withMembers<Target extends object>(target: Target, members: object): Target {
  return new Proxy(target, { get: (_, name) => Reflect.get(Object.hasOwn(members, name) ? members : target, name) });
}

export function insideTransaction(): FencepostError {
  return failure(
    "invalid",
    "a transaction is already open on this connection, and fenced would commit it, so the work has not run; pass the " +
      "pool or db itself, and move the statements of that transaction into the work",
  );
}

export function outsideTransaction(): FencepostError {
  return failure(
    "invalid",
    "no transaction is open, so the call would protect nothing; pass the tx of db.transaction(), or a client from " +
      "pool.connect() after BEGIN, and not the pool or db itself",
  );
}

export function unsupportedVersion(version: string, instead: string): FencepostError {
  return failure(
    "invalid",
    `${version} is not supported, so the call has done nothing; use ${instead}, or write this transaction with pg; see ` +
      "docs/languages/node-databases.md#supported-versions",
  );
}

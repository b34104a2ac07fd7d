// Keeps the statements of a transaction of postgres.js 3 inside that transaction, as version 4 does by itself.
//
// When a connection closes, version 3 reopens the same object for the pool's next user, and the old transaction's `sql`
// goes on sending through it. Its statements then commit by themselves, or run in somebody else's transaction. That
// includes the ROLLBACK or COMMIT that the library sends when the callback ends. See porsager/postgres#1215.
//
// # Design
// Every statement passes the connection's `execute`, so we wrap that, and refuse those that would leave or enter a
// transaction that we guard. A check in our view of `sql` alone would miss the library's own statements. Waiting for `begin`
// to reject would work only for `fenced`, since the other calls never see that promise.

import { failure } from "../../errors.js";

/** A statement. All that come from one `sql` have the same `handler`, which passes them to the connection. */
export interface Query extends Promise<unknown> {
  readonly strings: string[];
  readonly options: { prepare?: boolean };
  /** It is set once the statement is sent. */
  readonly state: unknown;
  handler(query: Query): void;
  reject(error: unknown): void;
}

/** Stands for one transaction, or for one `sql.reserve()` if it has `release`. */
interface Reservation {
  readonly release?: boolean;
}

interface Connection {
  readonly reserved?: Reservation | null;
  onclose?: ((error: unknown) => void) | null | undefined;
  /** Returns whether the connection takes further statements. */
  execute(query: Query): unknown;
}

/** Creates an empty statement. The library calls `onexecute` when it sends that, and takes the result for `execute`'s. */
type Probe = (options: { onexecute(connection: Connection): boolean }) => Query;

/** The library's own last statement in a transaction. */
const ENDING = /^(commit|rollback|prepare transaction ')$/;

const WRAPPED = new WeakSet<Connection>();
/** The reservation in which each `handler` has sent its first statement. */
const RESERVATIONS = new WeakMap<object, Reservation>();
const GUARDS = new WeakMap<Reservation, Guard>();
/** The guard that has last called `holdUntilRelease` for each connection. */
const HOLDERS = new WeakMap<Connection, Guard>();

/**
 * Only a statement gets to see its connection, so this sends two empty ones. The first makes the connection look full, and
 * the second therefore waits in its transaction's queue. The connection reads only the queue of its present transaction, so
 * the second is sent only if its transaction has not ended before this call.
 */
export async function guardTransaction(probe: Probe): Promise<Guard> {
  let guard: Guard | undefined;
  const onexecute = (connection: Connection) => {
    guard = guardOf(connection);
    guard.adopt(first);
    return false;
  };
  const [first, second] = [probe({ onexecute }), probe({ onexecute })];
  await Promise.all([first.then(), void second.catch(() => {})]);
  if (second.state) {
    if (guard) return guard;
    const problem = "postgres.js 3 hides its connection with this max_pipeline, so the call has done nothing";
    throw failure("invalid", `${problem}; set max_pipeline to 1 or more, or use postgres.js 4`);
  }

  const ended = new Guard({ execute() {} }); // this connection is reserved for nothing, so the guard refuses everything
  ended.adopt(first);
  return ended;
}

/** Knows when one transaction has ended, and then fails its statements. */
export class Guard {
  readonly #connection: Connection;
  readonly #reservation: Reservation;
  /** The library would never settle those that are still waiting for their turn when the transaction ends. */
  readonly #unsettled = new Set<Query>();
  readonly #ended = Promise.withResolvers<void>();
  #refusal: (() => unknown) | undefined;
  #rollBack: (() => void) | undefined;

  constructor(connection: Connection) {
    this.#connection = connection;
    this.#reservation = connection.reserved ?? {};
    GUARDS.set(this.#reservation, this);

    const rejectBegin = this.#reservation.release ? undefined : connection.onclose;
    connection.onclose = (error) => {
      rejectBegin?.(error);
      this.#end(() => error);
      for (const query of this.#unsettled) query.reject(error);
    };
  }

  /** Counts all statements that have this one's `handler` as part of the transaction. */
  adopt(query: Query): void {
    RESERVATIONS.set(query.handler, this.#reservation);
  }

  /** Throws if the transaction has ended. Call it before the statement's `handler`. */
  admit(query: Query): void {
    if (this.hasEnded) throw this.refusal();
    this.adopt(query);
    const forget = () => this.#unsettled.delete(query);
    this.#unsettled.add(query);
    query.then(forget, forget);
  }

  /** Returns the outcome of a savepoint, even if the library has lost one of its own statements for that. */
  settle(savepoint: Promise<unknown>, body: () => unknown): Promise<unknown> {
    const lost = this.#ended.promise.then(body).then(() => Promise.reject(this.refusal()));
    return Promise.race([savepoint, lost]);
  }

  /** A statement behind the last one would commit by itself. */
  noteSent(query: Query): void {
    if (!this.#reservation.release && ENDING.test(query.strings[0] ?? "")) {
      // If a pooler's session lacks the prepared COMMIT, the library repeats it, and takes the rollback for a success.
      query.options.prepare = false;
      this.#unsettled.delete(query);
      this.#end(transactionHasEnded);
    }
  }

  /**
   * An earlier user of the connection can release it late, in the middle of this reservation. The pool's next user would
   * then commit half of our work, so the guard first sends the statement that `createRollback` returns.
   */
  holdUntilRelease(createRollback: () => Query): void {
    if (this.hasEnded) return;
    HOLDERS.set(this.#connection, this);
    this.#rollBack = () => {
      const rollback = createRollback();
      rollback.catch(() => {});
      this.#connection.execute(rollback);
    };
  }

  /** Calls `giveBack` unless the pool already has the connection. */
  release(giveBack: () => void): void {
    if (this.hasEnded) return;
    this.#end(transactionHasEnded);
    giveBack();
  }

  get hasEnded(): boolean {
    this.noteLoss();
    return this.#refusal !== undefined;
  }

  /** Ends the transaction if the connection is no longer reserved for it. */
  noteLoss(): void {
    if (this.#refusal || this.#connection.reserved === this.#reservation) return;
    this.#end(transactionHasEnded);
    this.#rollBack?.();
  }

  refusal(): unknown {
    return this.#refusal?.();
  }

  #end(refusal: () => unknown): void {
    this.#refusal ??= refusal;
    this.#ended.resolve();
    for (const query of this.#unsettled) if (!query.state) query.reject(this.refusal());
  }
}

function guardOf(connection: Connection): Guard {
  if (!WRAPPED.has(connection)) wrapExecute(connection);
  return GUARDS.get(connection.reserved ?? {}) ?? new Guard(connection);
}

function wrapExecute(connection: Connection): void {
  const { execute } = connection;
  WRAPPED.add(connection);
  connection.execute = (query) => {
    HOLDERS.get(connection)?.noteLoss();
    const present = connection.reserved;
    if (present && !RESERVATIONS.has(query.handler)) RESERVATIONS.set(query.handler, present);
    const own = RESERVATIONS.get(query.handler);
    const guard = own && GUARDS.get(own);

    const isIntruder = present && own !== present && GUARDS.has(present);
    if (guard?.hasEnded || isIntruder) {
      query.reject(guard?.refusal() ?? transactionHasEnded());
      return true;
    }
    guard?.noteSent(query);
    return execute(query);
  };
}

function transactionHasEnded(): unknown {
  const advice = "if its connection has closed, repeat the transaction, and otherwise await each call inside it";
  return failure("invalid", `the transaction has ended, so this statement was not sent; ${advice}`);
}

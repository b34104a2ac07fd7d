// A transaction that commits only if no newer holder has reached its rows. The steps and their SQL are those of the
// other languages, and tests/database-cases holds all of them to the same outcomes.
//
// The rows advance in a transaction of their own. Otherwise a holder that is paused after its read would keep them
// locked, and the next holder could not work.

import { type Connection, checkoutOf } from "./checkout.js";
import { type PgConnection, type Query, serverErrors } from "./drivers.js";
import {
  BusyError,
  CommitUnknownError,
  FencepostError,
  failure,
  hasCode,
  LeaseLostError,
  messageOf,
  StaleError,
  warn,
} from "./errors.js";
import { declaration, type FencedRow, NamedRow } from "./fenced-row.js";
import type { NestingCheck } from "./nesting.js";
import { optionsOf, type SeveralOptions, settingsOf } from "./options.js";
import { withConnection } from "./pool-wait.js";
import type { Several, SeveralLeases } from "./several.js";
import { ALLOW_COMMIT, DECLARE, FORBID_COMMIT } from "./sql.js";
import { Stopwatch } from "./stopwatch.js";
import { withoutGenerator, workOf } from "./work.js";

/** What `fenced` runs on: a `Pool` or a `Client` of `pg`, or a database of Drizzle or Kysely on `pg`. */
export type Database =
  | { readonly totalCount: number }
  | PgConnection
  | { readonly _: { readonly session: object }; readonly rollback?: never }
  | { readonly isTransaction: boolean };

/** What the work of `fenced` gets: a client of `pg`, or a transaction of Drizzle or Kysely, with your schema's types. */
export type TransactionOf<Db> = Db extends { transaction(): { execute(work: (tx: infer Tx) => never): unknown } }
  ? Tx
  : Db extends { transaction(work: (tx: infer Tx) => never): unknown }
    ? Tx
    : Db extends { totalCount: number; connect(then: (error: unknown, client: infer Tx, done: unknown) => void): void }
      ? NonNullable<Tx>
      : Db;

/** The function that you pass to `fenced`. Send all its statements through `tx`, and leave the commit to `fenced`. */
export type FencedWork<Db, T> = (tx: TransactionOf<Db>, held: Several) => T | PromiseLike<T>;

/** How often the advance is repeated after a deadlock or a serialization failure. */
const CONFLICT_RETRIES = 4;
/** The advance waits this long for a locked row whatever `waitMs` is, since the last holder may just be committing. */
const FIRST_WAIT_MS = 1000;
/** The limit of `lock_timeout`. */
const LONGEST_WAIT_MS = 2 ** 31 - 1;
/** The classes of errors with which a server or a pooler can end a session after the commit has taken effect. */
const ENDS_SESSION = /^(08|53|57P|58|XX)/;

/** One call of `fenced`. */
export class FencedCall {
  /** Each lock once. New rows belong to the first. */
  readonly locks: string[];
  readonly options: SeveralOptions;
  readonly #rows: NamedRow[];
  readonly #work: FencedWork<unknown, unknown>;
  readonly #began = new Stopwatch();

  /** Without `second`, `first` is the work. */
  constructor(rows: FencedRow | readonly FencedRow[], first: SeveralOptions, second?: FencedWork<unknown, unknown>) {
    this.#work = workOf(first, second);
    this.options = settingsOf("fenced", optionsOf(second ? first : undefined), [
      "waitMs",
      "signal",
      "ttlMs",
      "maxHoldMs",
    ]);
    this.#rows = [rows].flat().map((row) => new NamedRow(row));
    if (this.#rows.length === 0) throw failure("invalid", "fenced got no rows; name each row that a lock protects");
    this.locks = [...new Set(this.#rows.map((row) => row.lock))];
    this.#rows.sort((one, other) => Buffer.compare(Buffer.from(one.order), Buffer.from(other.order)));
  }

  async run(db: object, take: () => Promise<SeveralLeases>, nesting: NestingCheck): Promise<unknown> {
    const checkout = await checkoutOf(db);
    const held = await take().catch(rethrowAs("lost"));
    held.beginWork();
    let result: unknown;
    try {
      const wait = { db, checkout, leftMs: this.#leftMs, signals: [this.options.signal, held.signal] };
      result = await withConnection(wait, async (connection) => {
        await this.#advance(connection.query, held).catch((error) => refuseForeignFence(error, held));
        const work = withoutGenerator((transaction) => {
          this.options.signal?.throwIfAborted();
          return this.#work(transaction, held);
        });
        return this.#commit(connection, held, nesting.holding(this.locks, work));
      });
    } catch (error) {
      throw explain(error, await release(held));
    }
    // The database has checked the rows, so a loss since then has done no harm.
    await release(held);
    return result;
  }

  get #leftMs(): number {
    return Math.ceil((this.options.waitMs ?? Infinity) - this.#began.elapsedMs);
  }

  async #advance(query: Query, held: SeveralLeases): Promise<void> {
    const { signal } = this.options;
    let waitMs = FIRST_WAIT_MS;
    let waitedMs = 0; // ends the wait even in a test that has stopped the clocks
    for (let conflicts = 0; ;) {
      signal?.throwIfAborted();
      held.check();
      let current = this.#rows[0] as NamedRow;
      try {
        await query("BEGIN ISOLATION LEVEL READ COMMITTED");
        for (current of this.#rows) await current.advance(query, held, waitMs === Infinity ? undefined : `${waitMs}ms`);
        await query("COMMIT");
        return;
      } catch (error) {
        await query("ROLLBACK").catch(() => Promise.reject(error));
        const code = serverErrors(error)[0]?.code;
        // The last writes of an older holder must not make the present one fail.
        if ((code === "40001" || code === "40P01") && conflicts++ < CONFLICT_RETRIES) continue;
        if (code !== "55P03" || waitMs === Infinity) throw error;

        signal?.throwIfAborted();
        const isFirstWait = waitedMs === 0;
        waitedMs += waitMs;
        const leftMs = Math.min(this.#leftMs, Math.ceil((this.options.waitMs ?? Infinity) - waitedMs));
        const problem =
          `another transaction, probably that of a paused holder, has locked a row of ${current.table} under ` +
          `${current.lock}; set idle_in_transaction_session_timeout, so that the server ends such transactions`;
        if (leftMs <= 0) throw new BusyError("busy", problem, { lock: current.lock, cause: error });
        if (isFirstWait) warn(`fenced is waiting, because ${problem}`);
        // A signal cannot cancel a statement, so the wait then takes several.
        if (signal) waitMs = Math.min(leftMs, FIRST_WAIT_MS);
        else waitMs = leftMs > LONGEST_WAIT_MS ? Infinity : leftMs;
      }
    }
  }

  async #commit<T>(
    connection: Connection,
    held: SeveralLeases,
    work: (transaction: unknown) => Promise<T>,
  ): Promise<T> {
    const fences = [declaration("write", this.locks, held)];
    let failed: { error: unknown } | undefined;
    let isCommitting = false;
    try {
      return await connection.transaction(async (query, lend) => {
        try {
          await query(DECLARE, fences);
          await query(FORBID_COMMIT);
          held.check();
          const result = await lend(work);

          await query(ALLOW_COMMIT).catch((error) => Promise.reject(explainEnd(error)));
          await query(DECLARE, fences); // the work may have bypassed the fence
          const proofs = [];
          for (const row of this.#rows) proofs.push(await row.provesLease(query, held, this.locks[0] as string));
          // While the store still has the leases, no newer holder has existed.
          if (proofs.includes(false)) await held.confirm().catch(rethrowAs("stale"));
          held.check();
          isCommitting = true;
          return result;
        } catch (error) {
          failed = { error };
          throw error;
        }
      });
    } catch (error) {
      if (failed) throw failed.error;
      const code = serverErrors(error)[0]?.code;
      const isRefusal = code !== undefined && !ENDS_SESSION.test(code);
      if (!isCommitting || isRefusal) throw error;
      throw new CommitUnknownError(
        "commit-unknown",
        `the connection failed during the commit (${messageOf(error)}), so the work under ${this.locks[0]} may or may ` +
          "not be committed; look at your data before you repeat it",
        { cause: error },
      );
    }
  }
}

/** Rethrows the error of the advance. But if the store still has the leases, a higher fence is no newer holder's. */
async function refuseForeignFence(error: unknown, held: SeveralLeases): Promise<never> {
  const rejection = error instanceof StaleError ? error : serverErrors(error).find(({ code }) => code === "FP002");
  if (!rejection) throw error;
  await held.confirm().catch(() => Promise.reject(error));
  throw failure(
    "foreign-fence",
    `${rejection.message}; the lease is still valid, so that fence comes from another store, such as an earlier ` +
      "memory: store, or from before a restore, and a retry will not help; make all writers use one store, and reset " +
      "the fence as docs/reference/strict-tables.md#reset-a-fence says",
    error,
  );
}

/** Releases the locks, and returns the loss if there was one. */
async function release(held: Several): Promise<unknown> {
  const known = held.signal.reason; // `release` does not repeat a loss that `check` has reported
  return held.release().then(
    () => known,
    (loss) => known ?? loss,
  );
}

/** Explains why the transaction cannot commit, although the work has returned. */
function explainEnd(error: unknown): unknown {
  const code = serverErrors(error)[0]?.code;
  if (code === "25P02") {
    const advice = "let the error pass, or put a savepoint around the statement";
    return failure("aborted", `the work caught a database error, which has rolled it all back; ${advice}`, error);
  }
  if (code === "34000") {
    const state = "so its earlier statements were rolled back, and any later ones ran outside it";
    return failure("aborted", `the work has ended its transaction, ${state}; leave that to fenced`, error);
  }
  return error;
}

/** Returns the error for the caller. A late holder can fail in many ways, such as by a constraint or a missing row. */
function explain(error: unknown, loss: unknown): unknown {
  if (error instanceof CommitUnknownError || error instanceof StaleError || hasCode(error, "foreign-fence"))
    return error;
  const find = (code: string) => serverErrors(error).find((each) => each.code === code);
  const rejection = find("FP002");
  if (rejection) return stale("stale", rejection, error);
  if (loss instanceof LeaseLostError) return stale("lost", loss, error);
  if (error instanceof FencepostError) return error;

  const otherLock = find("FP011");
  if (otherLock) {
    const advice = "name each row that the work changes, with its own lock";
    return failure("wrong-lock", `${otherLock.message}, so nothing was committed; ${advice}`, error);
  }
  if (find("FP010")) {
    const advice = "send all statements of the work through its first argument, and not through the pool or db";
    return failure(
      "invalid",
      `a table has rejected a write from outside the fenced transaction, which was rolled back; ${advice}`,
      error,
    );
  }
  if (find("42704")?.message.includes("leave the commit")) {
    return failure("aborted", "the work sent COMMIT, which has rolled it back; leave the commit to fenced", error);
  }
  return error;
}

function rethrowAs(code: "stale" | "lost"): (error: unknown) => never {
  return (error) => {
    throw error instanceof LeaseLostError ? stale(code, error) : error;
  };
}

function stale(code: "stale" | "lost", reason: unknown, cause = reason): StaleError {
  const what = messageOf(reason).replace(/; stop the work.*/, "");
  return new StaleError(code, `${what}; nothing was committed, so you can repeat the call`, { cause });
}

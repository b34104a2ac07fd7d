// Work that runs once, inside the user's own PostgreSQL transaction. All languages send the statements of
// crates/patterns/src/requests, so they share their keys.

import { randomBytes } from "node:crypto";
import { firstRow, type LockTarget, outsideTransaction } from "./adapter.js";
import { BusyError, type FencepostError, failure, messageOf, warn } from "./errors.js";
import { fingerprintOf } from "./fingerprint.js";
import { throwWithHttpStatus, throwWithoutHttpStatus } from "./http-status.js";
import { type Jsonified, parseExactly, resultToJson } from "./json.js";
import { lockTargetOf, type OpenTransaction } from "./libraries.js";
import { Loan } from "./loan.js";
import { missingTable, type OnceTableOptions, quotedTable } from "./once-table.js";
import { settingsOf, toSpan } from "./options.js";
import { NOT_KEPT } from "./result.js";
import { type Enclose, inTurn } from "./savepoint-turns.js";
import { findServerError } from "./server-errors.js";
import { ONCE_BEGIN, ONCE_CLEAN, ONCE_KEEP } from "./sql.js";
import { Stopwatch } from "./stopwatch.js";
import { checked, waitForKeys } from "./transaction-lock.js";
import { finished, refuseFunction } from "./unfinished.js";
import { type Work, workOf } from "./work.js";

/** The options of `transactionOnce`. */
export interface TransactionOnceOptions extends OnceTableOptions {
  /**
   * The contents of the request, as a string, bytes or any JSON value. If the key comes back with another payload, the
   * call fails with the code `other-payload` instead of returning another request's result. A string or bytes
   * can have any size. Another value can take up to 16 MiB as JSON, where each byte of a `Buffer` takes up to four.
   */
  payload?: unknown;
  /** How long to wait while another transaction does the work. With 0, the call doesn't wait, and by default it has no limit. */
  waitMs?: number | undefined;
  /** How long to keep the result. After that, the same key runs the work again. The default is 24 hours. */
  keepForMs?: number | undefined;
  /** Cancels the wait within about two seconds, so that the call rejects with the signal's reason. */
  signal?: AbortSignal | undefined;
}

const DAY_MS = 86_400_000;
const KEEP_FOR_MS = { min: 10, max: 365 * DAY_MS };
const MAX_RESULT_BYTES = 256 * 1024;
/** How long a rollback is repeated while a statement of the failed work keeps the connection busy. */
const ROLLBACK_MS = 60_000;

/** The same call with default options. */
export function transactionOnce<Tx extends OpenTransaction, T>(
  transaction: Tx,
  key: string,
  work: Work<Tx, T>,
): Promise<Jsonified<T>>;
/**
 * Runs `work` inside your PostgreSQL transaction for the first caller with this `key`, and gives its result to all later
 * callers. The key and the result commit or roll back with the work's writes, so no crash, pause or lost reply can
 * repeat those. It needs no store, but a table, which {@link createOnceTable} creates.
 *
 * Send the work's statements through its argument, which refuses them once the work has ended. If the work fails, they
 * are undone, and your transaction can go on. Payloads, results and each refusal's `httpStatus` are those of
 * {@link Fencepost.once}, but the two calls don't share their keys.
 *
 * @example
 * ```ts
 * const order = await db.transaction((tx) => {
 *   return transactionOnce(tx, `order/${account}/${id}`, { payload: cart }, (tx) => placeOrder(tx, cart));
 * });
 * ```
 *
 * @throws BusyError if another transaction is still doing the work after `waitMs`. Above `READ COMMITTED`, the call
 * doesn't wait, because its snapshot would hide the result.
 * @throws InvalidRequestError outside a transaction, or if the table is missing.
 */
export function transactionOnce<Tx extends OpenTransaction, T>(
  transaction: Tx,
  key: string,
  options: TransactionOnceOptions,
  work: Work<Tx, T>,
): Promise<Jsonified<T>>;
export async function transactionOnce(
  transaction: OpenTransaction,
  key: string,
  first: object,
  second?: Work<never, unknown>,
): Promise<unknown> {
  const work = workOf(first, second) as Work<unknown, unknown>;
  const given: TransactionOnceOptions = second ? first : {};
  const options = settingsOf("transactionOnce", given, ["payload", "waitMs", "keepForMs", "table", "signal"]);
  await Promise.try(checked, "key", key).catch(throwWithHttpStatus);
  const call = new OnceCall(key, options, work);
  const target = await lockTargetOf(transaction, "transactionOnce");

  const outcome = await inTurn(transaction, target, options.signal, (enclose) =>
    call.run(transaction, target, enclose),
  );
  return "refusal" in outcome ? throwWithHttpStatus(outcome.refusal) : outcome.result;
}

/** A refusal is not thrown, since the rollback would also undo a statement that the caller has sent in the meantime. */
type Outcome = { result: unknown; shouldClean?: boolean } | { refusal: FencepostError };

class OnceCall {
  readonly #key: string;
  readonly #options: TransactionOnceOptions;
  readonly #work: Work<unknown, unknown>;
  readonly #table: string;
  readonly #fingerprint: Buffer | undefined;
  readonly #keepForMs: number;
  readonly #began = new Stopwatch();
  /** If the caller has given the connection back too early, a common name could roll back somebody else's work. */
  readonly #savepoint = `SAVEPOINT fencepost_${randomBytes(8).toString("hex")}`;
  #isReleased = false;

  constructor(key: string, options: TransactionOnceOptions, work: Work<unknown, unknown>) {
    const { waitMs = Infinity, keepForMs = DAY_MS } = options;
    if (waitMs !== Infinity) toSpan(waitMs);
    if (!(keepForMs >= KEEP_FOR_MS.min && keepForMs <= KEEP_FOR_MS.max))
      throw failure("invalid", `keepForMs must be between 10 ms and 365 days, but the call got ${keepForMs}`);
    this.#key = key;
    this.#options = options;
    this.#work = work;
    this.#table = quotedTable(options);
    try {
      this.#fingerprint = fingerprintOf(options.payload);
    } catch (error) {
      throwWithHttpStatus(error);
    }
    this.#keepForMs = keepForMs;
  }

  /** A driver that takes scripts gets the savepoint and its release together with the statements next to them. */
  async run(transaction: unknown, target: LockTarget, enclose: Enclose): Promise<Outcome> {
    const { send, takesScripts, nest = (body) => body(transaction) } = target;
    if (!takesScripts) await send(this.#savepoint).catch(refuseOutside);
    let attempted: Promise<Outcome> | undefined;
    const attempt = async (tx: unknown) => {
      attempted = this.#attempt(tx, tx === transaction ? target : await lockTargetOf(tx, "transactionOnce"), enclose);
      return await attempted;
    };
    const outcome = await nest(attempt).catch(async (error) => {
      await this.#rollBack(target);
      // If the work has ended the transaction, the library's own rollback fails too, and would hide our error.
      if (findServerError(error, "25P01", "3B001")) await attempted;
      throw error;
    });

    if (!this.#isReleased) await send(`RELEASE ${this.#savepoint}`);
    if ("shouldClean" in outcome && outcome.shouldClean) await send(this.#statement(ONCE_CLEAN));
    return outcome;
  }

  async #attempt(tx: unknown, target: LockTarget, enclose: Enclose): Promise<Outcome> {
    const earlier = await this.#reserve(target);
    if (earlier) return earlier;

    let result = await this.#runWork(tx, target, enclose).catch(throwWithoutHttpStatus);
    let json: Buffer | undefined;
    let problem: unknown;
    try {
      const text = resultToJson(result);
      result = JSON.parse(text);
      if (Buffer.byteLength(text) > MAX_RESULT_BYTES) problem = "it takes more than 256 KiB as JSON";
      else json = Buffer.from(text);
    } catch (error) {
      problem = error;
    }

    const shouldClean = await this.#keep(target, json);
    if (!json) warn(`the work of ${this.#key} is done, but ${NOT_KEPT}: ${messageOf(problem)}`);
    return { result, shouldClean };
  }

  /** `Promise.all` rejects while its other steps go on, and what they send after our rollback would be committed. */
  async #runWork(tx: unknown, { lend }: LockTarget, enclose: Enclose): Promise<unknown> {
    const loan = new Loan("the caller of transactionOnce");
    const use = (lent: unknown) =>
      loan.run(() => enclose(async () => refuseFunction(await finished(await this.#work(lent)))));
    return await (lend ? lend(loan.admit, use) : use(tx));
  }

  /** Returns nothing if the work is ours to do. */
  async #reserve(target: LockTarget): Promise<Outcome | undefined> {
    const { waitMs = Infinity, signal } = this.#options;
    const key = this.#key;
    const begin = this.#statement(ONCE_BEGIN, this.#fingerprint);
    for (let text = target.takesScripts ? `${this.#savepoint}; ${begin}` : begin; ; text = begin) {
      const rows = await target.send(text).catch((error) => {
        if (findServerError(error, "42P01", "3F000")) throw missingTable(this.#options, error);
        return refuseOutside(error);
      });
      const [answer, result, waitFor] = firstRow(rows);
      if (answer === "ours") return undefined;
      if (answer === "repeated") return { result: parseExactly(textOf(result)) };
      if (answer !== "busy") return { refusal: refusalFor(answer, key) };

      const leftMs = waitMs - this.#began.elapsedMs;
      const mayWait = typeof waitFor === "string" && leftMs > 0;
      const isFree = mayWait && (await waitForKeys(target, [waitFor], leftMs, signal)) === undefined;
      if (!isFree) {
        const problem = `another transaction is doing the work of ${key}, so this call has not run it; try again later`;
        return { refusal: new BusyError("busy", problem, { lock: key }) };
      }
    }
  }

  /** Returns whether it is time to delete expired keys. */
  async #keep({ send, takesScripts }: LockTarget, json: Buffer | undefined): Promise<boolean> {
    const keep = this.#statement(ONCE_KEEP, json);
    const rows = await send(takesScripts ? `${keep}; RELEASE ${this.#savepoint}` : keep).catch((error) => {
      if (findServerError(error, "25P01", "3B001")) return []; // the savepoint is gone
      if (!findServerError(error, "25P02")) throw error;
      const advice = "let the error pass, or put a savepoint around the statement";
      throw failure("aborted", `the work caught a database error, so all its writes were undone; ${advice}`, error);
    });
    if (rows.length === 0) {
      const problem = `the transaction has ended during the work of ${this.#key}, so its result was not stored`;
      throw failure("invalid", `${problem}; await transactionOnce before you commit or roll back`);
    }
    this.#isReleased = Boolean(takesScripts);
    return firstRow(rows)[0] === true;
  }

  /** Any failure but a timeout means that the transaction is over or aborted, so that the work's writes cannot commit. */
  async #rollBack({ send, takesScripts }: LockTarget): Promise<void> {
    const steps = [`ROLLBACK TO ${this.#savepoint}`, `RELEASE ${this.#savepoint}`];
    for (const began = new Stopwatch(); began.elapsedMs < ROLLBACK_MS;) {
      try {
        for (const text of takesScripts ? [steps.join("; ")] : steps) await send(text);
        return;
      } catch (error) {
        // After its `query_timeout`, pg drops a statement that is still waiting for its turn.
        if (!messageOf(error).includes("Query read timeout")) return;
      }
    }
    warn(`the database has not confirmed the rollback of the work of ${this.#key}; roll the whole transaction back`);
  }

  /** A script has no parameters, and hex digits are safe with every driver and setting. */
  #statement(template: string, bytes?: Buffer): string {
    const literal = (value: Buffer) => `pg_catalog.decode('${value.toString("hex")}', 'hex')`;
    return template
      .replace("$1", `pg_catalog.convert_from(${literal(Buffer.from(this.#key))}, 'UTF8')`)
      .replace("$2", bytes ? literal(bytes) : "NULL")
      .replace("$3", `${this.#keepForMs / 1000}`)
      .replaceAll("{table}", this.#table);
  }
}

function refusalFor(answer: unknown, key: string): FencepostError {
  switch (answer) {
    case "other_payload":
      return failure(
        "other-payload",
        `${key} was already used with another payload, so the work has not run; use a new key`,
      );
    case "not_kept":
      return failure(
        "not-kept",
        `the work of ${key} is done, but its result could not be stored; look it up in your data`,
      );
    case "nested":
      return failure(
        "invalid",
        `transactionOnce was called for ${key} inside its own work; give the inner call another key`,
      );
    default:
      return failure("invalid", "the function that sends statements must return their rows");
  }
}

function refuseOutside(error: unknown): never {
  throw findServerError(error, "25P01") ? outsideTransaction() : error;
}

/** A driver without a parser for `bytea` returns the server's text. */
function textOf(bytea: unknown): string {
  return (typeof bytea === "string" ? Buffer.from(bytea.slice(2), "hex") : Buffer.from(bytea as Uint8Array)).toString();
}

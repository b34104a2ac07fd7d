// One call of `transactionOnce`. It takes the steps that crates/patterns/src/request_sql.rs specifies.

import { isUtf8 } from "node:buffer";
import { BusyError, type FencepostError, failure, warn } from "../../errors.js";
import { fingerprintOf } from "../../json/fingerprint.js";
import { parseExactly } from "../../json/numbers.js";
import { resultToJson } from "../../json/stringify.js";
import { warnNotKept } from "../../lease/stored-result.js";
import { throwWithHttpStatus, throwWithoutHttpStatus } from "../../once/http-status.js";
import { toSpan } from "../../options.js";
import { Stopwatch } from "../../runtime/stopwatch.js";
import type { EnclosingWork } from "../../work/enclosing-work.js";
import { refuseStatementOfOnce } from "../../work/once-inside.js";
import { finished, refuseFunction } from "../../work/unfinished.js";
import type { Work } from "../../work/work.js";
import { firstRow, type LockTarget, outsideTransaction } from "../adapters/adapter.js";
import { testGuard } from "../adapters/guard-test.js";
import { lockTargetOf } from "../adapters/libraries.js";
import { Loan } from "../adapters/loan.js";
import { findServerError } from "../server-errors.js";
import { ONCE_CLEAN, ONCE_KEEP, ONCE_LOOK_UP, ONCE_REPLACE, ONCE_RESERVE } from "../sql.js";
import { checked, waitForKeys } from "../transaction-lock.js";
import { isTimeout, Savepoint, sendPatiently } from "./savepoint.js";
import type { Enclose } from "./savepoint-turns.js";
import { missingTable, quotedTable } from "./table.js";
import type { TransactionOnceOptions } from "./transaction-once.js";

const DAY_MS = 86_400_000;
const KEEP_FOR_MS = { min: 10, max: 365 * DAY_MS };
const MAX_RESULT_BYTES = 256 * 1024;
/** Such a key needs no escapes, and the server plans a constant faster than a conversion. */
const PLAIN_KEY = /^[\w/.:-]+$/;

const RESERVE = partsOf(ONCE_RESERVE);
/** Not every driver can read bytes under every `bytea_output`. */
const LOOK_UP = partsOf(`SELECT answer, pg_catalog.encode(result, 'hex') AS result FROM (${ONCE_LOOK_UP}) AS found`);
const REPLACE = partsOf(ONCE_REPLACE);
const KEEP = partsOf(ONCE_KEEP);
const CLEAN = partsOf(ONCE_CLEAN);

/**
 * A refusal or a cancellation is thrown only after the savepoint is released, since a rollback would also undo a statement
 * that the caller has sent in the meantime.
 */
type Outcome = { result: unknown; shouldClean?: boolean } | { refusal: FencepostError } | { abortReason: unknown };

export class OnceCall {
  readonly #key: string;
  readonly #options: TransactionOnceOptions;
  readonly #work: Work<unknown, unknown>;
  readonly #fingerprint: Buffer | undefined;
  /** What stands for the placeholders that are the same in all statements. */
  readonly #literals: Record<string, string>;
  readonly #began = new Stopwatch();
  #hasWorkBegun = false;

  constructor(key: string, options: TransactionOnceOptions, work: Work<unknown, unknown>) {
    this.#key = checked("key", key);
    this.#options = options;
    this.#work = work;
    const { waitMs = Infinity, keepForMs = DAY_MS } = options;
    if (waitMs !== Infinity) toSpan(waitMs);
    if (keepForMs !== Infinity && !(keepForMs >= KEEP_FOR_MS.min && keepForMs <= KEEP_FOR_MS.max))
      throw failure(
        "invalid",
        `keepForMs must be between 10 ms and 365 days, or Infinity, but the call got ${keepForMs}`,
      );
    this.#literals = {
      $1: PLAIN_KEY.test(key) ? `'${key}'` : `pg_catalog.convert_from(${literalOf(Buffer.from(key))}, 'UTF8')`,
      $3: keepForMs === Infinity ? "NULL" : `'${keepForMs / 1000}'`,
      "{table}": quotedTable(options),
    };
    this.#fingerprint = fingerprintOf(options.payload);
  }

  async run(transaction: unknown, target: LockTarget, enclose: Enclose): Promise<unknown> {
    const outcome = await this.#inSavepoint(transaction, target, enclose);
    if ("refusal" in outcome) return throwWithHttpStatus(outcome.refusal);
    if ("abortReason" in outcome) throw outcome.abortReason;
    if (outcome.shouldClean) await this.#clean(transaction, target);
    return outcome.result;
  }

  /** A driver that takes scripts gets the savepoint and its release together with the statements next to them. */
  async #inSavepoint(transaction: unknown, target: LockTarget, enclose: Enclose): Promise<Outcome> {
    using savepoint = new Savepoint(target);
    let attempted: Promise<Outcome> | undefined;
    try {
      if (!target.takesScripts) await savepoint.set().catch(refuseOutside);
      const outcome = await nested(transaction, target, (tx, inner) => {
        attempted = this.#attempt(tx, inner, savepoint, enclose);
        return attempted;
      });
      await savepoint.release().catch(refuseOutside);
      return outcome;
    } catch (error) {
      // Unless our work has done it, the caller has aborted the transaction, and a rollback would hide that.
      if (!this.#hasWorkBegun && findServerError(error, "25P02")) throw error;
      const rollBack = () => savepoint.rollBack();
      const announce = this.#hasWorkBegun && !savepoint.hasEnded ? target.announceRollback : undefined;
      if ((await (announce ? announce(error, rollBack) : rollBack())) === "unconfirmed")
        warn(
          `the database has not confirmed the rollback of the work of ${this.#key}; roll the whole transaction back`,
        );
      // If the work has ended the transaction, the library's own rollback fails too, and would hide our error.
      if (findServerError(error, "25P01", "3B001")) await attempted;
      throw error;
    }
  }

  async #attempt(tx: unknown, target: LockTarget, savepoint: Savepoint, enclose: Enclose): Promise<Outcome> {
    const reserve = this.#statement(RESERVE, this.#fingerprint);
    const reserved = await (target.takesScripts ? savepoint.set(reserve) : target.send(reserve)).catch((error) => {
      if (findServerError(error, "42P01", "3F000")) throw missingTable(this.#options, error);
      return refuseOutside(error);
    });
    const earlier =
      firstRow(reserved).length > 0
        ? undefined
        : await this.#findOrReplace(savepoint.confine(target)).catch(refuseOutside);
    if (earlier) return earlier;

    let result = await this.#runWork(tx, target, savepoint, enclose).catch(throwWithoutHttpStatus);
    let json: Buffer | undefined;
    let problem: unknown;
    try {
      const text = resultToJson(result);
      result = parseExactly(text);
      if (Buffer.byteLength(text) > MAX_RESULT_BYTES) problem = "it takes more than 256 KiB as JSON";
      else json = Buffer.from(text);
    } catch (error) {
      problem = error;
    }

    const shouldClean = await this.#keep(target, savepoint, json);
    if (!json) warnNotKept(this.#key, problem);
    return { result, shouldClean };
  }

  /** Returns nothing if the work is ours to do. */
  async #findOrReplace(target: LockTarget): Promise<Outcome | undefined> {
    const { waitMs = Infinity, signal } = this.#options;
    const key = this.#key;
    for (let hasWaited = false; ; hasWaited = true) {
      const [answer, stored] = firstRow(await target.send(this.#statement(LOOK_UP, this.#fingerprint)));
      if (answer === "repeated") return repeated(key, stored);
      if (answer !== undefined) return { refusal: refusalFor(answer, key) };

      const [isOurs, waitFor] = firstRow(await target.send(this.#statement(REPLACE, this.#fingerprint)));
      if (isOurs === undefined) throw failure("invalid", "the function that sends statements must return their rows");
      if (isTrue(isOurs)) return undefined;

      const leftMs = waitMs - this.#began.elapsedMs;
      const mayWait = !hasWaited && typeof waitFor === "string" && leftMs > 0;
      try {
        if (mayWait && (await waitForKeys(target, [waitFor], leftMs, signal)) === undefined) continue;
      } catch (error) {
        if (signal?.aborted && error === signal.reason) return { abortReason: error };
        throw error;
      }
      const problem = `another transaction is doing the work of ${key}, so this call has not run it; try again later`;
      return { refusal: new BusyError("busy", problem, { lock: key }) };
    }
  }

  /** `Promise.all` rejects while its other steps go on, and what they send after our rollback would be committed. */
  async #runWork(tx: unknown, { lend, library }: LockTarget, savepoint: Savepoint, enclose: Enclose): Promise<unknown> {
    this.#hasWorkBegun = true;
    let enclosing: EnclosingWork | undefined;
    const loan = new Loan("the caller of transactionOnce", () => {
      this.#refuseAfterEnd(savepoint);
      if (enclosing) refuseStatementOfOnce(enclosing);
    });
    const work = async (lent: unknown, own: EnclosingWork) => {
      enclosing = own;
      if (lend) await testGuard("transactionOnce", library, lent, loan);
      return refuseFunction(await finished(await this.#work(lent)));
    };
    const use = (lent: unknown) => loan.run(() => enclose((own) => work(lent, own)));
    return await (lend ? lend(loan.admit, use) : use(tx));
  }

  /** Returns whether it is time to delete expired keys. */
  async #keep(target: LockTarget, savepoint: Savepoint, json: Buffer | undefined): Promise<boolean> {
    this.#refuseAfterEnd(savepoint);
    const keep = this.#statement(KEEP, json);
    const rows = await (target.takesScripts ? savepoint.release(keep) : target.send(keep)).catch((error) => {
      if (findServerError(error, "25P01", "3B001")) return []; // the savepoint is gone
      if (!findServerError(error, "25P02")) throw error;
      const advice = "let the error pass, or put a savepoint around the statement";
      throw failure("aborted", `the work caught a database error, so all its writes were undone; ${advice}`, error);
    });
    if (!rows) {
      // The driver has given up on the reply, so the table has to tell whether the result is there.
      if (firstRow(await sendPatiently(target, this.#statement(LOOK_UP))).length === 0) throw this.#endedError();
      return false;
    }
    const [shouldClean] = firstRow(rows);
    if (shouldClean === undefined || shouldClean === null) throw this.#endedError();
    return isTrue(shouldClean);
  }

  /** The work is done, so a failure here counts only if the transaction can no longer commit. */
  async #clean(transaction: unknown, target: LockTarget): Promise<void> {
    // A statement that the driver has given up on would hold up the caller's next one until that times out too.
    const awaitConnection = () => sendPatiently(target, "SELECT 1");
    using savepoint = new Savepoint(target);
    try {
      await savepoint.set();
      await nested(transaction, target, (_, { send }) => send(this.#statement(CLEAN))).catch((error) =>
        isTimeout(error) ? awaitConnection() : Promise.reject(error),
      );
      await savepoint.release();
    } catch (error) {
      if (!findServerError(error, "25P02")) await savepoint.rollBack();
      await awaitConnection().catch(() => Promise.reject(error));
    }
  }

  /** The connection may already serve another transaction, which our statements would change or abort. */
  #refuseAfterEnd(savepoint: Savepoint): void {
    if (savepoint.hasEnded) throw this.#endedError();
  }

  #endedError(): FencepostError {
    const problem = `the transaction has ended during the work of ${this.#key}, so its result was not stored`;
    return failure("invalid", `${problem}; await transactionOnce before you commit or roll back`);
  }

  #statement(parts: string[], bytes?: Buffer): string {
    return parts.map((part, index) => (index % 2 ? (this.#literals[part] ?? literalOf(bytes)) : part)).join("");
  }
}

/** Runs `body` so that the library forgets a failure in it. */
function nested<T>(
  transaction: unknown,
  target: LockTarget,
  body: (tx: unknown, target: LockTarget) => Promise<T>,
): Promise<T> {
  if (!target.nest) return body(transaction, target);
  return target.nest(
    async (tx) => await body(tx, tx === transaction ? target : await lockTargetOf(tx, "transactionOnce")),
  );
}

/** Splits a statement so that every second part is a placeholder. */
function partsOf(statement: string): string[] {
  return statement.split(/(\$[123]|\{table\})/);
}

/** A script has no parameters, and hex digits are safe with every driver and setting. */
function literalOf(bytes: Buffer | undefined): string {
  return bytes ? `pg_catalog.decode('${bytes.toString("hex")}', 'hex')` : "NULL";
}

/** A driver without parsers returns the server's text. */
function isTrue(value: unknown): boolean {
  return value === true || value === "t";
}

/** Rust can store any bytes as a result. */
function repeated(key: string, hex: unknown): Outcome {
  const bytes = Buffer.from(String(hex), "hex");
  try {
    if (!isUtf8(bytes)) throw new TypeError("it is not UTF-8");
    return { result: parseExactly(bytes.toString()) };
  } catch {
    const problem = `the work of ${key} is done, but its stored result is not JSON; look it up in your data`;
    return { refusal: failure("not-kept", problem) };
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
      throw failure("invalid", "the function that sends statements must return their rows");
  }
}

function refuseOutside(error: unknown): never {
  throw findServerError(error, "25P01") ? outsideTransaction() : error;
}

// Work that runs once, inside the user's own PostgreSQL transaction. All languages send the statements of
// crates/patterns/src/requests, so they share their keys.

import type { Jsonified } from "../../json/jsonified.js";
import { throwWithHttpStatus } from "../../once/http-status.js";
import { settingsOf } from "../../options.js";
import { type Work, workOf } from "../../work/work.js";
import { lockTargetOf, type OpenTransaction } from "../adapters/libraries.js";
import { OnceCall } from "./call.js";
import { inTurn } from "./savepoint-turns.js";
import type { OnceTableOptions } from "./table.js";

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
  /**
   * How long to keep the result, from 10 ms to 365 days, or `Infinity` to keep it for good. After that, the same key runs
   * the work again. The default is 24 hours.
   */
  keepForMs?: number | undefined;
  /** Cancels the wait within about two seconds, so that the call rejects with the signal's reason. */
  signal?: AbortSignal | undefined;
}

/** The same call with default options. */
export function transactionOnce<Tx extends OpenTransaction, T>(
  transaction: Tx,
  key: string,
  work: Work<Tx, T>,
): Promise<Jsonified<T>>;
/**
 * Runs `work` inside your PostgreSQL transaction for the first caller with this `key`, and gives its result to all later
 * callers. The key and the result commit or roll back with the work's writes, so no crash, pause or lost reply can
 * repeat those. It needs no store, but a table, which you create with {@link createOnceTable} in a migration.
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
  let call: OnceCall;
  try {
    call = new OnceCall(key, options, work);
  } catch (error) {
    return throwWithHttpStatus(error);
  }
  const target = await lockTargetOf(transaction, "transactionOnce");
  return await inTurn(transaction, target, options.signal, (enclose) => call.run(transaction, target, enclose));
}

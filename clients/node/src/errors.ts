import { inspect } from "node:util";
import { masked } from "./masking.js";

/** The base class of this package's errors. */
export class FencepostError extends Error {
  override readonly name: string = "FencepostError";

  /**
   * Says what went wrong, in a form that programs can compare. Most codes come from the service, such as `busy` or
   * `other-payload`. The client adds `unreachable` if the service did not reply, `outdated` if it is older than the
   * client, `unexpected` if something other than Fencepost replied, and `closed` for a call on a closed client.
   */
  readonly code: string;

  /**
   * What a web service should answer if `once` has failed: 400 for an invalid key, 409 while another call does the work,
   * 410 if its result was not kept, 413 for a payload that is too large, 422 for another payload, and 503 after an outage
   * or a loss. All other errors lack it, including those that come out of your work, so a busy lock in there is not
   * mistaken for a request in progress.
   */
  declare readonly httpStatus?: number;

  constructor(code: string, message: string, options?: { cause?: unknown }) {
    super(masked(message), options);
    this.code = code;
  }
}

/** Who holds a lock, for your logs and error pages. */
export interface Holder {
  /** Its `client` label, or else its host and process id. */
  readonly client: string;
  /** All its labels, with `***` in place of passwords. */
  readonly labels: Readonly<Record<string, string>>;
  /** When it got the lock, if the store knows. */
  readonly since: Date | undefined;
}

/** Somebody else still held the lock when `waitMs` ran out, so the work has not run. */
export class BusyError extends FencepostError {
  override readonly name = "BusyError";
  /** The name of the lock or election that was busy, or the key of `once`. */
  declare readonly lock: string;
  /** One of its holders, or `undefined` if the store doesn't know, or the lock was kept for a waiter. */
  readonly holder: Holder | undefined;

  constructor(
    code: string,
    message: string,
    options?: { cause?: unknown; lock?: string; holder?: Holder | undefined },
  ) {
    super(code, message, options);
    // Loggers print enumerable properties, and the exact name can contain a token.
    Object.defineProperty(this, "lock", { value: options?.lock ?? "" });
    this.holder = options?.holder;
  }
}

/**
 * The lease ended before you released it, so somebody else may have held the lock during your work. The work may still
 * have taken effect, so repeat it only if that is safe. If the work threw an error, that is the `cause`.
 */
export class LeaseLostError extends FencepostError {
  override readonly name: string = "LeaseLostError";
}

/**
 * The holder of a fenced transaction has lost its lock, and nothing was committed, so you can repeat the call. The code
 * is `stale` if the check of a row has found that out, and `lost` if the client knew it already.
 */
export class StaleError extends LeaseLostError {
  override readonly name = "StaleError";
}

/**
 * The connection failed during the commit of a fenced transaction, which may or may not have taken effect. Look at your
 * data before you repeat the work.
 */
export class CommitUnknownError extends FencepostError {
  override readonly name = "CommitUnknownError";
}

/** The service or its store is unreachable, stopping, full or too old. A later attempt can succeed. */
export class UnavailableError extends FencepostError {
  override readonly name = "UnavailableError";
}

/** The token is missing or unknown, or does not allow the request. */
export class AccessDeniedError extends FencepostError {
  override readonly name = "AccessDeniedError";
}

/** A name or an option is not valid, so repeating the call will not help. */
export class InvalidRequestError extends FencepostError {
  override readonly name = "InvalidRequestError";
}

const CLASSES = new Map<string, typeof FencepostError>([
  ["busy", BusyError],
  ["lost", LeaseLostError],
  ["unreachable", UnavailableError],
  ["unavailable", UnavailableError],
  ["stopping", UnavailableError],
  ["full", UnavailableError],
  ["outdated", UnavailableError],
  ["unauthorized", AccessDeniedError],
  ["forbidden", AccessDeniedError],
  ["invalid", InvalidRequestError],
]);

/** Creates an error of the class that belongs to `code`. */
export function failure(code: string, message: string, cause?: unknown): FencepostError {
  return new (CLASSES.get(code) ?? FencepostError)(code, message, cause === undefined ? {} : { cause });
}

const ABOUT_NAME = new WeakSet<FencepostError>();

/** Creates the error for a name or a key that is not valid. */
export function invalidName(message: string): FencepostError {
  const error = failure("invalid", message);
  ABOUT_NAME.add(error);
  return error;
}

export function isAboutName(error: FencepostError): boolean {
  return ABOUT_NAME.has(error);
}

const LOSS_REASONS = new WeakMap<FencepostError, string>();

/** Creates the error for a loss that the service has reported with this reason. */
export function lossBecause(reason: string, message: string): FencepostError {
  const error = failure("lost", message);
  LOSS_REASONS.set(error, reason);
  return error;
}

/** For the metrics. A loss that the client has found by itself is an expiry. */
export function reasonOf(loss: FencepostError): string {
  return LOSS_REASONS.get(loss) ?? "expired";
}

const CAUSED_BY_CLOSE = new WeakSet<Error>();

/** Marks the loss that a closing client causes when it gives a lease up. */
export function markCausedByClose(loss: LeaseLostError): LeaseLostError {
  CAUSED_BY_CLOSE.add(loss);
  return loss;
}

export function isCausedByClose(error: unknown): boolean {
  return error instanceof LeaseLostError && CAUSED_BY_CLOSE.has(error);
}

/** Copies a loss, with the error that the work has thrown as its cause. */
export function lossWithCause(loss: LeaseLostError, cause: unknown): LeaseLostError {
  const copy = failure("lost", loss.message, cause);
  return isCausedByClose(loss) ? markCausedByClose(copy) : copy;
}

export function hasCode(error: unknown, ...codes: string[]): boolean {
  return error instanceof FencepostError && codes.includes(error.code);
}

export function messageOf(error: unknown): string {
  // Node reports a host with several unreachable addresses as an AggregateError without a message.
  if (error instanceof AggregateError) return error.errors.map(messageOf).join(", ");
  if (typeof error !== "object" || error === null) return String(error);
  // Work can throw anything, and `String` fails for an object without a prototype. Its fields may be secret.
  return "message" in error && typeof error.message === "string" ? error.message : inspect(error, { depth: -1 });
}

export function warn(message: string): void {
  process.emitWarning(masked(message), "FencepostWarning");
}

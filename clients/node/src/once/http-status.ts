// Gives the errors of `once` their `httpStatus`, with the values of `Refusal::status` in Rust.

import { BusyError, FencepostError, failure, isAboutName, LeaseLostError, UnavailableError } from "../errors.js";

/** With 503, a retry with the same key gets the result or does the work. */
const STATUSES = new Map([
  ["busy", 409],
  ["not-kept", 410],
  ["too-large", 413],
  ["other-payload", 422],
  ["closed", 503],
  ["lost", 503],
]);

/** The statuses that this file has set, as opposed to those that the user's code has. */
const GIVEN = new WeakMap<FencepostError, number>();

/** For an error about the call's own key or store. */
export function throwWithHttpStatus(error: unknown): never {
  if (!(error instanceof FencepostError)) throw error;
  const httpStatus = statusOf(error);
  if (httpStatus === undefined || error.httpStatus !== undefined) throw error;
  // Several calls can share an error, so each gets a copy. These two belong to one call, and a loss must equal
  // `signal.reason`.
  const own =
    error instanceof LeaseLostError || error instanceof BusyError
      ? error
      : failure(error.code, error.message, error.cause);
  GIVEN.set(own, httpStatus);
  throw Object.assign(own, { stack: error.stack, httpStatus });
}

/** For an error from the caller's own code, which may be the refusal of another `once`. */
export function throwWithoutHttpStatus(error: unknown): never {
  const isGiven = error instanceof FencepostError && error.httpStatus === GIVEN.get(error);
  if (isGiven) Reflect.deleteProperty(error, "httpStatus");
  throw error;
}

function statusOf(error: FencepostError): number | undefined {
  if (error instanceof UnavailableError) return 503;
  // A wrong option is the program's fault, and not that of its client.
  return isAboutName(error) ? 400 : STATUSES.get(error.code);
}

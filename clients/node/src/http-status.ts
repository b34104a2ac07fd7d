// Gives the errors of `once` their `httpStatus`, with the values of `Refusal::status` in Rust.

import { FencepostError, failure, isAboutName, UnavailableError } from "./errors.js";

/** With 503, a retry with the same key gets the result or does the work. */
const STATUSES = new Map([
  ["busy", 409],
  ["not-kept", 410],
  ["other-payload", 422],
  ["closed", 503],
  ["lost", 503],
  ["repeated", 503],
]);

/** For an error about the call's own key or store. It throws a copy, because several calls can share an error. */
export function throwWithHttpStatus(error: unknown): never {
  if (!(error instanceof FencepostError)) throw error;
  const httpStatus = statusOf(error);
  if (httpStatus === undefined) throw error;
  throw Object.assign(failure(error.code, error.message, error.cause), { stack: error.stack, httpStatus });
}

/** For an error from the caller's own code, which may be the refusal of another `once`. */
export function throwWithoutHttpStatus(error: unknown): never {
  if (error instanceof FencepostError) Reflect.deleteProperty(error, "httpStatus");
  throw error;
}

function statusOf(error: FencepostError): number | undefined {
  if (error instanceof UnavailableError) return 503;
  // A wrong option is the program's fault, and not that of its client.
  return isAboutName(error) ? 400 : STATUSES.get(error.code);
}

// Stores the result of `once`. The work has returned, so nothing here may leave the key to the next caller.

import type { Endpoint } from "./endpoint.js";
import { hasCode, messageOf, UnavailableError, warn } from "./errors.js";
import { type Jsonified, throughJson } from "./json.js";
import { pause, RETRY_MS, Stopwatch } from "./stopwatch.js";
import { STORE_TIMEOUT_MS } from "./transport.js";
import type { Watch } from "./watchdog.js";

const UNCONFIRMED = "the service has not confirmed that, so a later call may do it again";

/** The lease under which the work ran. */
interface HeldKey {
  endpoint: Endpoint;
  identity: object;
  watchdog: Watch;
}

/** Stores `value`, or else that the work is done. Returns what the worker gets. Throws only if the lease was lost. */
export async function storeResult<T>(key: HeldKey, value: T): Promise<Jsonified<T>> {
  let result = value as Jsonified<T>;
  try {
    result = throughJson(value);
    await keep(key, { result });
  } catch (error) {
    if (hasCode(error, "lost", "repeated")) throw error;
    const consequence = await giveUpResult(key, error);
    warn(`the work of ${key.endpoint.name} is done, but ${consequence}: ${messageOf(error)}`);
  }
  return result;
}

/** Records the work as done without its result. Returns what later calls will find, as text for the warning. */
async function giveUpResult(key: HeldKey, cause: unknown): Promise<string> {
  // The service has already tried to record the work without its result, if that could help.
  if (hasCode(cause, "unavailable")) return UNCONFIRMED;
  try {
    await keep(key, { without_result: true });
  } catch (error) {
    // If the first request failed in an outage, these codes prove no loss: the lease may have ended after the work,
    // and the stored result may be our own.
    if (hasCode(error, "lost", "repeated") && !(cause instanceof UnavailableError)) throw error;
    // With these codes, the service has refused the result, but has recorded that the work is done.
    const isMarked = hasCode(error, "too-large", "not-kept");
    if (!isMarked) return UNCONFIRMED;
  }
  return "its result cannot be stored, so later calls fail with the code not-kept";
}

/** Repeats the request for the time that the lease has now. Renewals add none: a proxy may cut only this request. */
async function keep({ endpoint, identity, watchdog }: HeldKey, fields: object): Promise<unknown> {
  const began = new Stopwatch();
  const limitMs = watchdog.remainingMs;
  const timeoutMs = STORE_TIMEOUT_MS;
  let hasWarned = false;
  for (;;) {
    try {
      return await endpoint.failOver(() => endpoint.post("keep", { ...identity, ...fields }, { timeoutMs }));
    } catch (error) {
      if (!(error instanceof UnavailableError && began.elapsedMs < limitMs) || watchdog.hasGivenUp) throw error;
      if (error.code === "unavailable" && !hasWarned) {
        hasWarned = true;
        warn(`still waiting for the store to keep the result of ${endpoint.name}: ${error.message}`);
      }
      await pause(RETRY_MS);
    }
  }
}

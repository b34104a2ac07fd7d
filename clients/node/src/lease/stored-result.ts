// Stores the result of `once`. The work has returned, so nothing here may leave the key to the next caller.

import { type FencepostError, failure, hasCode, messageOf, UnavailableError, warn } from "../errors.js";
import type { Jsonified } from "../json/jsonified.js";
import { parseExactly, parseVerbatim } from "../json/numbers.js";
import { resultToJson } from "../json/stringify.js";
import { pause, RETRY_MS, Stopwatch } from "../runtime/stopwatch.js";
import type { Endpoint } from "../service/endpoint.js";
import { type Reply, STORE_TIMEOUT_MS } from "../service/transport.js";
import type { Watch } from "./watchdog.js";

const UNCONFIRMED = "the service has not confirmed that, so a later call may do it again";
const NOT_KEPT = "its result cannot be stored, so later calls fail with the code not-kept";
/** How long a request is repeated if the lease is already over. After a pause, the connection may be gone too. */
const LATE_MS = 5000;

/** The lease under which the work ran. */
interface HeldKey {
  endpoint: Endpoint;
  identity: object;
  watchdog: Watch;
  /** The fields of `begin` that the service forgets when the lease ends. */
  terms: object;
  onLoss(loss: FencepostError): void;
}

/**
 * Stores `value`, or else that the work is done. Returns what the worker gets, which is another worker's result if that
 * came first. Throws only if the lease was lost, and the key now has another payload.
 */
export async function storeResult<T>(key: HeldKey, value: T): Promise<Jsonified<T>> {
  let result = value as Jsonified<T>;
  let late: Reply | undefined;
  try {
    const text = resultToJson(value);
    result = parseExactly(text) as Jsonified<T>;
    late = await keep(key, { result: parseVerbatim(text) });
  } catch (error) {
    if (hasCode(error, "lost")) throw error;
    const outcome = await giveUpResult(key, error);
    if (typeof outcome !== "string") late = outcome;
    else if (outcome === NOT_KEPT) warnNotKept(key.endpoint.name, error);
    else warn(`the work of ${key.endpoint.name} is done, but ${outcome}: ${messageOf(error)}`);
  }
  return late ? resultOf<T>(late) : result;
}

/** The first call succeeds, so without this, only a retry would show the mistake. */
export function warnNotKept(key: string, problem: unknown): void {
  const advice = "A retry may need only an id, as in return { id: order.id }";
  warn(`the work of ${key} is done, but ${NOT_KEPT}: ${messageOf(problem)}. ${advice}`);
}

export function resultOf<T>(reply: Reply): Jsonified<T> {
  return (parseExactly(reply.text) as { result: Jsonified<T> }).result;
}

/** Records the work as done without its result. Returns a result that is already there, or else text for the warning. */
async function giveUpResult(key: HeldKey, cause: unknown): Promise<Reply | string> {
  // The service has already tried to record the work without its result, if that could help.
  if (hasCode(cause, "unavailable")) return UNCONFIRMED;
  try {
    return (await keep(key, { without_result: true })) ?? NOT_KEPT;
  } catch (error) {
    // If the first request failed in an outage, this proves no loss: the lease may have ended after the work, and the
    // stored result may be our own.
    if (hasCode(error, "lost") && !(cause instanceof UnavailableError)) throw error;
    // With these codes, the service has refused the result, but has recorded that the work is done.
    return hasCode(error, "too-large", "not-kept") ? NOT_KEPT : UNCONFIRMED;
  }
}

/** If the lease has ended, it returns the reply with the result that was stored first. */
async function keep(key: HeldKey, fields: object): Promise<Reply | undefined> {
  try {
    await send(key, "keep", { ...key.identity, ...fields });
    return undefined;
  } catch (error) {
    if (!hasCode(error, "lost", "repeated")) throw error;
    key.onLoss(error as FencepostError);
  }
  return await send(key, "keep-late", { ...key.terms, ...fields }).catch((error) => {
    if (!hasCode(error, "other-payload")) throw error;
    const problem = `the lease of ${key.endpoint.name} is lost, and its work is done, but the result was not stored`;
    throw failure("lost", `${problem}: ${messageOf(error)}`, error);
  });
}

/** Repeats the request for the time that the lease has now. Renewals add none: a proxy may cut only this request. */
async function send({ endpoint, watchdog }: HeldKey, operation: "keep" | "keep-late", fields: object): Promise<Reply> {
  const began = new Stopwatch();
  const limitMs = watchdog.remainingMs || LATE_MS;
  const timeoutMs = STORE_TIMEOUT_MS;
  let hasWarned = false;
  for (;;) {
    try {
      return await endpoint.failOver(() => endpoint.post(operation, fields, { timeoutMs }));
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

// Waits for a lease. The service does the waiting, within one long request, and `waitFor` repeats that request after a
// failure. An abort sends a second request to cancel the first, whose reply still tells whether the lock was granted.

import { randomUUID } from "node:crypto";
import type { Activities } from "./activities.js";
import { FencepostError, LeaseLostError, messageOf, UnavailableError, warn } from "./errors.js";
import { toSpan } from "./options.js";
import { decideRetry, type Failure } from "./retry.js";
import { backOff, pause, RETRY_MS } from "./stopwatch.js";
import { type Endpoint, type Reply, TIMEOUT_MS } from "./transport.js";

/** The longest wait of one request, and so the longest time that a dead connection goes unnoticed. */
const MAX_WAIT_MS = 600_000;
/** The shortest wait of a repeated request. With none at all, the service would give its store all the time it needs. */
const MIN_WAIT_MS = 250;
/** A request that fails after this time was waiting, and a proxy may have cut it for that. */
const WAITED_MS = 1000;
const CANCEL_REQUEST_TIMEOUT_MS = 1000;
/** After a cancellation, the client awaits the reply for this long, to release a grant. */
const CANCEL_TIMEOUT_MS = 5000;

/** A request for a lease, and what to do with its reply. */
export interface Acquisition<T> {
  activities: Activities;
  endpoint: Endpoint;
  operation: "take" | "campaign" | "begin";
  fields: object;
  /** How much longer than the wait timeout and `TIMEOUT_MS` the reply may take. */
  extraTimeMs?: number;
  /** Turns the reply into the result, and starts the lease if there is one. */
  accept(reply: Reply): Promise<T>;
  /** Releases a result that the caller no longer awaits. */
  discard(result: T): Promise<unknown> | undefined;
}

/** Waits for a lease. An abort rejects at once; the client then releases a late grant in the background. */
export function acquire<T>(acquisition: Acquisition<T>, waitMs = Infinity, callerSignal?: AbortSignal): Promise<T> {
  return new Promise((resolve, reject) => {
    callerSignal?.throwIfAborted();
    const { signal, end } = acquisition.activities.begin(callerSignal);
    signal.addEventListener("abort", () => reject(signal.reason));
    waitFor(acquisition, waitMs, signal)
      .then((result) => (signal.aborted ? acquisition.discard(result) : resolve(result)))
      .catch(reject)
      .finally(end);
  });
}

/** Whether the lease had ended when its grant arrived. */
export function isLateGrant(error: unknown): boolean {
  return error instanceof UnavailableError && error.cause instanceof LeaseLostError;
}

/** Repeats the request for as long as `decideRetry` says. */
async function waitFor<T>(acquisition: Acquisition<T>, waitMs: number, signal: AbortSignal): Promise<T> {
  const { endpoint, operation } = acquisition;
  const { transport } = endpoint;
  const hasTimeout = waitMs !== Infinity;
  const deadline = performance.now() + waitMs;
  let pausedMs = 0; // ends the wait even in a test that has stopped the clocks
  const remainingMs = () => Math.max(0, Math.min(deadline - performance.now(), waitMs - pausedMs));
  let wasQueued = false;
  let outage = { failures: 0, pauses: 0 };

  for (let leftMs = waitMs; ; leftMs = Math.max(remainingMs(), Math.min(waitMs, MIN_WAIT_MS))) {
    const began = performance.now();
    try {
      return await acquisition.accept(await request(acquisition, Math.min(leftMs, MAX_WAIT_MS), signal));
    } catch (error) {
      if (!(error instanceof FencepostError)) throw error;
      const failure: Failure = {
        code: error.code,
        hasWaited: performance.now() - began >= WAITED_MS,
        hadLongestWait: leftMs >= MAX_WAIT_MS,
        isLateGrant: isLateGrant(error),
      };
      wasQueued ||= failure.hasWaited && transport.hasConnected;
      outage.failures++;

      const retry = decideRetry(failure, {
        hasTimeout,
        hasTimeLeft: remainingMs() > 0,
        triesOnce: waitMs === 0,
        isCandidate: operation === "campaign",
        hasUntriedService: outage.failures < endpoint.servicesToTry(error),
        hasConnected: transport.hasConnected,
        hasFoundService: transport.hasReplied || wasQueued,
      });
      if (retry === "give_up") throw error;
      // A call with a wait timeout reports a lasting outage by its error.
      const hasWaitedForStore = retry === "rejoin" && error.code === "unavailable";
      const isFirstPause = retry === "pause" && outage.pauses === 0;
      if (!hasTimeout && (hasWaitedForStore || isFirstPause))
        warn(`the wait for ${endpoint.name} goes on: ${messageOf(error)}`);
      if (retry === "rejoin") outage = { failures: 0, pauses: 0 };
      if (retry === "pause") pausedMs += await backOff(outage.pauses++, remainingMs(), signal);
    }
  }
}

async function request(acquisition: Acquisition<unknown>, waitMs: number, signal: AbortSignal): Promise<Reply> {
  const { endpoint, operation, extraTimeMs = 0 } = acquisition;
  const fields = { wait: toSpan(waitMs), ...acquisition.fields };
  const timeoutMs = waitMs + extraTimeMs + TIMEOUT_MS;
  signal.throwIfAborted();
  const { transport, service } = endpoint;
  const id = randomUUID();
  const answered = new AbortController();
  let close = () => {};
  // To close the connection at once would lose a grant that is on its way.
  const cancel = async () => {
    const timer = setTimeout(() => close(), CANCEL_TIMEOUT_MS);
    answered.signal.addEventListener("abort", () => clearTimeout(timer));
    // The cancellation can overtake its request, and a load balancer can send it to another service.
    for (let pauseMs = 10; !answered.signal.aborted; pauseMs = Math.min(2 * pauseMs, RETRY_MS)) {
      const cancellation = { path: "cancel", fields: { request: id }, timeoutMs: CANCEL_REQUEST_TIMEOUT_MS };
      await transport.send(service, cancellation).catch(() => {});
      await pause(pauseMs, answered.signal);
    }
  };
  signal.addEventListener("abort", cancel);
  try {
    return await endpoint.post(operation, fields, { timeoutMs, id, onSent: (closeRequest) => (close = closeRequest) });
  } finally {
    signal.removeEventListener("abort", cancel);
    if (signal.aborted) answered.abort(); // ends the loop in `cancel`
  }
}

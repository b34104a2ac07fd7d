// Waits for a lease. The service does the waiting, within one long request, and `waitFor` repeats that request after a
// failure. An abort cancels the request, whose reply still tells whether the lock was granted.

import { type Activities, forwardAbort, Stop } from "./activities.js";
import type { Endpoint } from "./endpoint.js";
import { FencepostError, LeaseLostError, messageOf, UnavailableError, warn } from "./errors.js";
import { toSpan } from "./options.js";
import { decideRetry, type Failure } from "./retry.js";
import { backOff } from "./stopwatch.js";
import { type Reply, TIMEOUT_MS } from "./transport.js";

/** The longest wait of one request, and so the longest time that a dead connection goes unnoticed. */
const MAX_WAIT_MS = 600_000;
/** The shortest wait of a repeated request. With none at all, the service would give its store all the time it needs. */
const MIN_WAIT_MS = 250;
/** A request that fails after this time was waiting, and a proxy may have cut it for that. */
const WAITED_MS = 1000;

/** What only some requests for a lease need. */
export interface Extras {
  /** How much longer than the wait timeout and `TIMEOUT_MS` the reply may take. */
  extraTimeMs?: number;
  /** The locks of a request for several. It never queues, so its wait timeout only limits how long the store may take. */
  names?: readonly string[];
  /** Whether the wait timeout is zero only because earlier locks of the same call have used it up. */
  isOvertime?: boolean;
}

/** A request for a lease, and what to do with its reply. */
export interface Acquisition<T> extends Extras {
  activities: Activities;
  endpoint: Endpoint;
  operation: "take" | "campaign" | "begin";
  fields: object;
  /** Turns the reply into the result, and starts the lease if there is one. */
  accept(reply: Reply): Promise<T>;
  /** Releases a result that the caller no longer awaits. */
  discard(result: T): Promise<unknown> | undefined;
}

/** Waits for a lease. An abort rejects at once; the client then releases a late grant in the background. */
export function acquire<T>(acquisition: Acquisition<T>, waitMs = Infinity, callerSignal?: AbortSignal): Promise<T> {
  return new Promise((resolve, reject) => {
    callerSignal?.throwIfAborted();
    acquisition.activities.checkOpen();
    const stop = new Stop();
    const abort = (reason: unknown) => {
      reject(reason);
      stop.abort(reason);
    };
    const unlist = acquisition.activities.add({ stop: abort });
    const unlink = callerSignal && forwardAbort([callerSignal], { abort });
    const finish = async () => {
      try {
        const result = await waitFor(acquisition, waitMs, stop);
        if (stop.isStopped) await acquisition.discard(result);
        else resolve(result);
      } catch (error) {
        reject(error);
      }
      unlink?.();
      unlist();
    };
    void finish();
  });
}

/** Whether the lease had ended when its grant arrived. */
export function isLateGrant(error: unknown): boolean {
  return error instanceof UnavailableError && error.cause instanceof LeaseLostError;
}

/** Repeats the request for as long as `decideRetry` says. */
async function waitFor<T>(acquisition: Acquisition<T>, waitMs: number, stop: Stop): Promise<T> {
  const { endpoint, operation } = acquisition;
  const { transport } = endpoint;
  const hasTimeout = waitMs !== Infinity;
  const { clock } = endpoint.service;
  const now = () => performance.now() + (clock?.skippedMs ?? 0);
  const deadline = now() + waitMs;
  let pausedMs = 0; // ends the wait even in a test that has stopped the clocks
  const remainingMs = () => Math.max(0, Math.min(deadline - now(), waitMs - pausedMs));
  let wasQueued = false;
  let outage = { failures: 0, pauses: 0 };

  for (let leftMs = waitMs; ; leftMs = Math.max(remainingMs(), Math.min(waitMs, MIN_WAIT_MS))) {
    const began = now();
    try {
      return await acquisition.accept(await request(acquisition, Math.min(leftMs, MAX_WAIT_MS), stop));
    } catch (error) {
      if (stop.isStopped || !(error instanceof FencepostError)) throw error;
      const failure: Failure = {
        code: error.code,
        hasWaited: now() - began >= WAITED_MS,
        hadLongestWait: leftMs >= MAX_WAIT_MS && !acquisition.names,
        isLateGrant: isLateGrant(error),
      };
      wasQueued ||= failure.hasWaited && transport.hasConnected;
      outage.failures++;

      const retry = decideRetry(failure, {
        hasTimeout,
        hasTimeLeft: remainingMs() > 0,
        triesOnce: waitMs === 0 && !acquisition.isOvertime,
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
      if (retry === "pause") pausedMs += await backOff(outage.pauses++, remainingMs(), stop.signal);
    }
  }
}

function request(acquisition: Acquisition<unknown>, waitMs: number, stop: Stop): Promise<Reply> {
  const { endpoint, operation, extraTimeMs = 0 } = acquisition;
  const fields = { wait: toSpan(waitMs), ...acquisition.fields };
  return endpoint.post(operation, fields, { timeoutMs: waitMs + extraTimeMs + TIMEOUT_MS, stop, needsProtocol: true });
}

// Waits for a lease. The service does the waiting, within one long request, which `Wait` repeats after a
// failure. An abort cancels the request, whose reply still tells whether the lock was granted.

import { FencepostError, LeaseLostError, messageOf, UnavailableError, warn } from "../errors.js";
import { toSpan } from "../options.js";
import { type Activities, type Activity, forwardAbort, Stop } from "../runtime/activities.js";
import { backOff } from "../runtime/stopwatch.js";
import type { Endpoint } from "../service/endpoint.js";
import type { StoreClock } from "../service/store-clock.js";
import { type Reply, TIMEOUT_MS } from "../service/transport.js";
import { RenewedLease } from "./lease.js";
import { decideRetry, type Failure, type Retry } from "./retry.js";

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
export interface Acquisition<T> {
  activities: Activities;
  endpoint: Endpoint;
  operation: "take" | "campaign" | "begin";
  /** Each attempt sets `wait`. */
  fields: Record<string, unknown>;
  waitMs: number;
  extras: Extras;
  /** Turns the reply into the result. If that is a lease, the wait starts it. */
  accept(reply: Reply): T;
}

/** Waits for a lease. An abort rejects at once; the client then releases a late grant in the background. */
export function acquire<T>(acquisition: Acquisition<T>, signal: AbortSignal | undefined): Promise<T> {
  return new Promise((resolve, reject) => {
    signal?.throwIfAborted();
    acquisition.activities.checkOpen();
    void new Wait(acquisition, reject).run(resolve, signal);
  });
}

/** Whether the lease had ended when its grant arrived. */
export function isLateGrant(error: unknown): boolean {
  return error instanceof UnavailableError && error.cause instanceof LeaseLostError;
}

/** Sends the requests of one call. `onStop` rejects the call at once, but the wait goes on to release a late grant. */
class Wait<T> implements Activity {
  readonly #acquisition: Acquisition<T>;
  readonly #reject: (reason: unknown) => void;
  readonly #stop = new Stop();
  readonly #clock: StoreClock | undefined;
  readonly #deadline: number;
  /** When the latest request began, and how long it could wait. */
  #askedAt: number;
  #leftMs: number;
  /** The sum of the pauses between requests. It ends the wait even in a test that has stopped the clocks. */
  #pausedMs = 0;
  #wasQueued = false;
  /** How many requests have failed, and how often the call has paused, since it was last queued. */
  #failures = 0;
  #pauses = 0;

  constructor(acquisition: Acquisition<T>, reject: (reason: unknown) => void) {
    this.#acquisition = acquisition;
    this.#reject = reject;
    this.#clock = acquisition.endpoint.service.clock;
    this.#askedAt = this.#now();
    this.#leftMs = acquisition.waitMs;
    this.#deadline = this.#askedAt + acquisition.waitMs;
  }

  onStop(reason: unknown): void {
    this.#reject(reason);
    this.#stop.abort(reason);
  }

  async run(resolve: (result: T) => void, signal: AbortSignal | undefined): Promise<void> {
    const { activities, accept } = this.#acquisition;
    const id = activities.add(this);
    const unlink = signal && forwardAbort([signal], { abort: this.onStop.bind(this) });
    for (;;) {
      try {
        const result = accept(await this.#request());
        const lease = result instanceof RenewedLease ? result : undefined;
        const starting = lease?.start(activities);
        if (starting) await starting;
        if (this.#stop.isStopped) await lease?.release();
        else resolve(result);
        break;
      } catch (error) {
        if (await this.#prepareRetry(error)) continue;
        this.#reject(error);
        break;
      }
    }
    unlink?.();
    activities.remove(id);
  }

  #request(): Promise<Reply> {
    const { endpoint, operation, fields, extras } = this.#acquisition;
    const waitMs = Math.min(this.#leftMs, MAX_WAIT_MS);
    const timeoutMs = waitMs + (extras.extraTimeMs ?? 0) + TIMEOUT_MS;
    fields.wait = toSpan(waitMs);
    const fieldsAfterStart = () => ({ ...fields, wait: toSpan(Math.min(waitMs, this.#nextWaitMs())) });
    return endpoint.post(operation, fields, { timeoutMs, stop: this.#stop, needsProtocol: true, fieldsAfterStart });
  }

  /** Follows `decideRetry`, and returns whether to ask again. */
  async #prepareRetry(error: unknown): Promise<boolean> {
    if (this.#stop.isStopped || !(error instanceof FencepostError)) return false;
    const { endpoint, waitMs } = this.#acquisition;
    const retry = this.#decide(error);
    if (retry === "give_up") return false;

    // A call with a wait timeout reports a lasting outage by its error.
    const hasWaitedForStore = retry === "rejoin" && error.code === "unavailable";
    const isFirstPause = retry === "pause" && this.#pauses === 0;
    if (waitMs === Infinity && (hasWaitedForStore || isFirstPause))
      warn(`the wait for ${endpoint.name} goes on: ${messageOf(error)}`);
    if (retry === "rejoin") this.#failures = this.#pauses = 0;
    if (retry === "pause") this.#pausedMs += await backOff(this.#pauses++, this.#remainingMs(), this.#stop.signal);

    this.#askedAt = this.#now();
    this.#leftMs = this.#nextWaitMs();
    return true;
  }

  #decide(error: FencepostError): Retry {
    const { endpoint, operation, waitMs, extras } = this.#acquisition;
    const { transport } = endpoint;
    const failure: Failure = {
      code: error.code,
      hasWaited: this.#now() - this.#askedAt >= WAITED_MS,
      hadLongestWait: this.#leftMs >= MAX_WAIT_MS && !extras.names,
      isLateGrant: isLateGrant(error),
    };
    this.#wasQueued ||= failure.hasWaited && transport.hasConnected;
    this.#failures++;

    return decideRetry(failure, {
      hasTimeout: waitMs !== Infinity,
      hasTimeLeft: this.#remainingMs() > 0,
      triesOnce: waitMs === 0 && !extras.isOvertime,
      isCandidate: operation === "campaign",
      hasUntriedService: this.#failures < endpoint.servicesToTry(error),
      hasConnected: transport.hasConnected,
      hasFoundService: transport.hasReplied || this.#wasQueued,
    });
  }

  #nextWaitMs(): number {
    return Math.max(this.#remainingMs(), Math.min(this.#acquisition.waitMs, MIN_WAIT_MS));
  }

  #remainingMs(): number {
    return Math.max(0, Math.min(this.#deadline - this.#now(), this.#acquisition.waitMs - this.#pausedMs));
  }

  #now(): number {
    return performance.now() + (this.#clock?.skippedMs ?? 0);
  }
}

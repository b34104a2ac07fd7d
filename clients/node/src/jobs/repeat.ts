import { BusyError, FencepostError, hasCode, isCausedByClose, messageOf, UnavailableError, warn } from "../errors.js";
import type { Repeating } from "../options.js";
import type { Activities } from "../runtime/activities.js";
import { pause, Stopwatch } from "../runtime/stopwatch.js";

/** The pause after an error, so that work which fails at once leaves the lock to others. */
const PAUSE_MS = 1000;
/** An outdated service ends a call only this soon after its start. Later, it was rolled back, and may return. */
const AT_START_MS = 10_000;
/** No later attempt can overcome these problems. */
const FATAL = new Set([
  "invalid",
  "unauthorized",
  "forbidden",
  "not-found",
  "method",
  "mismatch",
  "too-large",
  "closed",
]);

type Next = "again" | "done";

/** Waits for the lease, and returns the work to run under it, or nothing if there is none to do this time. */
export type Acquire = (stop: AbortSignal) => Promise<(() => Promise<Next>) | undefined>;

type Sleep = (milliseconds: number, signal: AbortSignal) => Promise<void>;

/** Calls `acquire` and then the work that it returns, until that work is done, the signal aborts or the client closes. */
export async function repeat(
  name: string,
  options: Repeating,
  activities: Activities,
  acquire: Acquire,
  sleep: Sleep = pause,
): Promise<void> {
  const { onError = (error) => warn(`${name} has failed, and goes on: ${messageOf(error)}`) } = options;
  const { signal, end } = activities.begin(options.signal);
  await repeatUntil(signal, onError, acquire, sleep).finally(end);
}

async function repeatUntil(
  signal: AbortSignal,
  onError: (error: unknown) => void,
  acquire: Acquire,
  sleep: Sleep,
): Promise<void> {
  const started = new Stopwatch();
  let outage: "outage" | "outdated" | undefined;
  for (let isFirst = true; !signal.aborted; isFirst = false) {
    let work: (() => Promise<Next>) | undefined;
    try {
      work = await acquire(signal);
      outage = undefined;
      if ((await work?.()) === "done") return;
    } catch (error) {
      if (signal.aborted && isCausedByStop(error, signal.reason)) return;
      const isFromAcquire = !work;
      if (isFromAcquire && error instanceof FencepostError && FATAL.has(error.code)) throw error;
      const isOutdated = isFromAcquire && hasCode(error, "outdated");
      if (isOutdated && isFirst && started.elapsedMs < AT_START_MS) throw error;

      const isBusy = isFromAcquire && error instanceof BusyError;
      const isOutage = isFromAcquire && error instanceof UnavailableError;
      const kind = isOutdated ? "outdated" : "outage";
      const isAlreadyReported = isOutage && outage === kind;
      outage = isOutage ? kind : undefined;
      if (!isBusy && !isAlreadyReported) onError(error);
      await sleep(PAUSE_MS, signal);
    }
  }
}

function isCausedByStop(error: unknown, reason: unknown): boolean {
  return error === reason || (error as Error | null)?.name === "AbortError" || isCausedByClose(error);
}

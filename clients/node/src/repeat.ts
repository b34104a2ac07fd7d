import type { Activities } from "./activities.js";
import { BusyError, FencepostError, LeaseLostError, messageOf, UnavailableError, warn } from "./errors.js";
import type { Repeating } from "./options.js";
import { pause } from "./stopwatch.js";

/** The pause after an error, so that work which fails at once leaves the lock to others. */
const PAUSE_MS = 1000;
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
type Acquire = (stop: AbortSignal) => Promise<(() => Promise<Next>) | undefined>;

/** Calls `acquire` and then the work that it returns, until that work is done, the signal aborts or the client closes. */
export async function repeat(
  name: string,
  options: Repeating,
  activities: Activities,
  acquire: Acquire,
): Promise<void> {
  const { onError = (error) => warn(`${name} has failed, and goes on: ${messageOf(error)}`) } = options;
  const { signal, end } = activities.begin(options.signal);
  await repeatUntil(signal, onError, acquire).finally(end);
}

async function repeatUntil(signal: AbortSignal, onError: (error: unknown) => void, acquire: Acquire): Promise<void> {
  let isInOutage = false;
  while (!signal.aborted) {
    let work: (() => Promise<Next>) | undefined;
    try {
      work = await acquire(signal);
      isInOutage = false;
      if ((await work?.()) === "done") return;
    } catch (error) {
      if (signal.aborted && isCausedByStop(error, signal.reason)) return;
      const isFromAcquire = !work;
      if (isFromAcquire && error instanceof FencepostError && FATAL.has(error.code)) throw error;
      const isBusy = isFromAcquire && error instanceof BusyError;
      const isOutage = isFromAcquire && error instanceof UnavailableError;
      const isAlreadyReported = isOutage && isInOutage;
      isInOutage = isOutage;
      if (!isBusy && !isAlreadyReported) onError(error);
      await pause(PAUSE_MS, signal);
    }
  }
}

function isCausedByStop(error: unknown, reason: unknown): boolean {
  const isClosed = reason instanceof FencepostError && reason.code === "closed";
  return (
    error === reason || (error as Error | null)?.name === "AbortError" || (isClosed && error instanceof LeaseLostError)
  );
}

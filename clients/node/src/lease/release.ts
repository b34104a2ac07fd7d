// Tells the service that a lease has ended. The caller waits a few seconds for that, and the rest happens in the
// background.

// Under jsdom, the global `setTimeout` returns a number, which has no `unref`.
import { setTimeout } from "node:timers";
import { hasCode, LeaseLostError, messageOf, UnavailableError, warn } from "../errors.js";
import { backOff, Stopwatch } from "../runtime/stopwatch.js";
import type { Endpoint } from "../service/endpoint.js";
import { hasUnknownOutcome, STORE_TIMEOUT_MS } from "../service/transport.js";
import type { Watch } from "./watchdog.js";

/** A release only saves others the wait for the TTL, so it does not hold the caller up for long. */
const RELEASE_TIMEOUT_MS = 5000;
/**
 * If another release has given up within the last `RECENTLY_MS`, this one makes a single short attempt. Otherwise the
 * waits of nested blocks would add up to more than Docker allows for a stop.
 */
const SHORT_TIMEOUT_MS = 500;
const RECENTLY_MS = 2000;
const BACKGROUND_PAUSE_MS = 2000;

export type ReleaseOperation = "release" | "resign" | "leave" | "finish";

export interface Release {
  endpoint: Endpoint;
  operation: ReleaseOperation;
  fields: object;
  /** The lease's watchdog, which no longer renews it, but still knows how long it lasts. */
  watchdog: Watch;
  isLost: boolean;
}

export async function sendRelease(release: Release): Promise<void> {
  const { endpoint, operation, fields, watchdog, isLost } = release;
  const { transport } = endpoint;
  // A run without a recorded end counts as failed, so it always gets the full wait.
  const isRun = operation === "finish";
  const isWorthWaiting = isRun || !isLost;
  const isShort = !isRun && (transport.sinceReleaseGaveUp?.elapsedMs ?? Infinity) < RECENTLY_MS;

  const began = new Stopwatch();
  let pausedMs = 0; // ends the wait even in a test that has stopped the clocks
  const remainingMs = () => (isShort ? 0 : RELEASE_TIMEOUT_MS - Math.floor(Math.max(began.elapsedMs, pausedMs)));
  let mayHaveReleased = false;
  let timeoutMs = isShort ? SHORT_TIMEOUT_MS : RELEASE_TIMEOUT_MS;

  for (let asked = 1, pauses = 0; ; asked++) {
    try {
      await endpoint.post(operation, fields, { timeoutMs });
      return;
    } catch (error) {
      mayHaveReleased ||= hasUnknownOutcome(error);
      if (endpoint.hasServiceLeft(error, asked, { waitsForStore: true })) continue;

      // The renewals have ended with the work, so a lease that runs out before its release arrives is no loss.
      // The end of a run counts even then, so it is rejected only for a real loss.
      const mayHaveRunOut = !isRun && watchdog.remainingMs === 0;
      if (error instanceof LeaseLostError && (mayHaveReleased || mayHaveRunOut)) return;
      if (!(error instanceof UnavailableError)) throw error;

      const isOver = remainingMs() <= 0;
      if (isOver) transport.sinceReleaseGaveUp = new Stopwatch();
      // The service tries to end a run for longer than the caller waits, so the store's error may only come later.
      const isReasonKnown = !isRun || hasCode(error, "unavailable");
      if (isOver || !isWorthWaiting) {
        repeatInBackground(release, began, isReasonKnown);
        throw error;
      }
      pausedMs += await backOff(pauses++);
      timeoutMs = Math.max(remainingMs(), SHORT_TIMEOUT_MS);
      asked = 0;
    }
  }
}

export function warnOfFailedRelease(name: string, error: unknown): void {
  warn(`${name} may stay locked until its TTL is over: ${messageOf(error)}`);
}

/**
 * Repeats the release for a whole TTL, unless the process ends first. Even a lost lease can last that long, since a
 * renewal may only have lost its reply.
 *
 * `isReasonKnown` is false for a run whose caller has not seen the store's own error. The first attempt that gets that
 * error then logs it.
 */
function repeatInBackground(release: Release, began: Stopwatch, isReasonKnown: boolean): void {
  const { endpoint, operation, fields, watchdog } = release;
  const timeoutMs = operation === "finish" ? STORE_TIMEOUT_MS : RELEASE_TIMEOUT_MS;
  const attempt = () => endpoint.post(operation, fields, { timeoutMs, isInBackground: true });
  const repeat = async () => {
    try {
      await endpoint.failOver(attempt, { waitsForStore: true });
    } catch (error) {
      const isNewLoss = operation === "finish" && error instanceof LeaseLostError && !release.isLost;
      if (isNewLoss) warn(`a run of ${endpoint.name} may have been taken over: ${messageOf(error)}`);
      const hasReason = hasCode(error, "unavailable");
      if (hasReason && !isReasonKnown) warnOfFailedRelease(endpoint.name, error);
      const mayHelp = error instanceof UnavailableError && began.elapsedMs < watchdog.longestValidityMs;
      if (mayHelp) repeatInBackground(release, began, isReasonKnown || hasReason);
    }
  };
  setTimeout(repeat, BACKGROUND_PAUSE_MS).unref();
}

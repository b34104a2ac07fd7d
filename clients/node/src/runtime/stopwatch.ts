import { setTimeout as sleep } from "node:timers/promises";

/** The pause after a failed request, and between renewals of a lease that would end with the service. */
export const RETRY_MS = 250;

/** Measures with two clocks: the monotonic one stops while the machine sleeps, and the wall clock can go back. */
export class Stopwatch {
  readonly #monotonic = performance.now();
  readonly #wall = Date.now();

  get elapsedMs(): number {
    return Math.max(performance.now() - this.#monotonic, Date.now() - this.#wall);
  }
}

/** A test that fakes the timers later does not replace this one. */
const realSleep = sleep;

/**
 * Sleeps after `pauses` earlier pauses, for up to twice `RETRY_MS`. The first are short, because a load balancer may
 * send the next attempt to a service that is well. Returns the length of the pause, which the caller counts towards its
 * time limit, since that limit would never come in a test that has stopped the clocks.
 */
export async function backOff(pauses: number, limitMs = Infinity, signal?: AbortSignal): Promise<number> {
  const pauseMs = Math.ceil(Math.min(Math.min(10 * 2 ** pauses, RETRY_MS) * (1 + Math.random()), limitMs));
  await realSleep(pauseMs, undefined, { signal }).catch(() => {});
  return pauseMs;
}

/** Sleeps, but returns as soon as `signal` aborts. */
export function pause(milliseconds: number, signal?: AbortSignal): Promise<void> {
  return sleep(milliseconds, undefined, { signal }).catch(() => {});
}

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

/**
 * The pause after `pauses` earlier ones, up to twice `RETRY_MS`. The first are short, because a load balancer may send
 * the next attempt to a service that is well.
 */
export function backoffMs(pauses: number): number {
  return Math.min(10 * 2 ** pauses, RETRY_MS) * (1 + Math.random());
}

/** Sleeps, but returns as soon as `signal` aborts. */
export function pause(milliseconds: number, signal?: AbortSignal): Promise<void> {
  return sleep(milliseconds, undefined, { signal }).catch(() => {});
}

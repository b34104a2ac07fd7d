// Follows the time of a `memory:` store, which a test can move. The clocks of this process stay as they are, because its
// other clients may use real stores.

import { forwardAbort } from "../runtime/activities.js";
import { pause, Stopwatch } from "../runtime/stopwatch.js";

/** Timers stand still while the machine sleeps, so a wait for a tick reads the clocks this often. */
const READ_CLOCKS_MS = 10_000;

/** What the clients of one `memory:` store must do when its time moves. */
export class StoreClock {
  /** How far the store is ahead. It grows before the store moves, so a wait that the move ends already counts it. */
  skippedMs = 0;
  readonly timers = new Set<JobTimer>();
  /** Each renews all leases of one client at once, which reports those that are lost. */
  readonly clients = new Set<() => Promise<unknown>>();
}

/** The clock of one scheduled job. */
export class JobTimer {
  /** How long tests have waited for the job since it last slept. */
  awaitedMs = 0;
  readonly #clock: StoreClock | undefined;
  #skippedMs = 0;
  /** Only set during a sleep. */
  #leftMs: (() => number) | undefined;
  #wake: AbortController | undefined;

  constructor(clock: StoreClock | undefined) {
    this.#clock = clock;
    clock?.timers.add(this);
  }

  get isAsleep(): boolean {
    return this.#leftMs !== undefined && this.#leftMs() > 0;
  }

  /** Returns a function that tells the time since this call. */
  stopwatch(): () => number {
    const began = new Stopwatch();
    const skippedBeforeMs = this.#skippedMs;
    return () => began.elapsedMs + this.#skippedMs - skippedBeforeMs;
  }

  /** Returns early if `signal` aborts. */
  async sleep(milliseconds: number, signal: AbortSignal): Promise<void> {
    const sleptMs = this.stopwatch();
    const leftMs = () => milliseconds - sleptMs();
    this.#leftMs = leftMs;
    this.awaitedMs = 0;
    while (leftMs() > 0 && !signal.aborted) {
      this.#wake = new AbortController();
      const unlink = forwardAbort([signal], this.#wake);
      await pause(Math.min(Math.ceil(leftMs()), READ_CLOCKS_MS), this.#wake.signal).finally(unlink);
    }
    this.#leftMs = undefined;
  }

  skip(milliseconds: number): void {
    this.#skippedMs += milliseconds;
    this.#wake?.abort();
  }

  end(): void {
    this.#clock?.timers.delete(this);
  }
}

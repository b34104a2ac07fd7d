// The wait of `fenced` for a locked row, or for its turn under a shared lease. It consists of attempts that the server ends
// after a slice of time, because no signal can cancel a request.

import { BusyError, warn } from "../../errors.js";
import type { Stopwatch } from "../../runtime/stopwatch.js";
import type { Adapter } from "../adapters/adapter.js";
import type { ServerError } from "../server-errors.js";

/** A call waits this long whatever `waitMs` is, since the last holder may just be committing. */
const FIRST_WAIT_MS = 1000;
/** For a library that hides its driver's timeout. */
const ASSUMED_TIMEOUT_MS = 1000;

export class RowWait {
  readonly #waitMs: number;
  readonly #began: Stopwatch;
  readonly #adapter: Adapter;
  /** The sum of the slices that have run out. It ends the wait even in a test that has stopped the clocks. */
  #waitedMs = 0;
  #sliceMs = 0;
  #hasWarned = false;

  /** `waitMs` counts from `began`, so it includes the wait for the locks. */
  constructor(waitMs: number, began: Stopwatch, adapter: Adapter) {
    this.#waitMs = waitMs;
    this.#began = began;
    this.#adapter = adapter;
  }

  get hasBegun(): boolean {
    return this.#waitedMs > 0;
  }

  /** Returns the fields for the next advance. Call it with a connection at hand, which tells the driver's timeout. */
  nextSlice(): { wait_ms: number; waited_ms: number } {
    // One request can wait twice for its turn, and once for a row.
    const longestMs = Math.min(FIRST_WAIT_MS, (this.#adapter.timeoutMs ?? ASSUMED_TIMEOUT_MS) / 4);
    const neededMs = Math.max(this.#leftMs, FIRST_WAIT_MS - this.#waitedMs, 1);
    this.#sliceMs = Math.ceil(Math.min(longestMs, neededMs));
    return { wait_ms: this.#sliceMs, waited_ms: this.#waitedMs };
  }

  /** Call it when a slice has run out. It throws if the wait is over. */
  noteBusy({ message, hint, detail }: ServerError, cause: unknown): void {
    this.#waitedMs += this.#sliceMs;
    if (this.#waitedMs < FIRST_WAIT_MS) return;
    const problem = `${message}; ${hint}`;
    if (this.#leftMs <= 0) throw new BusyError("busy", problem, { lock: detail ?? "", cause });
    if (!this.#hasWarned) warn(`fenced is waiting, because ${problem}`);
    this.#hasWarned = true;
  }

  get #leftMs(): number {
    return this.#waitMs - Math.max(this.#began.elapsedMs, this.#waitedMs);
  }
}

import { type FencepostError, failure } from "../errors.js";
import { IdTable } from "./id-table.js";

/** Work that goes on for longer must not block `close`. */
const CLOSE_TIMEOUT_MS = 10_000;

/** A call that its caller or `close` can stop. */
export interface Call {
  readonly signal: AbortSignal;
  end(): void;
}

/** What `close` does with a call or a lease. */
export interface Activity {
  /** Called by each call of `close`. The client stays open until the first call's promise, if any, is fulfilled. */
  onDrain?(reason: FencepostError): Promise<void> | undefined;
  /** Called when the client begins to refuse calls. */
  onStop?(reason: FencepostError): void;
  /** Called if it has not ended when `close` stops waiting. */
  onAbandon?(): void;
  /** Called when a test has moved the store's time or ended a lease. */
  onStoreChange?(): Promise<void>;
}

/** Like an `AbortController` with one listener, which is far cheaper to create. */
export class Stop {
  isStopped = false;
  reason: unknown;
  onStop: (() => void) | undefined;
  #aborter: AbortController | undefined;

  get signal(): AbortSignal {
    this.#aborter ??= new AbortController();
    if (this.isStopped) this.#aborter.abort(this.reason);
    return this.#aborter.signal;
  }

  abort(reason: unknown): void {
    if (this.isStopped) return;
    this.isStopped = true;
    this.reason = reason;
    this.#aborter?.abort(reason);
    this.onStop?.();
  }
}

/** The calls and leases of one client, so that `close` can stop them and await their end. */
export class Activities {
  readonly #open = new IdTable<Activity>();
  #isClosed = false;
  #onIdle: (() => void) | undefined;

  /** Throws if the client is closed. */
  checkOpen(): void {
    if (this.#isClosed) throw closed();
  }

  /** Lists an activity, and returns its id for `remove`. */
  add(activity: Activity): number {
    return this.#open.add(activity);
  }

  remove(id: number): void {
    this.#open.delete(id);
    if (this.#open.size === 0) this.#onIdle?.();
  }

  /** Lists a call. Its signal aborts with `signal`, and as soon as `close` begins. */
  begin(signal: AbortSignal | undefined): Call {
    this.checkOpen();
    const either = new AbortController();
    const unlink = forwardAbort([signal], either);
    const abort = (reason: FencepostError) => void either.abort(reason);
    const id = this.add({ onDrain: abort, onStop: abort });
    const end = () => {
      unlink();
      this.remove(id);
    };
    return { signal: either.signal, end };
  }

  /** Renews all leases at once, so that their holders know of any loss. */
  readonly renewAll = (): Promise<unknown> =>
    Promise.all(this.#open.values().map((activity) => activity.onStoreChange?.()));

  /** Tells the activities that `close` is being called. Returns what it has to wait for while the client is open. */
  drain(reason = closed()): Promise<void>[] {
    return this.#open.values().flatMap((activity) => activity.onDrain?.(reason) ?? []);
  }

  /** Stops all activities, and waits for their end. Returns whether they have all ended. */
  async close(): Promise<boolean> {
    const reason = closed();
    const draining = this.drain(reason);
    if (draining.length > 0) await Promise.all(draining);

    this.#isClosed = true;
    for (const activity of this.#open.values()) activity.onStop?.(reason);
    if (this.#open.size === 0) return true;
    const { promise, resolve } = Promise.withResolvers<void>();
    this.#onIdle = resolve;
    const timer = setTimeout(resolve, CLOSE_TIMEOUT_MS);
    await promise;
    clearTimeout(timer);
    const unfinished = this.#open.values();
    for (const activity of unfinished) activity.onAbandon?.();
    return unfinished.length === 0;
  }
}

export function closed(): FencepostError {
  return failure("closed", "the client is closed; open another one");
}

/** Aborts `target` with each of the signals, until the returned function is called. `AbortSignal.any` cannot be undone. */
export function forwardAbort(
  signals: readonly (AbortSignal | undefined)[],
  target: Pick<AbortController, "abort">,
): () => void {
  const abort = () => target.abort(signals.find((signal) => signal?.aborted)?.reason);
  if (signals.some((signal) => signal?.aborted)) abort();
  for (const signal of signals) signal?.addEventListener("abort", abort);
  return () => {
    for (const signal of signals) signal?.removeEventListener("abort", abort);
  };
}

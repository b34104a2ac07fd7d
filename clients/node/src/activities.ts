import { type FencepostError, failure } from "./errors.js";

/** Work that goes on for longer must not block `close`. */
const CLOSE_TIMEOUT_MS = 10_000;

/** A call that its caller or `close` can stop. */
export interface Call {
  readonly signal: AbortSignal;
  end(): void;
}

/** What `close` does with a call or a lease. */
export interface Activity {
  /** Called when `close` begins. */
  stop(reason: FencepostError): void;
  /** Called if it has not ended when `close` stops waiting. */
  abandon?(): void;
}

/** The calls and leases of one client, so that `close` can stop them and await their end. */
export class Activities {
  readonly #open = new Set<Activity>();
  #isClosed = false;
  #onIdle: (() => void) | undefined;

  /** Throws if the client is closed. */
  checkOpen(): void {
    if (this.#isClosed) throw closed();
  }

  /** Lists an activity until the returned function is called. */
  add(activity: Activity): () => void {
    this.#open.add(activity);
    return () => {
      this.#open.delete(activity);
      if (this.#open.size === 0) this.#onIdle?.();
    };
  }

  /** Lists a call. Its signal aborts with `signal`, and at `close`. */
  begin(signal: AbortSignal | undefined): Call {
    this.checkOpen();
    const either = new AbortController();
    const unlink = forwardAbort([signal], either);
    const remove = this.add({ stop: (reason) => either.abort(reason) });
    const end = () => {
      unlink();
      remove();
    };
    return { signal: either.signal, end };
  }

  /** Stops all activities, and waits for their end. Returns whether they have all ended. */
  async close(): Promise<boolean> {
    this.#isClosed = true;
    const reason = closed();
    for (const activity of [...this.#open]) activity.stop(reason);
    if (this.#open.size === 0) return true;
    let timer: NodeJS.Timeout | undefined;
    await new Promise<void>((resolve) => {
      this.#onIdle = resolve;
      timer = setTimeout(resolve, CLOSE_TIMEOUT_MS);
    });
    clearTimeout(timer);
    const unfinished = [...this.#open];
    for (const activity of unfinished) activity.abandon?.();
    return unfinished.length === 0;
  }
}

export function closed(): FencepostError {
  return failure("closed", "the client is closed; open another one");
}

/** Aborts `target` with each of the signals, until the returned function is called. In Node 20, `AbortSignal.any` leaks. */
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

// Finds work that waits for a lock which it holds itself. Many independent callers can share one client, so the client
// has to know who awaits a call, and V8's async stack trace tells it: https://v8.dev/docs/stack-trace-api#async-stack-traces
// AsyncLocalStorage would also report calls that the work has started without awaiting them, which block nothing.

import { setImmediate } from "node:timers/promises";
import { warn } from "../errors.js";
import { finished } from "./unfinished.js";
import type { Work } from "./work.js";

/** A test that fakes the timers later does not replace this one. */
const realImmediate = setImmediate;
const MARKER = "fencepostHoldsThisLock";

/** Calls and awaits some work, and so appears in the stack trace of everything that this work awaits. */
type Frame = <T>(work: () => T | PromiseLike<T>) => Promise<T>;

/** Warns once of a nested call. That is no error, since a timeout or the loss of the outer lease can end its wait. */
export class NestingCheck {
  /** The locks under which work is running. The readers of a lock share one frame. */
  readonly #held = new Map<string, { frame: Frame; holders: number }>();
  #hasWarned = false;

  /** Returns `work` in a form that runs to its end, and counts as the holder of these locks until then. */
  holding<Held, T>(locks: readonly string[], work: Work<Held, T>): (held: Held) => Promise<T> {
    return async (held) => {
      const frame = this.#held.get(locks[0] as string)?.frame ?? newFrame();
      for (const lock of locks) {
        const entry = this.#held.get(lock);
        if (entry) entry.holders++;
        else this.#held.set(lock, { frame, holders: 1 });
      }
      try {
        return await finished<T>(await frame(() => work(held)), held);
      } finally {
        for (const lock of locks) {
          const entry = this.#held.get(lock);
          if (entry && --entry.holders === 0) this.#held.delete(lock);
        }
      }
    };
  }

  /** Whether the work under this lock has called the code that runs now. */
  isCalledUnder(lock: string): boolean {
    const frame = this.#held.get(lock)?.frame;
    return frame !== undefined && isInStackTrace(frame);
  }

  /** Returns the outcome of `wait`, and warns in the meantime if a holder of this lock awaits it. */
  watch<T>(lock: string, wait: Promise<T>): Promise<T> {
    const frame = this.#held.get(lock)?.frame;
    return frame && !this.#hasWarned ? this.#warnIfNested(lock, frame, wait) : wait;
  }

  async #warnIfNested<T>(lock: string, frame: Frame, wait: Promise<T>): Promise<T> {
    // Only after this pause does the stack trace consist of the functions that await the call.
    await Promise.race([wait, realImmediate()]);
    if (!this.#hasWarned && isInStackTrace(frame)) {
      this.#hasWarned = true;
      warn(
        `a call waits for ${lock}, which the work around it already holds; locks are not re-entrant, not even for ` +
          "readers, so the call can wait forever; pass the lease to the inner function instead; fenced takes " +
          "its own locks, so give it the outer one as its option lease, or name all rows in one call",
      );
    }
    return wait;
  }
}

export function newFrame(): Frame {
  return async function underLock(work) {
    return await work();
  };
}

/** A stack trace shows only names. The frame has a name of its own just for this moment, so users' traces stay alike. */
export function isInStackTrace(frame: Frame): boolean {
  const { name } = frame;
  const { stackTraceLimit } = Error;
  Object.defineProperty(frame, "name", { value: MARKER });
  Reflect.set(Error, "stackTraceLimit", Infinity); // an assignment would throw under --frozen-intrinsics
  try {
    return String(new Error().stack).includes(MARKER);
  } catch {
    // The application's `Error.prepareStackTrace` has thrown. If that failed the call, nobody would release its lock.
    return false;
  } finally {
    Reflect.set(Error, "stackTraceLimit", stackTraceLimit);
    Object.defineProperty(frame, "name", { value: name });
  }
}

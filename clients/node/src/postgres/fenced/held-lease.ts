// A lease that the caller of `fenced` already holds, such as a leader's.
//
// All calls under it have the same fence, so the database lets them take turns. They also do so here, or each waiting
// call would occupy a connection.

import { setImmediate } from "node:timers/promises";
import { BusyError, type FencepostError, failure } from "../../errors.js";
import { RenewedLease, SHARED_LEASES } from "../../lease/lease.js";
import { type Several, SeveralLeases } from "../../lease/several.js";
import { forwardAbort } from "../../runtime/activities.js";
import { Alarm } from "../../runtime/alarm.js";
import { Turns } from "../../runtime/turns.js";
import { NestingCheck } from "../../work/nesting.js";

/** A test that fakes the timers later does not replace this one. */
const realImmediate = setImmediate;
const KNOWN = new WeakMap<object, HeldLease>();
/** What `fenced` has passed to its work. */
export const FENCED_HOLDINGS = new WeakSet<object>();

export class HeldLease {
  /** What the work gets. */
  readonly held: Several;
  readonly confirm: () => Promise<void>;
  readonly lossSignal: AbortSignal;
  readonly #turns = new Turns<object>();
  /** Knows the running work on any database, while `#nestingOn` tells the databases apart. */
  readonly #nesting = new NestingCheck();
  readonly #nestingOn = new WeakMap<object, NestingCheck>();

  /** Refuses a lease that would not protect the rows. */
  static of(lease: unknown): HeldLease {
    if (FENCED_HOLDINGS.has(lease as object)) throw nestedCall();
    if (!(lease instanceof RenewedLease || lease instanceof SeveralLeases)) {
      throw failure(
        "invalid",
        "the option lease needs the object that Fencepost has given you, and not a copy or a part of it",
      );
    }
    if (SHARED_LEASES.has(lease)) {
      const advice = "take the lock without shared or permits, or let fenced take a lock for each row";
      throw failure(
        "invalid",
        `others hold this lock at the same time, so its lease cannot protect a write; ${advice}`,
      );
    }
    const known = KNOWN.get(lease) ?? new HeldLease(lease);
    KNOWN.set(lease, known);
    return known;
  }

  private constructor(lease: RenewedLease | SeveralLeases) {
    const isSeveral = lease instanceof SeveralLeases;
    const fences = new Map(
      isSeveral ? lease.names.map((name) => [name, lease.fence(name)]) : [[lease.lockName(), lease.fence]],
    );
    const names = [...fences.keys()];
    const release = () =>
      Promise.reject(failure("invalid", "the work of fenced cannot release the lease that it runs under"));
    this.held = {
      names,
      get signal() {
        return lease.signal;
      },
      fence(name) {
        const fence = fences.get(name);
        if (fence !== undefined) return fence;
        throw failure(
          "invalid",
          `the lease is not one of ${name}; pass a lease that has the locks of all rows, or none`,
        );
      },
      check: lease.check,
      release,
      [Symbol.asyncDispose]: release,
    };
    this.confirm = () => lease.confirm();
    this.lossSignal = isSeveral ? lease.signal : lease.lossSignal();
    FENCED_HOLDINGS.add(this.held);
  }

  /** Runs `use` when the earlier calls on `db` have ended. */
  inTurn<T>(db: object, waitMs: number, signal: AbortSignal | undefined, use: () => Promise<T>): Promise<T> {
    return this.#turns.take(db, async (earlier) => {
      if (earlier) {
        await realImmediate(); // now the stack trace consists of the functions that await this call
        if (this.#nestingOn.get(db)?.isCalledUnder(this.held.names[0] as string)) throw nestedCall();
        await this.#waitFor(earlier, waitMs, signal);
      }
      return await use();
    });
  }

  /** Runs the work of a call, so that `isNested` can find it. */
  mark<T>(db: object, work: () => T | PromiseLike<T>): Promise<T> {
    const { names } = this.held;
    const onDb = this.#nestingOn.get(db) ?? new NestingCheck();
    this.#nestingOn.set(db, onDb);
    return this.#nesting.holding(names, onDb.holding(names, work))(undefined);
  }

  /** Whether the work of a call under this lease awaits the code that runs now. */
  isNested(): boolean {
    return this.#nesting.isCalledUnder(this.held.names[0] as string);
  }

  async #waitFor(earlier: Promise<unknown>, waitMs: number, signal: AbortSignal | undefined): Promise<void> {
    const lock = this.held.names[0] as string;
    const problem = `another fenced call under this lease of ${lock} is still running, so the work has not run`;
    const { promise, reject } = Promise.withResolvers<never>();
    const unlink = forwardAbort([signal], { abort: reject });
    const timeOut = () => reject(new BusyError("busy", problem, { lock }));
    const alarm = waitMs === Infinity ? undefined : new Alarm("request", Math.max(waitMs, 0), timeOut);
    try {
      await Promise.race([earlier, promise]);
    } finally {
      unlink();
      alarm?.cancel();
    }
  }
}

export function nestedCall(): FencepostError {
  return failure(
    "invalid",
    "this call is inside another fenced call under the same lease, and would wait for it forever; name all rows in the " +
      "outer call, and pass its tx to the inner function",
  );
}

// Limits the time for which `fenced` holds its locks without a connection. No pool lets a caller leave its queue, so a
// connection that comes too late is given back unused.

import { failure, warn } from "../../errors.js";
import { forwardAbort } from "../../runtime/activities.js";
import { Alarm } from "../../runtime/alarm.js";
import type { Adapter } from "../adapters/adapter.js";

/** A shorter wait is normal, so it is allowed whatever `waitMs` is. */
const USUAL_WAIT_MS = 1000;
const ADVICE = "enlarge the pool, or look for code that keeps a connection while it calls fenced";
const HAS_WARNED = new WeakSet<object>();

export class PoolWait {
  readonly #outcome = Promise.withResolvers<unknown>();
  readonly #alarms: Alarm[];
  readonly #unlink: () => void;
  #hasGivenUp = false;

  /** `leftMs` is what is left of `waitMs`. It ends only the wait for an exhausted pool, and not that for a slow login. */
  constructor(db: object, adapter: Adapter, leftMs: number, signals: (AbortSignal | undefined)[]) {
    const giveUp = (reason: unknown) => {
      this.#hasGivenUp = true;
      this.#outcome.reject(reason);
    };
    const timeOut = () => {
      const problem = "the pool had no free connection within waitMs, so the work has not run";
      if (adapter.isExhausted?.()) giveUp(failure("unavailable", `${problem}; ${ADVICE}`));
    };
    const warnOnce = () => {
      if (this.#hasGivenUp || HAS_WARNED.has(db)) return;
      HAS_WARNED.add(db);
      warn(`fenced holds its locks, and has waited a second for a connection; if the database is well, ${ADVICE}`);
    };
    this.#unlink = forwardAbort(signals, { abort: giveUp });
    this.#alarms = [new Alarm("request", USUAL_WAIT_MS, warnOnce)];
    if (leftMs !== Infinity) this.#alarms.push(new Alarm("request", Math.max(leftMs, USUAL_WAIT_MS), timeOut));
  }

  /** Returns the outcome of `transaction`, unless the wait for its connection ends first. */
  limit(transaction: Promise<unknown>): Promise<unknown> {
    return Promise.race([this.#outcome.promise, transaction.finally(() => this.#cancel())]);
  }

  /** Call it when the connection has come. It throws if that is too late. */
  end(): void {
    this.#cancel();
    if (this.#hasGivenUp) throw failure("unavailable", "the connection has come too late");
  }

  #cancel(): void {
    this.#unlink();
    for (const alarm of this.#alarms) alarm.cancel();
  }
}

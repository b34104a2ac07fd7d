// Limits the time for which `fenced` holds its locks without a connection. No pool lets a caller leave its queue, so a
// connection that comes too late is given back unused.

import { forwardAbort } from "./activities.js";
import { Alarm } from "./alarm.js";
import type { Checkout, Connection } from "./checkout.js";
import { isExhausted } from "./drivers.js";
import { failure, warn } from "./errors.js";

/** A shorter wait is normal, so it is allowed whatever `waitMs` is. */
const USUAL_WAIT_MS = 1000;
const ADVICE = "enlarge the pool, or look for code that keeps a connection while it calls fenced";
const HAS_WARNED = new WeakSet<object>();

export interface PoolWait {
  db: object;
  checkout: Checkout;
  /** What is left of `waitMs`. It ends only the wait for an exhausted pool, and not that for a slow login. */
  leftMs: number;
  signals: (AbortSignal | undefined)[];
}

/** Runs `use` with a connection, unless the wait for that ends first. */
export function withConnection<T>(wait: PoolWait, use: (connection: Connection) => Promise<T>): Promise<T> {
  const { db, checkout, leftMs, signals } = wait;
  return new Promise((resolve, reject) => {
    let hasGivenUp = false;
    const giveUp = (reason: unknown) => {
      hasGivenUp = true;
      reject(reason);
    };
    const timeOut = () => {
      if (!isExhausted(db)) return;
      giveUp(
        failure("unavailable", `the pool had no free connection within waitMs, so the work has not run; ${ADVICE}`),
      );
    };
    const warnOnce = () => {
      if (hasGivenUp || HAS_WARNED.has(db)) return;
      HAS_WARNED.add(db);
      warn(`fenced holds its locks, and has waited a second for a connection; if the database is well, ${ADVICE}`);
    };

    const unlink = forwardAbort(signals, { abort: giveUp });
    const alarms = [new Alarm("request", USUAL_WAIT_MS, warnOnce)];
    if (leftMs !== Infinity) alarms.push(new Alarm("request", Math.max(leftMs, USUAL_WAIT_MS), timeOut));
    const endWait = () => {
      unlink();
      for (const alarm of alarms) alarm.cancel();
    };

    const outcome = checkout(async (connection) => {
      endWait();
      return hasGivenUp ? (undefined as never) : await use(connection);
    });
    outcome.then(resolve, reject).finally(endWait);
  });
}

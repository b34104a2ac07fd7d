// Keeps `once` from storing a result that would outlast the rollback of `fenced` or `transactionOnce` around it.
//
// If the enclosing work awaits the call, we refuse it before its own work. Any other call runs, because it may be
// unrelated: the enclosing work may merely have started the timer or the queue that makes it. Such a call must not send
// statements in the enclosing transaction, so no rollback can undo work whose result is stored.

import { AsyncLocalStorage } from "node:async_hooks";
import { failure } from "../errors.js";
import type { EnclosingWork } from "./enclosing-work.js";

/** The work that was running around the present call of `once`. */
const AROUND_ONCE = new AsyncLocalStorage<EnclosingWork[]>();
const ADVICE =
  "for work that writes through tx, call transactionOnce(tx, key, work) instead, and for work that writes nothing " +
  "there, set inTransaction: true";

/** Runs the call of `once`, unless any of this work awaits it. */
export async function runInside<T>(around: EnclosingWork[], once: () => Promise<T>): Promise<T> {
  for (const work of around) {
    if (!(await work.awaitsCaller())) continue;
    const problem = `once was called inside the work of ${work.call}, where its result would outlast a rollback`;
    throw failure("invalid", `${problem}, so its work has not run; ${ADVICE}`);
  }
  return await AROUND_ONCE.run(around, once);
}

/** Call it before each statement in the transaction of `work`. */
export function refuseStatementOfOnce(work: EnclosingWork): void {
  if (!AROUND_ONCE.getStore()?.includes(work)) return;
  const problem = `the work of once has used the tx of ${work.call}, whose rollback its result would outlast`;
  throw failure("invalid", `${problem}, so the statement was not sent; ${ADVICE}`);
}

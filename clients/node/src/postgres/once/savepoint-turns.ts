// Savepoints nest, so the calls of `transactionOnce` that overlap on one transaction take turns. The calls inside some work
// have a queue of their own, and that work's savepoint stays until the queue is empty.

import { setImmediate } from "node:timers/promises";
import { failure } from "../../errors.js";
import { forwardAbort } from "../../runtime/activities.js";
import { Turns } from "../../runtime/turns.js";
import { EnclosingWork } from "../../work/enclosing-work.js";
import { firstRow, type LockTarget, outsideTransaction } from "../adapters/adapter.js";
import { LOCK_TRY } from "../sql.js";

/** Runs the work of the call that has the turn. */
export type Enclose = (work: (enclosing: EnclosingWork) => Promise<unknown>) => Promise<unknown>;

/** A test that fakes the timers later does not replace this one. */
const realImmediate = setImmediate;
/** The key is the work around the calls, or else their transaction. */
const TURNS = new Turns<unknown>();
/** The id of each `tx`. We remember it, because the server answers nothing while failed work awaits its rollback. */
const KNOWN_IDS = new WeakMap<object, unknown>();

/** Calls `use` once the earlier calls on this transaction, or inside the same work, have ended. */
export async function inTurn<T>(
  tx: object,
  target: LockTarget,
  signal: AbortSignal | undefined,
  use: (enclose: Enclose) => Promise<T>,
): Promise<T> {
  const around = EnclosingWork.running();
  const transaction = target.identify?.() ?? KNOWN_IDS.get(tx) ?? (await askId(target));
  // A client of `pg` outlives its transaction, and so can an object of which we know nothing.
  if (target.isOpen && !target.takesScripts) KNOWN_IDS.set(tx, transaction);
  const outer = around.filter((work) => work.transaction === transaction);
  if (outer.some((work) => work.hasFailed))
    throw failure("aborted", "the work around this call of transactionOnce has failed, so its own work has not run");

  const enclose: Enclose = (work) => {
    const enclosing = new EnclosingWork("transactionOnce", transaction);
    return enclosing.run(() => work(enclosing)).finally(() => TURNS.take(enclosing, async (inner) => await inner));
  };
  return await TURNS.take(outer.find((work) => work.isRunning) ?? transaction, async (earlier) => {
    if (earlier) {
      const aborted = Promise.withResolvers<never>();
      await Promise.race([earlier, aborted.promise]).finally(forwardAbort([signal], { abort: aborted.reject }));
      // If the earlier call has failed, `Promise.all` has rejected, and the caller is about to roll back. The connection
      // may then serve another transaction.
      await realImmediate();
      if ((await askId(target)) !== transaction) throw outsideTransaction();
    }
    signal?.throwIfAborted();
    return await use(enclose);
  });
}

/** Returns the id of the connection's present transaction, after any ROLLBACK that is under way. It takes no lock. */
async function askId({ send, identify }: LockTarget): Promise<unknown> {
  const [, id] = firstRow(await send(LOCK_TRY.replace("$1", "NULL")));
  return identify?.() ?? id;
}

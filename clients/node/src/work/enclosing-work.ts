// Tells a call whether it was made inside the work of `fenced` or `transactionOnce`, whose transaction can still roll back.
//
// AsyncLocalStorage also reaches what the work has only started, such as a timer or the worker of a queue. So work counts
// only while it runs, and `refuseOnce` lets a call through if that work can end without it.

import { AsyncLocalStorage } from "node:async_hooks";
import { setImmediate } from "node:timers/promises";
import { failure } from "../errors.js";
import { forwardAbort } from "../runtime/activities.js";
import { Alarm } from "../runtime/alarm.js";
import { isInStackTrace, newFrame } from "./nesting.js";

/** A test that fakes the timers later does not replace this one. */
const realImmediate = setImmediate;
const AROUND = new AsyncLocalStorage<EnclosingWork[]>();
/** If the work goes on for this long while a call waits for its end, it is probably waiting for that call. */
const END_OF_WORK_MS = 5000;

export class EnclosingWork {
  /** The same for all work of `transactionOnce` in one transaction. */
  readonly transaction: unknown;
  isRunning = true;
  hasFailed = false;
  readonly #call: string;
  readonly #frame = newFrame();
  readonly #end = Promise.withResolvers<void>();

  /** The work that has started the present code and is still running, from the innermost to the outermost. */
  static running(): EnclosingWork[] {
    return AROUND.getStore()?.filter((work) => work.isRunning) ?? [];
  }

  /** Throws if `once` would store its result before the transaction around it commits. */
  static async refuseOnce(around: EnclosingWork[], signal: AbortSignal | undefined): Promise<void> {
    await realImmediate(); // now the stack trace consists of the functions that await this call
    if (!around.some((work) => isInStackTrace(work.#frame))) {
      const over = Promise.withResolvers<void>();
      const alarm = new Alarm("lease", END_OF_WORK_MS, over.resolve);
      const unlink = forwardAbort([signal], { abort: () => over.resolve() });
      await Promise.race([Promise.all(around.map((work) => work.#end.promise)), over.promise]);
      alarm.cancel();
      unlink();
      signal?.throwIfAborted();
    }
    const running = around.find((work) => work.isRunning);
    if (!running) return;
    throw failure(
      "invalid",
      `once was called inside the work of ${running.#call}, where its result would outlast a rollback, so its work has ` +
        "not run; for work that writes through tx, call transactionOnce(tx, key, work) instead, and for work that " +
        "writes nothing there, set inTransaction: true",
    );
  }

  constructor(call: "fenced" | "transactionOnce", transaction?: unknown) {
    this.#call = call;
    this.transaction = transaction;
  }

  async run<T>(work: () => T | PromiseLike<T>): Promise<T> {
    try {
      return await AROUND.run([this, ...EnclosingWork.running()], this.#frame<T>, work);
    } catch (error) {
      this.hasFailed = true;
      throw error;
    } finally {
      this.isRunning = false;
      this.#end.resolve();
    }
  }
}

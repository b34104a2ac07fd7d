// Tells a call whether it was made inside the work of `fenced` or `transactionOnce`, whose transaction can still roll back.
//
// AsyncLocalStorage also reaches what the work has only started, such as a timer or the worker of a queue. So work counts
// only while it runs, and `awaitsCaller` tells the calls that are certainly a part of it.

import { AsyncLocalStorage } from "node:async_hooks";
import { setImmediate } from "node:timers/promises";
import { isInStackTrace, newFrame } from "./nesting.js";

/** A test that fakes the timers later does not replace this one. */
const realImmediate = setImmediate;
const AROUND = new AsyncLocalStorage<EnclosingWork[]>();

export class EnclosingWork {
  readonly call: "fenced" | "transactionOnce";
  /** The same for all work of `transactionOnce` in one transaction. */
  readonly transaction: unknown;
  isRunning = true;
  hasFailed = false;
  readonly #frame = newFrame();

  /** The work that has started the present code and is still running, from the innermost to the outermost. */
  static running(): EnclosingWork[] {
    return AROUND.getStore()?.filter((work) => work.isRunning) ?? [];
  }

  constructor(call: EnclosingWork["call"], transaction?: unknown) {
    this.call = call;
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
    }
  }

  /** Whether a chain of `await`s leads from this work to the caller. A callback in between hides that. */
  async awaitsCaller(): Promise<boolean> {
    await realImmediate(); // now the stack trace consists of the functions that await this call
    return isInStackTrace(this.#frame);
  }
}

// The savepoint around one call of `transactionOnce`.
//
// # Design
//
// **No two running calls of a process have the same name.** A call can outlive its transaction, and with a common name it
// would then roll back the work of the connection's next user. A name is free again when its call has ended, so there are
// only as many as there were calls at once. Rejected: random names, each of which takes entries in `pg_stat_statements`.
//
// **A call that rolls back also releases,** or a later call with that name could find the wrong savepoint.

import { messageOf } from "../../errors.js";
import { Stopwatch } from "../../runtime/stopwatch.js";
import { type LockTarget, outsideTransaction } from "../adapters/adapter.js";
import { findServerError } from "../server-errors.js";

/** Two copies of this package can share a connection, so they share this set. Later releases must keep its form. */
const NAMES_IN_USE = Symbol.for("fencepost.savepoints");
const shared = globalThis as { [NAMES_IN_USE]?: Set<string> };
shared[NAMES_IN_USE] ??= new Set();
const namesInUse = shared[NAMES_IN_USE];

const PROBE = "SAVEPOINT fencepost_probe";
/** How long a statement is repeated while an earlier one keeps the connection busy. */
const PATIENCE_MS = 60_000;

/**
 * - `undone`: nothing of the call is left.
 * - `released`: a release that the driver had given up on has taken effect, so the work stays.
 * - `failed`: the transaction is over or aborted, so the work cannot commit.
 * - `unconfirmed`: the server has not answered.
 */
type Rollback = "undone" | "released" | "failed" | "unconfirmed";

export class Savepoint implements Disposable {
  readonly #target: LockTarget;
  readonly #name: string;
  /** It is `in doubt` after the driver has given up on a request that sets or releases it. */
  #state: "unset" | "set" | "in doubt" | "released" = "unset";
  #transaction: object | undefined;

  constructor(target: LockTarget) {
    let number = 1;
    while (namesInUse.has(`fencepost_${number}`)) number++;
    this.#target = target;
    this.#name = `fencepost_${number}`;
    namesInUse.add(this.#name);
  }

  [Symbol.dispose](): void {
    namesInUse.delete(this.#name);
  }

  /** Whether the driver has told us that the savepoint's transaction is over. The connection may be in another one. */
  get hasEnded(): boolean {
    return this.#state !== "unset" && this.#target.identify?.() !== this.#transaction;
  }

  /** Sets the savepoint. A driver that takes scripts can send `next` in the same request, whose rows this returns. */
  async set(next?: string): Promise<readonly unknown[]> {
    try {
      const rows = await this.#target.send(`SAVEPOINT ${this.#name}${next ? `; ${next}` : ""}`);
      this.#state = "set";
      return rows;
    } catch (error) {
      if (isTimeout(error)) this.#state = "in doubt";
      else if (next && !findServerError(error, "25P01", "25P02")) this.#state = "set";
      throw error;
    } finally {
      this.#transaction = this.#target.identify?.();
    }
  }

  /**
   * Returns a view of `target` that sends only in the savepoint's transaction. The caller's ROLLBACK may be just ahead in
   * the driver's queue, and a reservation behind it would commit by itself, so a script first asks for a savepoint.
   */
  confine(target: LockTarget): LockTarget {
    const check = target.takesScripts ? `${PROBE}; RELEASE ${PROBE}; ` : "";
    return { ...target, send: (text) => this.#send(target, `${check}${text}`) };
  }

  /** Releases the savepoint, unless that is done. It returns the rows of `first` as `set` does, or nothing if they were lost. */
  async release(first?: string): Promise<readonly unknown[] | undefined> {
    if (this.#state === "released") return undefined;
    try {
      const rows = await this.#send(this.#target, `${first ? `${first}; ` : ""}RELEASE SAVEPOINT ${this.#name}`);
      this.#state = "released";
      return rows;
    } catch (error) {
      if (!isTimeout(error)) throw error;
      this.#state = "in doubt";
      if ((await this.rollBack()) === "released") return undefined;
      throw error;
    }
  }

  /** If the savepoint is gone for any reason but a timeout, this aborts the transaction, so that the work cannot commit. */
  async rollBack(): Promise<Rollback> {
    if (this.#state === "unset") return "undone";
    if (this.hasEnded) return "failed";
    // Looking for a savepoint that doesn't exist is an error, so in a doubt we look from inside another one.
    let isProbing = false;
    try {
      if (this.#state === "in doubt") isProbing = await sendPatiently(this.#target, PROBE).then(Boolean, unlessTimeout);
      await this.#rollBackTo(`SAVEPOINT ${this.#name}`);
      this.#state = "unset";
      return "undone";
    } catch (error) {
      if (isTimeout(error)) return "unconfirmed";
      if (!(isProbing && findServerError(error, "3B001"))) return "failed";
    }
    this.#state = "released";
    return await this.#rollBackTo(PROBE).then<Rollback, Rollback>(
      () => "released",
      () => "failed",
    );
  }

  #send({ send }: LockTarget, text: string): Promise<readonly unknown[]> {
    return this.hasEnded ? Promise.reject(outsideTransaction()) : send(text);
  }

  async #rollBackTo(savepoint: string): Promise<void> {
    await sendPatiently(this.#target, `ROLLBACK TO ${savepoint}`);
    // The connection is free now, so this request leaves at once, and must not be repeated.
    await this.#target.send(`RELEASE ${savepoint}`).catch((error) => isTimeout(error) || Promise.reject(error));
  }
}

/** Sends a statement that is safe to repeat. After its `query_timeout`, pg drops one that is still waiting for its turn. */
export async function sendPatiently({ send }: LockTarget, text: string): Promise<readonly unknown[]> {
  for (const began = new Stopwatch(); ;) {
    try {
      return await send(text);
    } catch (error) {
      if (!isTimeout(error) || began.elapsedMs >= PATIENCE_MS) throw error;
    }
  }
}

/** Whether pg has stopped waiting for a request, which the server may or may not carry out. */
export function isTimeout(error: unknown): boolean {
  return messageOf(error).includes("Query read timeout");
}

function unlessTimeout(error: unknown): false {
  if (isTimeout(error)) throw error;
  return false;
}

// Lends a transaction to the work, and sees each of its statements before it is sent.

import { type FencepostError, failure } from "../../errors.js";
import type { Admit } from "./adapter.js";

const LEADING_COMMENTS = /^(\s*(--.*|\/\*[\s\S]*?\*\/))*/;
/** A rollback to a savepoint leaves the transaction open. */
const ENDS_TRANSACTION = /^\s*(commit|end|abort|rollback(?!(\s+work|\s+transaction)?\s+to\b))\b/i;
const ONLY_ROLLBACK = /^\s*rollback[\s;]*$/i;

const LOANS = new WeakMap<Admit, Loan>();

/** What an adapter does with a cursor that is still open. */
interface OpenCursor {
  /** The work has ended. */
  onEnd?(): void;
  /** The work goes on, but its connection may be closed. */
  onRevoke(): void;
}

/**
 * The time in which the work may send statements. It ends when the work returns, since a statement that it has not
 * awaited could turn our COMMIT into a rollback, run with the fence of the connection's next user, or outlast the
 * rollback to the savepoint of `transactionOnce`.
 *
 * It also ends if the work tries to end the transaction, as a helper with its own BEGIN and COMMIT does. The statements
 * after that would otherwise be committed, although the call fails.
 */
export class Loan {
  /** Whether a statement has come to `admit`. */
  hasSeenStatement = false;
  readonly cursors: OpenCursor[] = [];
  readonly #committer: string;
  readonly #check: () => void;
  #isOpen = false;
  #refusal: unknown;

  /** The messages tell the user to leave the commit to `committer`. `check` can refuse a statement for other reasons. */
  constructor(committer = "fenced", check = () => {}) {
    this.#committer = committer;
    this.#check = check;
    LOANS.set(this.admit, this);
  }

  async run<T>(work: () => T | PromiseLike<T>): Promise<T> {
    this.#isOpen = true;
    try {
      const result = await work();
      if (this.#refusal) throw this.#refusal;
      return result;
    } catch (error) {
      const { cause, original, driverError } = Object(error); // where the libraries put it
      throw this.#refusal && [cause, original, driverError].includes(this.#refusal) ? this.#refusal : error;
    } finally {
      this.#isOpen = false;
      for (const cursor of this.cursors.splice(0)) cursor.onEnd?.();
    }
  }

  /** Refuses all further statements with `reason`, although the work goes on. */
  revoke(reason: unknown): void {
    this.#refusal ??= reason;
    for (const cursor of this.cursors) cursor.onRevoke();
  }

  /** Throws unless the statement may be sent. */
  readonly admit: Admit = (text) => {
    this.hasSeenStatement = true;
    if (!this.#isOpen) throw workHasEnded();
    if (this.#refusal) throw this.#refusal;
    this.#check();
    const keyword = ENDS_TRANSACTION.exec(String(text).replace(LEADING_COMMENTS, ""))?.[1];
    if (!keyword) return;

    const advice = `leave the commit to ${this.#committer}, and throw or use a savepoint to undo statements`;
    this.#refusal = failure("aborted", `the work has sent ${keyword}, so nothing was committed; ${advice}`);
    // A rollback does no harm, and the helper that sends it is about to rethrow an error that says more than ours.
    if (!ONLY_ROLLBACK.test(text)) throw this.#refusal;
  };
}

/** Tells the loan to which `admit` belongs that its work has opened a cursor. */
export function noteCursor(admit: Admit, cursor: OpenCursor): void {
  LOANS.get(admit)?.cursors.push(cursor);
}

/** Passes the rows of a cursor on. If a loss has cut them short, the work's loop fails, so that they don't look complete. */
export async function* lendRows(rows: AsyncIterable<unknown>, admit: Admit, close?: () => void): AsyncGenerator {
  let isRevoked = false;
  const onRevoke = () => {
    isRevoked = true;
    close?.();
  };
  noteCursor(admit, { onRevoke });
  yield* rows;
  if (isRevoked) admit(""); // throws the loss
}

export function workHasEnded(): FencepostError {
  return failure("invalid", "the work has ended, so this statement was not sent; await it inside the work");
}

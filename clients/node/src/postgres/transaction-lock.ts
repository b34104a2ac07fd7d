// A lock inside the user's own PostgreSQL transaction. All languages use the same keys, order and statements, so they
// exclude each other, and never deadlock.

import { createHash } from "node:crypto";
import { BusyError, failure, invalidName } from "../errors.js";
import { settingsOf, toSpan } from "../options.js";
import { Stopwatch } from "../runtime/stopwatch.js";
import { Turns } from "../runtime/turns.js";
import { refuseWork } from "../work/work.js";
import { firstRow, type LockTarget, outsideTransaction, type SendStatement } from "./adapters/adapter.js";
import { lockTargetOf, type OpenTransaction } from "./adapters/libraries.js";
import { IS_OUTSIDE, LOCK_ANSWER, LOCK_ARGUMENTS, LOCK_TRY, LOCK_WAIT } from "./sql.js";

/** The options of `transactionLock`. */
export interface TransactionLockOptions {
  /** How long to wait for busy locks. With 0, the call tries only once, and by default it waits forever. */
  waitMs?: number | undefined;
  /** Keeps your locks apart from those of other applications in the same database. The default is `fencepost`. */
  namespace?: string | undefined;
  /** Cancels the wait within about two seconds, so that the call rejects with the signal's reason. */
  signal?: AbortSignal | undefined;
}

const MAX_NAMES = 1000;
/** A name may be repeated, so only this limit ends an iterable that repeats a few forever. */
const MAX_ENTRIES = 1_000_000;
const MAX_NAME_BYTES = 512;
/** A longer wait takes several requests, each of which joins the server's queue again. */
const LONGEST_WAIT_MS = 86_400_000;
/** A signal cannot cancel a request. This is long enough for the server to find a deadlock. */
const CANCELLABLE_WAIT_MS = 2000;
/** For a library that hides its driver's timeout. The server looks for a deadlock only after a second. */
const SHORT_WAIT_MS = 1100;
/** What the other languages refuse in a name: a character that nobody sees would make it a different lock. */
const INVISIBLE = /^\ufeff|[\p{Cc}\p{Surrogate}]|[\s\u00ad\u200b-\u200f\u202a-\u202e\u2060-\u2069]$/u;

/** The statements of a round pass their values in settings, so the rounds in one transaction must not overlap. */
const TURNS = new Turns<unknown>();

const REFUSALS = new Map([
  ["standby", "the server is a standby, where a lock excludes no writer; connect to the primary"],
  [
    "snapshot",
    "the transaction's snapshot would hide the writes of the lock's last holder; use the isolation level READ COMMITTED",
  ],
]);

/**
 * Takes one or several locks inside your PostgreSQL transaction, and holds them until it ends. The locks and your writes
 * end together, so you need no store, lease or fence. Read your data only after the call, and name all the locks that you
 * need in one call, since two such calls cannot deadlock.
 *
 * A transaction lock excludes those of the other languages, but **not a lease of the same name**.
 *
 * @example
 * ```ts
 * await db.transaction(async (tx) => {
 *   await transactionLock(tx, "rooms/7", { waitMs: 5000 });
 *   await book(tx, 7);
 * });
 * ```
 *
 * @throws BusyError if a lock is still busy after `waitMs`. The call has then taken none, and the transaction can go on.
 * @throws InvalidRequestError where the lock would protect nothing: outside a transaction, on a standby, and above the
 * isolation level `READ COMMITTED`. It also refuses an ORM that answers all reads from a cache.
 */
export function transactionLock(
  transaction: OpenTransaction,
  names: string | Iterable<string>,
  options?: TransactionLockOptions,
): Promise<void>;
export async function transactionLock(
  transaction: OpenTransaction,
  names: string | Iterable<string>,
  options: TransactionLockOptions = {},
  work?: unknown,
): Promise<void> {
  refuseWork("transactionLock", "await it, and then do the work in the same transaction", options, work);
  if (typeof options === "string" || !(Symbol.iterator in Object(names))) {
    throw failure("invalid", 'name the lock by a string, or several by a list, as in transactionLock(tx, ["a", "b"])');
  }
  const settings = settingsOf("transactionLock", options, ["waitMs", "namespace", "signal"]);
  const { waitMs = Infinity, namespace = "fencepost", signal } = settings;
  if (waitMs !== Infinity) toSpan(waitMs);
  const locks = byKey(checked("namespace", namespace), typeof names === "string" ? [names] : names);
  const target = await lockTargetOf(transaction, "transactionLock");
  if (target.cacheFix) {
    const problem =
      "this transaction answers all reads from a cache, which would hide the writes of the lock's last holder";
    throw failure("invalid", `${problem}, so no lock was taken; ${target.cacheFix}, or use fenced`);
  }

  const busy = await waitForKeys(target, [...locks.keys()], waitMs, signal);
  if (busy === undefined) return;
  const lock = locks.get(busy) as string;
  throw new BusyError("busy", `another transaction holds ${lock}, so this call has taken no lock`, { lock });
}

/** Takes the advisory locks with these keys, or else none, and then returns the key that was busy. */
export async function waitForKeys(
  { send, isOpen, takesScripts, timeoutMs }: LockTarget,
  keys: string[],
  waitMs: number,
  signal: AbortSignal | undefined,
): Promise<string | undefined> {
  const began = new Stopwatch();
  const sliceMs = timeoutMs === undefined ? SHORT_WAIT_MS : Math.floor(timeoutMs / 2);
  const longestMs = Math.min(sliceMs, signal ? CANCELLABLE_WAIT_MS : LONGEST_WAIT_MS);
  signal?.throwIfAborted();
  // Outside a transaction, this statement would report a lock that has already ended. A library's `tx` can outlive its
  // transaction, so the server must agree that one is open. If it has a doubt, the rounds below settle that.
  const attempt = LOCK_TRY.replace("$1", isOpen && keys.length === 1 ? `'${keys[0]}'` : "NULL");
  const [first, id, mayBeOutside] = await ask(send, `${attempt}, (${IS_OUTSIDE}) AS may_be_outside`);
  if (first === "taken" && mayBeOutside === false) return undefined;

  for (let round = 0; ; round++) {
    const [answer] = await TURNS.take(id, async (earlier) => {
      await earlier;
      // After `Promise.all` has rejected, this call goes on, while its connection may serve the next transaction.
      const hasWaited = earlier !== undefined || round > 0;
      if (hasWaited && (await ask(send, LOCK_TRY.replace("$1", "NULL")))[1] !== id) throw outsideTransaction();

      const leftMs = Math.ceil(Math.min(Math.max(waitMs - began.elapsedMs, 0), longestMs));
      const steps = [LOCK_ARGUMENTS.replace("$1", `'${leftMs} ms'`).replace("$2", `'{${keys}}'`), LOCK_WAIT];
      // A script is a transaction even if none is open, so it would wait in vain.
      for (const text of isOpen && takesScripts ? [steps.join("; ")] : steps) await send(text);
      return await ask(send, LOCK_ANSWER.replace("$1", `'{${keys}}'`));
    });
    if (answer === "taken") return undefined;
    signal?.throwIfAborted();
    // After the answer 'later', the call may have its locks without knowing it, so it must not give up.
    if (keys.includes(answer) && began.elapsedMs >= waitMs) return answer;
  }
}

/** Returns the server's answer, unless that is a refusal, and the statement's other columns. */
async function ask(send: SendStatement, statement: string): Promise<[answer: string, ...others: unknown[]]> {
  const [answer, ...others] = firstRow(await send(statement));
  if (typeof answer !== "string") throw failure("invalid", "the function that sends statements must return their rows");
  if (answer === "outside") throw outsideTransaction();
  const refusal = REFUSALS.get(answer);
  if (refusal) throw failure("invalid", refusal);
  return [answer, ...others];
}

/** The names by their keys, in the order in which all clients take them. */
function byKey(namespace: string, names: Iterable<string>): Map<string, string> {
  const distinct = new Set<string>();
  let entries = 0;
  for (const name of names) {
    if (distinct.add(name).size > MAX_NAMES || ++entries > MAX_ENTRIES)
      throw failure("invalid", `the call names too many locks; pass 1 to ${MAX_NAMES}`);
  }
  if (distinct.size === 0) throw failure("invalid", `the call names no lock; pass 1 to ${MAX_NAMES}`);
  const keyOf = (name: string) => createHash("sha256").update(`${namespace}\0${name}`).digest().readBigInt64BE();
  const locks = [...distinct].map((name) => ({ name, key: keyOf(checked("lock name", name)) }));
  locks.sort((one, other) => Number(one.key - other.key));
  return new Map(locks.map(({ name, key }) => [`${key}`, name]));
}

export function checked(what: string, name: string): string {
  if (typeof name === "string" && name && Buffer.byteLength(name) <= MAX_NAME_BYTES && !INVISIBLE.test(name))
    return name;
  throw invalidName(
    `the ${what} must be a string of 1 to ${MAX_NAME_BYTES} bytes, without control characters or an invisible end`,
  );
}

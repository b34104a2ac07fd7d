// A transaction that commits only if no newer holder has reached its rows. The database's functions take the steps, as for
// the other languages, and tests/database-cases holds all of them to the same outcomes.
//
// The rows advance in a transaction of their own. Otherwise a holder that is paused after its read would keep them
// locked, and the next holder could not work.

import { BusyError, failure, warn } from "../../errors.js";
import type { Lease } from "../../lease/lease.js";
import { MAX_NAMES, type Several, type SeveralLeases } from "../../lease/several.js";
import { optionsOf, type SeveralOptions, settingsOf, toSpan } from "../../options.js";
import { Stopwatch } from "../../runtime/stopwatch.js";
import { EnclosingWork } from "../../work/enclosing-work.js";
import type { NestingCheck } from "../../work/nesting.js";
import { finished } from "../../work/unfinished.js";
import { type Returned, workOf } from "../../work/work.js";
import { type Adapter, firstRow, type RunTransaction, type SendStatement } from "../adapters/adapter.js";
import { adapterOf, type TransactionOf } from "../adapters/libraries.js";
import { Loan } from "../adapters/loan.js";
import { findServerError } from "../server-errors.js";
import { ADVANCE_ROWS, BEGIN_WORK, CHECK_ROWS } from "../sql.js";
import { explain, explainAdvance, explainCheck, explainCommit, rethrowAs } from "./failures.js";
import { FENCED_HOLDINGS, HeldLease, nestedCall } from "./held-lease.js";
import { PoolWait } from "./pool-wait.js";
import { type LeasedRow, type NamedRow, namedRow } from "./rows.js";

/** The function that you pass to `fenced`. Send all its statements through `tx`, and leave the commit to `fenced`. */
export type FencedWork<Db, T> = (tx: TransactionOf<Db>, held: Several) => Returned<T>;

/** The options of `fenced`. */
export interface FencedOptions<Db> extends SeveralOptions {
  /**
   * Runs first in each of the call's transactions, so that you can set a tenant, a role or the `search_path` with `SET
   * LOCAL`. It runs at least twice, and should do nothing else.
   */
  setup?: ((tx: TransactionOf<Db>) => unknown) | undefined;
  /**
   * A lease that you already hold, such as a leader's or a scheduled run's. The call then takes and releases no lock.
   * Calls under one lease take turns, and `waitMs` limits the wait for that.
   */
  lease?: Lease | Several | undefined;
}

/** How often the advance is repeated after a deadlock or a serialization failure. */
const CONFLICT_RETRIES = 4;
/** The advance waits this long for a locked row whatever `waitMs` is, since the last holder may just be committing. */
const FIRST_WAIT_MS = 1000;
/** For a library that hides its driver's timeout. */
const ASSUMED_TIMEOUT_MS = 1000;

type Body = (tx: unknown, send: SendStatement, loan: Loan) => Promise<void>;

/** The locks under which a call runs. */
interface Holding {
  held: Several;
  confirm(): Promise<void>;
}

/** One call of `fenced`. */
export class FencedCall {
  readonly #db: object;
  readonly #adapter: Adapter;
  readonly #rows: [NamedRow, ...NamedRow[]];
  readonly #locks = new Set<string>();
  readonly #work: FencedWork<unknown, unknown>;
  readonly #options: SeveralOptions;
  readonly #setup: FencedOptions<unknown>["setup"];
  readonly #lease: HeldLease | undefined;
  readonly #began = new Stopwatch();
  #hasWorkBegun = false;
  #result: unknown;

  /** Without `second`, `first` is the work. */
  constructor(
    db: object,
    rows: LeasedRow | readonly LeasedRow[],
    first: FencedOptions<unknown>,
    second?: FencedWork<unknown, unknown>,
  ) {
    this.#work = workOf(first, second);
    const given = optionsOf(second ? first : undefined);
    const forLocks = given.lease === undefined ? (["ttlMs", "maxHoldMs"] as const) : [];
    const name = given.lease === undefined ? "fenced" : "fenced with a lease";
    const { setup, lease, ...options } = settingsOf(name, given, ["waitMs", "signal", ...forLocks, "setup", "lease"]);
    if (setup !== undefined && typeof setup !== "function") throw failure("invalid", "setup must be a function of tx");
    if (options.waitMs !== Infinity) toSpan(options.waitMs ?? 0);
    this.#db = db;
    this.#adapter = adapterOf(db, "fenced");
    this.#options = options;
    this.#setup = setup;
    this.#lease = lease === undefined ? undefined : HeldLease.of(lease);

    const names = this.#lease?.held.names;
    const onlyLock = names?.length === 1 ? names[0] : undefined;
    const [row, ...others] = (Array.isArray(rows) ? rows : [rows]).flatMap((given) => {
      const row = namedRow(given, onlyLock, this.#adapter.timeZone);
      if (this.#locks.add(row.lock).size <= MAX_NAMES) return row;
      throw failure("invalid", `the rows name more than ${MAX_NAMES} locks; divide them among several calls`);
    });
    if (!row) throw failure("invalid", "fenced got no rows; name each row that a lock protects");
    this.#rows = [row, ...others];
  }

  async run(
    take: (locks: string[], options: SeveralOptions) => Promise<SeveralLeases>,
    nesting: NestingCheck,
  ): Promise<unknown> {
    const lease = this.#lease;
    if (lease) {
      const run = () => this.#runUnder(lease, (work) => lease.mark(this.#db, work));
      await lease.inTurn(this.#db, this.#leftMs, this.#options.signal, run).catch(async (error) => {
        // A leader's signal also aborts at a stop, so only `check` tells of a loss.
        throw explain(error, await Promise.try(lease.held.check).catch((loss) => loss));
      });
      return this.#result;
    }

    const locks = [...this.#locks];
    const held = await take(locks, this.#options).catch(rethrowAs("lost"));
    held.beginWork();
    FENCED_HOLDINGS.add(held);
    try {
      await this.#runUnder({ held, confirm: () => held.confirm() }, (work) => nesting.holding(locks, work)(undefined));
    } catch (error) {
      throw explain(error, await release(held));
    }
    // The database has checked the rows, so a loss since then has done no harm.
    await release(held);
    return this.#result;
  }

  get #leftMs(): number {
    return Math.ceil((this.#options.waitMs ?? Infinity) - this.#began.elapsedMs);
  }

  /** Makes attempts until the work has begun. `mark` runs the work so that nested calls can be found. */
  async #runUnder(holding: Holding, mark: (work: () => unknown) => Promise<unknown>): Promise<void> {
    const { signal, waitMs = Infinity } = this.#options;
    let waitedMs = 0; // ends the wait even in a test that has stopped the clocks
    let hasWarned = false;
    for (let conflicts = 0; ;) {
      signal?.throwIfAborted();
      holding.held.check();
      let sliceMs = 0;
      const nextSliceMs = () => {
        // No signal can cancel a request, and one request can wait both for a row and for its turn.
        sliceMs = Math.ceil(Math.min(FIRST_WAIT_MS, (this.#adapter.timeoutMs ?? ASSUMED_TIMEOUT_MS) / 4));
        return sliceMs;
      };
      try {
        return await this.#attempt(holding, nextSliceMs, mark);
      } catch (error) {
        if (this.#hasWorkBegun) throw error;
        // The last writes of an older holder must not make the present one fail.
        if (findServerError(error, "40001", "40P01") && conflicts++ < CONFLICT_RETRIES) continue;
        const busy = findServerError(error, "FP017");
        if (!busy) throw await explainAdvance(error, this.#rows[0].table, holding.confirm);

        const isTurn = busy.message.startsWith("another fenced call");
        if (isTurn && this.#lease?.isNested()) throw nestedCall();
        signal?.throwIfAborted();
        waitedMs += sliceMs;
        if (waitedMs < FIRST_WAIT_MS) continue;
        const problem = `${busy.message}; ${busy.hint}`;
        if (Math.min(this.#leftMs, waitMs - waitedMs) <= 0) {
          throw new BusyError("busy", problem, { lock: busy.detail ?? "", cause: error });
        }
        if (!hasWarned && !isTurn) warn(`fenced is waiting, because ${problem}`);
        hasWarned ||= !isTurn;
      }
    }
  }

  async #attempt(
    { held, confirm }: Holding,
    sliceMs: () => number,
    mark: (work: () => unknown) => Promise<unknown>,
  ): Promise<void> {
    const adapter = this.#adapter;
    const rows = [...this.#rows, ...(this.#lease ? held.names.map((lock) => ({ lock })) : [])];
    const fenced = rows.map((row) => ({ ...row, fence: String(held.fence(row.lock)) }));
    const call = () =>
      JSON.stringify({ rows: fenced, wait_ms: sliceMs(), shares_lease: Boolean(this.#lease), can_ask_store: true });
    let advanced = "";
    let isChecked = false;

    const work: Body = async (tx, send, loan) => {
      held.check();
      this.#options.signal?.throwIfAborted();
      this.#hasWorkBegun = true;
      this.#result = await loan.run(() => new EnclosingWork("fenced").run(() => mark(() => this.#work(tx, held))));

      const checked = await send(this.#statement(CHECK_ROWS, advanced)).catch((error) =>
        Promise.reject(explainCheck(error)),
      );
      // While the store still has the leases, no newer holder has existed.
      if (firstRow(checked)[0] !== null) await confirm().catch(rethrowAs("stale"));
      held.check();
      isChecked = true;
    };
    const signals = [this.#options.signal, this.#lease ? undefined : held.signal];
    const transaction = (run: RunTransaction, body: Body) =>
      this.#transaction(run, new PoolWait(this.#db, adapter, this.#leftMs, signals), body).catch((error) => {
        throw isChecked ? explainCommit(error, this.#rows[0].lock) : error;
      });

    if (adapter.runScript && !this.#setup) {
      return await transaction(adapter.runScript, async (tx, send, loan) => {
        const text = call();
        const [advance, begin] = [ADVANCE_ROWS, BEGIN_WORK].map((template) => this.#statement(template, text));
        const script = `BEGIN ISOLATION LEVEL READ COMMITTED; ${advance}; COMMIT; BEGIN; ${begin}`;
        advanced = String(firstRow(await send(script))[0]);
        await work(tx, send, loan);
      });
    }
    const setUp = async (tx: unknown) => await finished(await this.#setup?.(tx));
    const run: RunTransaction = (body, admit) => adapter.runTransaction(body, admit);
    await transaction(run, async (tx, send, loan) => {
      await send("SET TRANSACTION ISOLATION LEVEL READ COMMITTED");
      await loan.run(() => setUp(tx));
      advanced = String(firstRow(await send(this.#statement(ADVANCE_ROWS, call())))[0]);
    });
    await transaction(run, async (tx, send, loan) => {
      await loan.run(() => setUp(tx));
      await send(this.#statement(BEGIN_WORK, advanced));
      await work(tx, send, loan);
    });
  }

  /** Ends with the error of `body` if that fails, and never before `body` has ended, whatever the library does. */
  async #transaction(run: RunTransaction, wait: PoolWait, body: Body): Promise<void> {
    const loan = new Loan();
    let running: Promise<void> | undefined;
    const begin = async (tx: unknown, send: SendStatement) => {
      wait.end();
      running = body(tx, send, loan);
      await running;
    };
    try {
      await wait.limit(Promise.try(run, begin, loan.admit));
    } finally {
      await running;
    }
    if (!running) throw failure("invalid", "the adapter has returned without calling its body; await the transaction");
  }

  /** A script has no parameters, and hex digits are safe with every driver and setting. */
  #statement(template: string, argument: string): string {
    const schema = /^([^.]*)\./.exec(this.#rows[0].table)?.[1];
    const text = `pg_catalog.convert_from(pg_catalog.decode('${Buffer.from(argument).toString("hex")}', 'hex'), 'UTF8')`;
    return template.replace("$1", text).replace("{schema}", () => (schema ? `"${schema.replaceAll('"', '""')}".` : ""));
  }
}

/** Releases the locks, and returns the loss if there was one. */
async function release(held: Several): Promise<unknown> {
  const known = held.signal.reason; // `release` does not repeat a loss that `check` has reported
  return held.release().then(
    () => known,
    (loss) => known ?? loss,
  );
}

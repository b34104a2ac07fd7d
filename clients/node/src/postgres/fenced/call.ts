// A transaction that commits only if no newer holder has reached its rows. The database's functions take the steps, as for
// the other languages, and tests/database-cases holds all of them to the same outcomes.
//
// The rows advance in a transaction of their own. Otherwise a holder that is paused after its read would keep them
// locked, and the next holder could not work.

import { failure } from "../../errors.js";
import type { Lease } from "../../lease/lease.js";
import { MAX_NAMES, type Several, type SeveralLeases } from "../../lease/several.js";
import { optionsOf, type SeveralOptions, settingsOf, toSpan } from "../../options.js";
import { forwardAbort } from "../../runtime/activities.js";
import { Stopwatch } from "../../runtime/stopwatch.js";
import { EnclosingWork } from "../../work/enclosing-work.js";
import type { NestingCheck } from "../../work/nesting.js";
import { refuseStatementOfOnce } from "../../work/once-inside.js";
import { finished } from "../../work/unfinished.js";
import { type Returned, workOf } from "../../work/work.js";
import { type Adapter, firstRow, type RunTransaction, type SendStatement } from "../adapters/adapter.js";
import { testGuard } from "../adapters/guard-test.js";
import { adapterOf, type TransactionOf } from "../adapters/libraries.js";
import { Loan } from "../adapters/loan.js";
import type { PgClient } from "../adapters/pg-client.js";
import { findServerError } from "../server-errors.js";
import { ADVANCE_AGAIN, ADVANCE_ROWS, BEGIN_WORK, CHECK_ROWS } from "../sql.js";
import { rollBackEarly } from "./early-rollback.js";
import { explain, explainAdvance, explainCheck, explainCommit, rethrowAs } from "./failures.js";
import { FENCED_HOLDINGS, HeldLease, nestedCall } from "./held-lease.js";
import { PoolWait } from "./pool-wait.js";
import { RowWait } from "./row-wait.js";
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

/** One transaction of a call. Our own statements go through `send`, and those of the user through `tx` and its `loan`. */
interface Lent {
  tx: unknown;
  send: SendStatement;
  client: PgClient | undefined;
  loan: Loan;
}

/** The locks under which a call runs. */
interface Holding {
  held: Several;
  confirm(): Promise<void>;
  /** Aborts at a loss, and not at a stop. */
  lossSignal: AbortSignal;
  /** Runs the work so that nested calls can be found. */
  mark(work: () => unknown): Promise<unknown>;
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
  readonly #enclosing = new EnclosingWork("fenced");
  #hasWorkBegun = false;
  #isChecked = false;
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
      const { held, confirm, lossSignal } = lease;
      const run = () => this.#runUnder({ held, confirm, lossSignal, mark: (work) => lease.mark(this.#db, work) });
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
      const mark = (work: () => unknown) => nesting.holding(locks, work)(undefined);
      await this.#runUnder({ held, confirm: () => held.confirm(), lossSignal: held.signal, mark });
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

  /** Makes attempts until the work has begun. */
  async #runUnder(holding: Holding): Promise<void> {
    const { signal, waitMs = Infinity } = this.#options;
    const wait = new RowWait(waitMs, this.#began, this.#adapter);
    for (let conflicts = 0; ;) {
      signal?.throwIfAborted();
      holding.held.check();
      try {
        return await this.#attempt(holding, wait);
      } catch (error) {
        if (this.#hasWorkBegun) throw error;
        // The last writes of an older holder must not make the present one fail.
        if (findServerError(error, "40001", "40P01") && conflicts++ < CONFLICT_RETRIES) continue;
        const busy = findServerError(error, "FP017");
        if (!busy) throw await explainAdvance(error, this.#rows[0].table, holding.confirm);
        if (this.#lease?.isNested() && (await this.#isTurnTaken(holding.held))) throw nestedCall();
        signal?.throwIfAborted();
        wait.noteBusy(busy, error);
      }
    }
  }

  async #attempt(holding: Holding, wait: RowWait): Promise<void> {
    const adapter = this.#adapter;
    const rows = this.#rowsWithFences(holding.held);
    const advanceRows = wait.hasBegun ? ADVANCE_AGAIN : ADVANCE_ROWS;
    const call = () =>
      JSON.stringify({ rows, ...wait.nextSlice(), shares_lease: Boolean(this.#lease), can_ask_store: true });

    if (adapter.runScript && !this.#setup) {
      return await this.#transaction(adapter.runScript, holding.held, async (lent) => {
        const text = call();
        const [advance, begin] = [advanceRows, BEGIN_WORK].map((template) => this.#statement(template, text));
        const results = await lent.send(`BEGIN ISOLATION LEVEL READ COMMITTED; ${advance}; COMMIT; BEGIN; ${begin}`);
        await this.#workAndCheck(holding, lent, textOf(results), textOf(results.slice(1)));
      });
    }

    let advanced = "";
    const run: RunTransaction = (body, admit) => adapter.runTransaction(body, admit);
    await this.#transaction(adapter.runReadCommitted ?? run, holding.held, async (lent) => {
      await lent.send("SET TRANSACTION ISOLATION LEVEL READ COMMITTED");
      await this.#setUp(lent);
      advanced = textOf(await lent.send(this.#statement(advanceRows, call())));
    });
    await this.#transaction(run, holding.held, async (lent) => {
      await this.#setUp(lent);
      const transactionId = textOf(await lent.send(this.#statement(BEGIN_WORK, advanced)));
      await this.#workAndCheck(holding, lent, advanced, transactionId);
    });
  }

  /** Runs the work and the check, and rolls back early at a loss. Once this returns, no loss stops the commit. */
  async #workAndCheck(holding: Holding, lent: Lent, advanced: string, transactionId: string): Promise<void> {
    const { held, confirm, lossSignal, mark } = holding;
    const { tx, send, client, loan } = lent;
    await loan.run(() => testGuard("fenced", this.#adapter.library, tx, loan));
    held.check();
    this.#options.signal?.throwIfAborted();
    this.#hasWorkBegun = true;

    let rolledBack: Promise<void> | undefined;
    const abort = (loss: unknown) => {
      loan.revoke(loss);
      rolledBack = rollBackEarly(this.#adapter, { send, client, transactionId: BigInt(transactionId) });
    };
    const unlink = forwardAbort([lossSignal], { abort });
    try {
      this.#result = await loan.run(() => this.#enclosing.run(() => mark(() => this.#work(tx, held))));
      const checked = await send(this.#statement(CHECK_ROWS, advanced)).catch((error) =>
        Promise.reject(explainCheck(error)),
      );
      // While the store still has the leases, no newer holder has existed.
      if (firstRow(checked)[0] !== null) await confirm().catch(rethrowAs("stale"));
      held.check();
      this.#isChecked = true;
    } finally {
      unlink();
      await rolledBack;
    }
  }

  /** Whether another call under the lease has the turn. The advance has the same error for that as for a locked row. */
  async #isTurnTaken(held: Several): Promise<boolean> {
    const call = JSON.stringify({ rows: this.#rowsWithFences(held), wait_ms: 1, on_commit: "allow" });
    try {
      await this.#transaction(
        (body, admit) => this.#adapter.runTransaction(body, admit),
        held,
        async (lent) => {
          await this.#setUp(lent);
          await lent.send(this.#statement(BEGIN_WORK, call));
        },
      );
      return false;
    } catch (error) {
      if (findServerError(error, "FP017", "40001")) return true;
      throw error;
    }
  }

  /** A lease that the caller has passed also declares those of its locks that no row names. */
  #rowsWithFences(held: Several): object[] {
    const rows = [...this.#rows, ...(this.#lease ? held.names.map((lock) => ({ lock })) : [])];
    return rows.map((row) => ({ ...row, fence: String(held.fence(row.lock)) }));
  }

  #setUp({ tx, loan }: Lent): Promise<unknown> {
    return loan.run(async () => await finished(await this.#setup?.(tx)));
  }

  /** Ends with the error of `body` if that fails, and never before `body` has ended, whatever the library does. */
  async #transaction(run: RunTransaction, held: Several, body: (lent: Lent) => Promise<void>): Promise<void> {
    const signals = [this.#options.signal, this.#lease ? undefined : held.signal];
    const wait = new PoolWait(this.#db, this.#adapter, this.#leftMs, signals);
    const loan = new Loan("fenced", () => refuseStatementOfOnce(this.#enclosing));
    let running: Promise<void> | undefined;
    const begin = async (tx: unknown, send: SendStatement, client?: PgClient) => {
      wait.end();
      running = body({ tx, send, client, loan });
      await running;
    };
    try {
      await wait.limit(Promise.try(run, begin, loan.admit));
    } catch (error) {
      await running;
      throw this.#isChecked ? explainCommit(error, this.#rows[0].lock) : error;
    }
    if (!running) throw failure("invalid", "the adapter has returned without calling its body; await the transaction");
    await running;
  }

  /** A script has no parameters, and hex digits are safe with every driver and setting. */
  #statement(template: string, argument: string): string {
    const schema = /^([^.]*)\./.exec(this.#rows[0].table)?.[1];
    const text = `pg_catalog.convert_from(pg_catalog.decode('${Buffer.from(argument).toString("hex")}', 'hex'), 'UTF8')`;
    return template.replace("$1", text).replace("{schema}", () => (schema ? `"${schema.replaceAll('"', '""')}".` : ""));
  }
}

function textOf(rows: readonly unknown[]): string {
  return String(firstRow(rows)[0]);
}

/** Releases the locks, and returns the loss if there was one. */
async function release(held: Several): Promise<unknown> {
  const known = held.signal.reason; // `release` does not repeat a loss that `check` has reported
  return held.release().then(
    () => known,
    (loss) => known ?? loss,
  );
}

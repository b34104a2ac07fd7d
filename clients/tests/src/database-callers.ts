// Makes the calls of tests/database-cases through each library that the clients support, and names their outcomes.

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { createInterface } from "node:readline";
import type { TestContext } from "node:test";
import {
  type BusyError,
  createOnceTable,
  Fencepost,
  FencepostError,
  type Several,
  transactionLock,
  transactionOnce,
} from "fencepost";
import type pg from "pg";
import { connect, inTransaction, type LibraryName, poolOf } from "./libraries.js";
import type { Form, Nesting, OnceCall, OnceTransaction } from "./once-cases.js";
import type { Target } from "./protocol.js";
import { eventually, pause } from "./servers.js";

export interface Step {
  sql?: string;
  swallow?: string;
  other?: string;
  end_lease?: string;
  throw?: boolean;
  stall?: boolean;
}

export interface FencedCase {
  name: string;
  locks: [string, ...string[]];
  rows: { lock: string; table: string; key: Record<string, string | number>; missing_ok?: boolean }[];
  before?: string;
  given?: "busy_lock" | "open_transaction";
  passes_lease?: boolean;
  wait_ms?: number;
  setup?: string;
  blocker?: string;
  unblock?: "after_warning";
  min_ms?: number;
  during_commit?: "end_lease" | "cut_connection" | "end_session";
  work: Step[];
  outcome: string[];
  state: string;
}

export interface LockCase {
  name: string;
  begin: string | null;
  names: string[];
  wait_ms: number;
  namespace?: string;
  other_holds?: string;
  outcome: string;
  busy?: string;
  held: string[];
}

/** What the test does for a call. */
export interface Stage {
  ttlMs: number;
  /** Takes a step that is not the work's own. */
  take(step: Step): Promise<void>;
  onLoss(): void;
  /** Runs the case's `blocker`. `fence` is that of a passed lease. */
  block?(fence: string): Promise<unknown>;
  /** Called at each warning that the call is waiting. */
  onWaiting?(): void;
}

/** How a call has ended. The code is that of our error, or else `committed`, `taken`, `returned`, `thrown` or `database`. */
export interface Ending {
  code: string;
  type?: string;
  message?: string;
  lock?: string;
  held?: string[];
  result?: unknown;
  httpStatus?: number | undefined;
  tookMs?: number;
  /** What the query `left_in_session` returns after a call of `fenced`. */
  leftInSession?: unknown;
}

export interface Caller {
  fenced(given: FencedCase, stage: Stage, leftInSession: string): Promise<Ending>;
  /** Afterwards it runs the query `held` on the same connection. */
  lock(given: LockCase, held: string): Promise<Ending>;
  createOnceTable(): Promise<unknown>;
  /** Runs the transaction, and returns how its calls have ended, each inner call before the one around it. Letters are `x`. */
  once(given: OnceTransaction): Promise<Ending[]>;
  /** Makes the outer call with the event and then without it, and returns both endings. It takes the steps `other` and `stall`. */
  nest(given: Nesting, stage: Stage): Promise<Ending[]>;
  /** Closes its connections. */
  close(): Promise<unknown>;
}

const OWN_ERROR = new Error("the work has failed");
/** Several libraries run their cases at once, and a warning has the context of the call that has emitted it. */
const STAGE = new AsyncLocalStorage<Stage>();
process.on("warning", ({ message }) => message.includes("is waiting") && STAGE.getStore()?.onWaiting?.());

export async function nodeCaller(test: TestContext, name: LibraryName, service: Target, url: string): Promise<Caller> {
  const locks = new Fencepost(service.url, { token: service.token });
  // With a single connection, a leak hangs the next case.
  const { db, send, transaction, lockable, isConnected, close } = await connect(test, name, url, { max: 1 });

  return {
    async fenced({ locks: names, rows, given, work, passes_lease, wait_ms = 0, ...more }, stage, leftInSession) {
      await eventually(isConnected); // the last case may have broken the connection
      const named = rows.map(({ missing_ok, ...row }) => ({ ...row, missingOk: missing_ok }));
      const run = async (tx: unknown, held: Several) => {
        held.signal.addEventListener("abort", stage.onLoss);
        for (const step of work) {
          if (step.sql) await send(tx, step.sql);
          else if (step.swallow) await assert.rejects(send(tx, step.swallow));
          else if (step.throw) throw OWN_ERROR;
          else await stage.take(step);
        }
        return { code: "committed" };
      };
      const { ttlMs } = stage;
      const take = () => (names.length === 1 ? locks.lock(names[0], { ttlMs }) : locks.several(names, { ttlMs }));
      const lease = passes_lease ? await take() : undefined;
      const setup = more.setup === undefined ? undefined : (tx: unknown) => send(tx, `${more.setup}`);
      const options = { waitMs: wait_ms, setup, ...(lease ? { lease } : { ttlMs }) };
      const call = (on: unknown) => locks.fenced(on as pg.Pool, named, options, run);
      const callInside = async (tx: unknown) => {
        await send(tx, "INSERT INTO ledger VALUES (2)");
        return call(tx);
      };

      if (more.blocker)
        await stage.block?.(String(typeof lease?.fence === "function" ? lease.fence(names[0]) : lease?.fence));
      const began = performance.now();
      const calling = () => (given === "open_transaction" ? transaction(callInside) : call(db));
      const ending = await STAGE.run(stage, calling).catch(endingOf);
      const tookMs = performance.now() - began;
      await lease?.release().catch(() => {});
      await eventually(isConnected);
      return { ...ending, tookMs, leftInSession: Object.values((await send(db, leftInSession))[0] ?? {})[0] };
    },

    async lock({ begin, names, wait_ms, namespace }, held) {
      const call = async (on: unknown) => {
        if (begin?.includes("ISOLATION")) await send(on, begin.replace("BEGIN", "SET TRANSACTION"));
        const taking = transactionLock(lockable(on), names, { waitMs: wait_ms, namespace });
        const ending = await taking.then(() => ({ code: "taken" }), endingOf);
        return { ...ending, held: (await send(on, held)).map((row) => Object(row).key) };
      };
      return begin ? transaction(call) : call(db);
    },

    createOnceTable: () => createOnceTable(db),

    async once({ calls, isolation, rollback, autocommit }) {
      const endings: Ending[] = [];
      const call = async (on: unknown, { key, payload, wait_ms, table, work, ...given }: OnceCall) => {
        const target = lockable(on);
        const run = async (own: unknown) => {
          const tx = target === on ? own : { query: own }; // the manual's adapter gets a function
          for (const step of work) {
            if (step.sql) await send(tx, step.sql);
            else if (step.swallow) await assert.rejects(send(tx, step.swallow));
            else if (step.call) await call(tx, step.call);
            else throw OWN_ERROR;
          }
          return given.returns ?? "x".repeat(given.returns_letters ?? 0);
        };
        endings.push(
          await transactionOnce(target, key, { payload, waitMs: wait_ms, table }, run).then(returned, endingOf),
        );
      };
      const callAll = async (tx: unknown) => {
        if (isolation) await send(tx, `SET TRANSACTION ISOLATION LEVEL ${isolation}`);
        for (const each of calls) await call(tx, each);
        if (rollback) throw OWN_ERROR;
      };
      await (autocommit ? callAll(db) : transaction(callAll)).catch((error) => assert.equal(error, OWN_ERROR));
      return endings;
    },

    async nest(given, stage) {
      const pool = poolOf(url, { max: 2 });
      return await nest(locks, pool, given, stage).finally(() => pool.end());
    },

    close,
  };
}

async function nest(locks: Fencepost, pool: pg.Pool, given: Nesting, stage: Stage): Promise<Ending[]> {
  /** The work gets the nearest transaction. */
  type Work = (tx: pg.PoolClient | undefined) => Promise<number>;
  const call = (form: Form, name: string, id: number, ttlMs: number, tx: pg.PoolClient | undefined, work: Work) => {
    if (form === "lock") return locks.withLock(name, { ttlMs }, () => work(tx));
    if (form === "once") return locks.once(name, { ttlMs }, () => work(tx));
    if (form === "leader") return locks.withLeadership(name, { ttlMs }, () => work(tx));
    if (form === "fenced") return locks.fenced(pool, { lock: name, table: "accounts", key: { id } }, { ttlMs }, work);
    return tx ? transactionOnce(tx, name, work) : inTransaction(pool, (own) => transactionOnce(own, name, work));
  };
  let runs = 0;
  const count: Work = async (tx) => {
    const insert = `INSERT INTO ledger VALUES (${++runs})`;
    await (tx ? tx.query(insert) : stage.take({ other: insert }));
    return runs;
  };
  const attempt = (event: Nesting["event"]) =>
    call(given.outer, given.outerName, 1, stage.ttlMs, undefined, async (tx) => {
      const number = await call(given.inner, given.innerName, 2, 30_000, tx, count);
      if (event === "rollback") throw OWN_ERROR;
      if (event === "stall") await stage.take({ stall: true });
      return number;
    }).then(returned, endingOf);
  return [await attempt(given.event), await attempt("none")];
}

function returned(result: unknown): Ending {
  return { code: "returned", result };
}

function endingOf(error: Error): Ending {
  if (error instanceof assert.AssertionError || error instanceof TypeError) throw error;
  const code = error instanceof FencepostError ? error.code : error === OWN_ERROR ? "thrown" : "database";
  const { lock, httpStatus } = error as BusyError;
  return { code, type: error.name, message: error.message, lock, httpStatus };
}

/** Lets ../drivers/DatabaseCaller.java make the calls. */
export function javaCaller(test: TestContext, [program = "", ...args]: string[], service: Target, url: string): Caller {
  const child = spawn(program, [...args, service.url, `${service.token}`, `jdbc:${url}`]);
  test.after(() => child.kill("SIGKILL"));
  const ended = once(child, "close");
  let log = "";
  child.stderr.on("data", (text) => {
    log += text;
  });
  const lines = createInterface(child.stdout)[Symbol.asyncIterator]();

  /** A JVM that goes on running would learn that its lease was broken, and interrupt the work. */
  const stall = async (meanwhile: () => unknown) => {
    await pause(child);
    await meanwhile();
    child.kill("SIGCONT");
    child.stdin.write("\n");
  };
  const call = async (request: object, stage?: Stage): Promise<Ending & { endings: Ending[] }> => {
    child.stdin.write(`${JSON.stringify(request)}\n`);
    for (;;) {
      const { value } = await lines.next();
      const event = JSON.parse(value ?? (await ended.then(() => assert.fail(log))));
      if (event.code) return event;
      if (event.isLost) stage?.onLoss();
      else if (event.isWaiting) stage?.onWaiting?.();
      else if ("block" in event) void stage?.block?.(event.block).then(() => child.stdin.write("\n"));
      else if (event.stall) void stall(() => stage?.take(event));
      else void stage?.take(event).then(() => child.stdin.write("\n"));
    }
  };
  return {
    fenced: (given, stage) => call({ ...given, ttlMs: stage.ttlMs }, stage),
    lock: (given, held) => call({ ...given, held }),
    createOnceTable: async () => assert.equal((await call({ createOnceTable: true })).code, "created"),
    once: async (given) => (await call(given)).endings,
    nest: async (given, stage) => (await call({ ...given, ttlMs: stage.ttlMs }, stage)).endings,
    close() {
      child.kill("SIGKILL");
      return ended;
    },
  };
}

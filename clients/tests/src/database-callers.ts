// Makes the calls of tests/database-cases through each library that the clients support, and names their outcomes.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { createInterface } from "node:readline";
import type { TestContext } from "node:test";
import { type BusyError, Fencepost, FencepostError, type Several, transactionLock } from "fencepost";
import type pg from "pg";
import { connect, type LibraryName } from "./libraries.js";
import type { Target } from "./protocol.js";
import { eventually } from "./servers.js";

export interface Step {
  sql?: string;
  swallow?: string;
  other?: string;
  end_lease?: string;
  throw?: boolean;
}

export interface FencedCase {
  name: string;
  locks: [string, ...string[]];
  rows: { lock: string; table: string; key: Record<string, string | number>; missing_ok?: boolean }[];
  before?: string;
  given?: "busy_lock" | "open_transaction";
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
}

/** How a call has ended. The code is that of our error, or else `committed`, `taken`, `thrown` or `database`. */
export interface Ending {
  code: string;
  type?: string;
  message?: string;
  lock?: string;
  held?: string[];
}

export interface Caller {
  fenced(given: FencedCase, stage: Stage): Promise<Ending>;
  /** Afterwards it runs the query `held` on the same connection. */
  lock(given: LockCase, held: string): Promise<Ending>;
}

const OWN_ERROR = new Error("the work has failed");

export async function nodeCaller(test: TestContext, name: LibraryName, service: Target, url: string): Promise<Caller> {
  const locks = new Fencepost(service.url, { token: service.token });
  // With a single connection, a leak hangs the next case.
  const { db, send, transaction, lockable, isConnected } = await connect(test, name, url, { max: 1 });

  return {
    async fenced({ rows, given, work }, stage) {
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
      const call = (on: unknown) => locks.fenced(on as pg.Pool, named, { waitMs: 0, ttlMs: stage.ttlMs }, run);
      const callInside = async (tx: unknown) => {
        await send(tx, "INSERT INTO ledger VALUES (2)");
        return call(tx);
      };
      return (given === "open_transaction" ? transaction(callInside) : call(db)).catch(endingOf);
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
  };
}

function endingOf(error: Error): Ending {
  if (error instanceof assert.AssertionError || error instanceof TypeError) throw error;
  const code = error instanceof FencepostError ? error.code : error === OWN_ERROR ? "thrown" : "database";
  return { code, type: error.name, message: error.message, lock: (error as BusyError).lock };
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

  const call = async (request: object, stage?: Stage): Promise<Ending> => {
    child.stdin.write(`${JSON.stringify(request)}\n`);
    for (;;) {
      const { value } = await lines.next();
      const event = JSON.parse(value ?? (await ended.then(() => assert.fail(log))));
      if (event.code) return event;
      if (event.isLost) stage?.onLoss();
      else void stage?.take(event).then(() => child.stdin.write("\n"));
    }
  };
  return {
    fenced: (given, stage) => call({ ...given, ttlMs: stage.ttlMs }, stage),
    lock: (given, held) => call({ ...given, held }),
  };
}

// Makes the calls of tests/database-cases through each library that the clients support, and names their outcomes.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { createInterface } from "node:readline";
import type { TestContext } from "node:test";
import { sql as drizzleSql } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";
import { type BusyError, Fencepost, FencepostError, type Several, transactionLock } from "fencepost";
import { CamelCasePlugin, CompiledQuery, Kysely, PostgresDialect } from "kysely";
import pg from "pg";
import type { Target } from "./protocol.js";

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

type Send = (text: string) => Promise<{ rows: unknown[] }>;

/** The same few things in each of Node's libraries. */
interface Library {
  db: unknown;
  send(handle: unknown): Send;
  transaction<T>(body: (tx: unknown) => Promise<T>): Promise<T>;
}

const LIBRARIES = {
  pg: (pool: pg.Pool): Library => ({
    db: pool,
    send: (handle) => (text) => (handle as pg.PoolClient).query(text),
    async transaction(body) {
      const client = await pool.connect();
      await client.query("BEGIN");
      return body(client).finally(() => client.query("ROLLBACK").then(() => client.release()));
    },
  }),
  Drizzle(pool: pg.Pool): Library {
    const db = drizzle(pool);
    const send = (handle: unknown) => (text: string) => (handle as typeof db).execute(drizzleSql.raw(text));
    return { db, send, transaction: (body) => db.transaction(body) };
  },
  Kysely(pool: pg.Pool): Library {
    pool.on("connect", (client) => client.on("error", () => {})); // as in the manual
    const db = new Kysely({ dialect: new PostgresDialect({ pool }), plugins: [new CamelCasePlugin()] });
    const send = (handle: unknown) => (text: string) => (handle as typeof db).executeQuery(CompiledQuery.raw(text));
    return { db, send, transaction: (body) => db.transaction().execute(body) };
  },
};

const OWN_ERROR = new Error("the work has failed");

export function nodeCaller(test: TestContext, name: keyof typeof LIBRARIES, service: Target, url: string): Caller {
  const locks = new Fencepost(service.url, { token: service.token });
  // With a single connection, a leak hangs the next case. Many programs round bigints in this way.
  const getTypeParser = (id: number) => (id === 20 ? Number : pg.types.getTypeParser(id));
  const pool = new pg.Pool({ connectionString: url, max: 1, types: { getTypeParser } }).on("error", () => {});
  test.after(() => pool.end());
  const { db, send, transaction } = LIBRARIES[name](pool);

  return {
    async fenced({ rows, given, work }, stage) {
      const named = rows.map(({ missing_ok, ...row }) => ({ ...row, missingOk: missing_ok }));
      const run = async (tx: unknown, held: Several) => {
        held.signal.addEventListener("abort", stage.onLoss);
        for (const step of work) {
          if (step.sql) await send(tx)(step.sql);
          else if (step.swallow) await assert.rejects(send(tx)(step.swallow));
          else if (step.throw) throw OWN_ERROR;
          else await stage.take(step);
        }
        return { code: "committed" };
      };
      const call = (on: unknown) => locks.fenced(on as pg.Pool, named, { waitMs: 0, ttlMs: stage.ttlMs }, run);
      const callInside = async (tx: unknown) => {
        await send(tx)("INSERT INTO ledger VALUES (2)");
        return call(tx);
      };
      return (given === "open_transaction" ? transaction(callInside) : call(db)).catch(endingOf);
    },

    async lock({ begin, names, wait_ms, namespace }, held) {
      const call = async (on: unknown) => {
        if (begin?.includes("ISOLATION")) await send(on)(begin.replace("BEGIN", "SET TRANSACTION"));
        const taking = transactionLock(on as pg.PoolClient, names, { waitMs: wait_ms, namespace });
        const ending = await taking.then(() => ({ code: "taken" }), endingOf);
        return { ...ending, held: (await send(on)(held)).rows.map((row) => Object(row).key) };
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

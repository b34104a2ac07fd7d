// Runs the cases that all four languages share, in tests/database-cases, through each library of Node and Java.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { type AddressInfo, connect, createServer, type Socket } from "node:net";
import { describe, it, type TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Fencepost, fenceTable } from "fencepost";
import pg from "pg";
import {
  type Caller,
  type Ending,
  type FencedCase,
  javaCaller,
  type LockCase,
  nodeCaller,
} from "./database-callers.js";
import { LIBRARY_NAMES } from "./libraries.js";
import { runNestingCases, runOnceCases } from "./once-cases.js";
import type { Target } from "./protocol.js";
import { ask, eventually, type Server, Servers, who } from "./servers.js";

type Lists = Record<"schema" | "strict" | "fill" | "reset", string[]>;
type Statements = Record<
  "state" | "close_gate" | "at_gate" | "open_gate" | "held" | "end_sessions" | "rows_read" | "left_in_session",
  string
>;
const CASES: Lists & Statements & { max_rows_read: number; fenced: FencedCase[]; transaction_locks: LockCase[] } =
  JSON.parse(readFileSync("database-cases.json", "utf8"));

/** The outcomes that our errors give in their messages, and not in a code of their own. */
const REFUSALS = {
  not_strict: /is not a strict table/,
  open_transaction: /a transaction is already open/,
  outside: /no transaction/,
  snapshot: /READ COMMITTED/,
};

/** Without Spring on the class path, the client uses plain JDBC. */
function java(program: string, layer: string, threads: string): string[] {
  const classes =
    layer === "JDBC" ? "classes:lib/*:spring/HikariCP.jar:spring/slf4j-api.jar" : "classes:lib/*:spring/*";
  const flags = ["-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", `-Dvirtual=${threads === "virtual"}`, "-cp", classes];
  return [program, ...flags, layer === "JDBC" ? "DatabaseCaller" : "SpringCaller", layer];
}

describe("the shared cases for databases", { concurrency: 3, timeout: 900_000 }, () => {
  for (const library of LIBRARY_NAMES) {
    it(`node: the shared cases hold with ${library}`, (test) =>
      runCases(test, (service, url) => nodeCaller(test, library, service, url)));
  }
  for (const layer of ["JDBC", "JdbcTemplate", "JPA"]) {
    for (const [threads, program] of Object.entries({ platform: "java", virtual: process.env.NEW_JAVA })) {
      const skip = !program && "needs scripts/testing/test-clients --all";
      it(`java: the shared cases hold with ${layer} on ${threads} threads`, { skip }, (test) =>
        runCases(test, (service, url) => javaCaller(test, java(`${program}`, layer, threads), service, url)),
      );
    }
  }
});

async function runCases(
  test: TestContext,
  start: (service: Target, url: string) => Caller | Promise<Caller>,
): Promise<void> {
  const servers = new Servers(test);
  const [redis, postgres] = await Promise.all([servers.redis(), servers.postgres()]);
  const service = await servers.service(`${redis.url}?fence=clock`);
  const other = new pg.Client(postgres.url).on("error", () => {});
  await other.connect();
  await other.query(CASES.schema.join(";"));
  for (const table of CASES.strict) await fenceTable(postgres.url, table);
  await other.query(CASES.fill.join(";"));
  const line = await cuttable(test, postgres);

  // A session reports its rows late, so each count needs a caller of its own.
  const withFewRows = async (what: string, run: (caller: Caller) => Promise<void>) => {
    const before = await rowsRead(other);
    const caller = await start(service, line.url);
    await run(caller);
    await caller.close();
    const rows = (await rowsRead(other)) - before;
    assert(rows < CASES.max_rows_read, `the cases of ${what} have read ${rows} rows, so a statement scans a table`);
  };
  await withFewRows("locks", (caller) => runLockCases(test, { caller, service, other, cut: line.cut }));
  await withFewRows("transaction_once", (caller) => runOnceCases(caller, other));
  if (/with (pg|JDBC on \w+ threads)$/.test(test.name))
    await runNestingCases(await start(service, line.url), service, other);
}

async function rowsRead(other: pg.Client): Promise<number> {
  // A pool's `end` returns before its sessions have ended, and ending one of those makes its client throw. So only the
  // sessions that are still there after ten seconds get ended, such as those that Prisma 6 has lost.
  const sessions = CASES.end_sessions.replace(/pg_terminate_backend\(.*?\)/, "pid");
  for (let polls = 0; polls < 200 && (await other.query(sessions)).rowCount; polls++) await sleep(50);
  await other.query(CASES.end_sessions);
  return Number(Object.values((await other.query(CASES.rows_read)).rows[0])[0]);
}

async function runLockCases(test: TestContext, world: World): Promise<void> {
  const { caller, other } = world;
  // An adapter is not bound to a connection, so nobody can pass it inside a transaction.
  const applies = ({ given }: FencedCase) => given !== "open_transaction" || !test.name.endsWith("adapter");
  for (const given of CASES.fenced.filter(applies)) await runFenced(given, world);
  for (const given of CASES.transaction_locks) {
    if (given.other_holds) await other.query("SELECT pg_advisory_lock($1)", [given.other_holds]);
    const ending = await caller.lock(given, CASES.held);
    await other.query("SELECT pg_advisory_unlock_all()");
    const found = [outcomeOf(ending), ending.lock ?? undefined, ending.held];
    assert.deepEqual(found, [given.outcome, given.busy, given.held], `${given.name}: ${JSON.stringify(ending)}`);
  }
  await waitForTransactionLock(world);
}

interface World {
  caller: Caller;
  service: Server;
  other: pg.Client;
  cut(): void;
}

async function runFenced(given: FencedCase, { caller, service, other, cut }: World): Promise<void> {
  await other.query(CASES.reset.join(";"));
  if (given.before) await other.query(given.before);
  const rival = new Fencepost(service.url, { token: service.token });
  const rivalsLease = given.given === "busy_lock" ? await rival.lock(given.locks[0]) : undefined;

  let isLost = false;
  let unblocked: Promise<unknown> | undefined;
  const endLease = async (lock: string) => {
    await ask(service, "/break", lock, {});
    await eventually(() => isLost);
  };
  const actAtGate = async () => {
    const atGate = async () => (await other.query(CASES.at_gate)).rows[0]?.pid;
    await eventually(atGate);
    if (given.during_commit === "end_lease") await endLease(given.locks[0]);
    if (given.during_commit === "cut_connection") cut();
    if (given.during_commit === "end_session") {
      await other.query("SELECT pg_terminate_backend($1)", [await atGate()]);
      await eventually(async () => !(await atGate()));
    }
    await other.query(CASES.open_gate);
  };
  const stage = {
    ttlMs: JSON.stringify(given).includes("end_lease") ? 4000 : 30_000, // the next renewal finds the loss
    take: async (step: FencedCase["work"][0]) =>
      void (await (step.end_lease ? endLease(step.end_lease) : other.query(`${step.other}`))),
    onLoss() {
      isLost = true;
    },
    block: (fence: string) => other.query(`BEGIN; ${given.blocker?.replace("{fence}", fence)}`),
    onWaiting() {
      if (given.unblock) unblocked = other.query("ROLLBACK");
    },
  };
  if (given.during_commit) await other.query(CASES.close_gate);
  const [ending] = await Promise.all([
    caller.fenced(given, stage, CASES.left_in_session),
    given.during_commit && actAtGate(),
  ]);
  await rivalsLease?.release();
  if (given.blocker) await (unblocked ?? other.query("ROLLBACK"));

  const report = `${given.name}: ${JSON.stringify(ending)}`;
  assert(given.outcome.includes(outcomeOf(ending)), report);
  assert(Number(ending.tookMs) >= (given.min_ms ?? 0), report);
  assert.equal(ending.leftInSession, "", report);
  if (["stale", "lost"].includes(ending.code)) assert.match(`${ending.type}`, /^Stale/, report);
  assert.deepEqual(Object.values((await other.query(CASES.state)).rows[0]), [given.state], report);
  for (const lock of given.locks) assert.deepEqual((await who(service, lock)).holders, [], report);
}

/** The wait outlasts a request of 2 s. */
async function waitForTransactionLock({ caller, other }: World): Promise<void> {
  const [free] = CASES.transaction_locks as [LockCase];
  await other.query("SELECT pg_advisory_lock($1)", free.held);
  const release = other.query("SELECT pg_sleep(2.5); SELECT pg_advisory_unlock_all()");
  const [{ code, held }] = await Promise.all([caller.lock({ ...free, wait_ms: 60_000 }, CASES.held), release]);
  assert.deepEqual([code, held], ["taken", free.held]);
}

function outcomeOf({ code, message = "" }: Ending): string {
  if (code === "invalid") return Object.entries(REFUSALS).find(([, text]) => text.test(message))?.[0] ?? code;
  return code.replace("commit-", "").replace("-", "_");
}

/** Returns a URL that leads to the server, and a function that closes all its connections. */
async function cuttable(test: TestContext, postgres: Server): Promise<{ url: string; cut(): void }> {
  const sockets = new Set<Socket>();
  const listener = createServer({ noDelay: true }, (client) => {
    const upstream = connect({ port: postgres.port, host: "127.0.0.1", noDelay: true });
    client.pipe(upstream).pipe(client);
    for (const socket of [client, upstream]) sockets.add(socket.on("error", () => client.destroy()));
  });
  const cut = () => {
    for (const socket of sockets) socket.destroy();
  };
  test.after(() => listener.close());
  await once(listener.listen(0, "127.0.0.1"), "listening");
  return { url: postgres.url.replace(`:${postgres.port}`, `:${(listener.address() as AddressInfo).port}`), cut };
}

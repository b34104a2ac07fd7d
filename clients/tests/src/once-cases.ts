// Runs the shared cases for `transactionOnce`, and for one call inside another. tests/database-cases/README.md explains them.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import type pg from "pg";
import type { Caller, Ending, Step } from "./database-callers.js";
import { ask, type Server } from "./servers.js";

export interface OnceCall {
  key: string;
  payload?: unknown;
  wait_ms?: number;
  table?: string;
  work: (Step & { call?: OnceCall })[];
  returns?: unknown;
  returns_letters?: number;
  outcome: string;
  result?: unknown;
}

export interface OnceTransaction {
  calls: OnceCall[];
  isolation?: string;
  rollback?: boolean;
  autocommit?: boolean;
}

export type Form = "lock" | "once" | "transaction_once" | "fenced" | "leader";

export interface Nesting {
  outer: Form;
  inner: Form;
  event: "none" | "rollback" | "stall";
  /** The lock names or keys of the two calls. */
  outerName: string;
  innerName: string;
}

const CASES: Record<"entries" | "empty_keys" | "fill_keys" | "reset_keys" | "fingerprint", string> & {
  reset: string[];
  transaction_once: { name: string; before?: string; entries: string; transactions: OnceTransaction[] }[];
  payloads: { payload: unknown; fingerprint: string }[];
  nesting: (Pick<Nesting, "outer" | "inner" | "event"> & { first: string[]; retry: unknown; entries: string })[];
} = JSON.parse(readFileSync("database-cases.json", "utf8"));

const STATUSES: Record<string, number> = { busy: 409, other_payload: 422, not_kept: 410 };
/** The outcomes that our errors give in their messages, and not in a code of their own. */
const REFUSALS = {
  nested: /inside its own work/,
  no_table: /createOnceTable/,
  outside: /no transaction/,
  refused: /once .*transactionOnce/,
};
const STALL_TTL_MS = 4000;

export async function runOnceCases(caller: Caller, other: pg.Client): Promise<void> {
  for (const _ of [1, 2]) await caller.createOnceTable();
  // In the second round, the caller's connection may still have the plans for the empty table.
  for (const setUp of [CASES.empty_keys, CASES.fill_keys]) {
    await other.query(setUp);
    for (const { name, before, transactions, entries } of CASES.transaction_once) {
      await reset(other);
      if (before) await other.query(before);
      for (const transaction of transactions) await runTransaction(caller, transaction, name);
      assert.equal(await firstValue(other, CASES.entries), entries, name);
    }
  }

  const returned = { key: "k", work: [], returns: 1, outcome: "returned", result: 1 };
  for (const { payload, fingerprint } of CASES.payloads) {
    await reset(other);
    await runTransaction(caller, { calls: [{ ...returned, payload }] }, "a payload");
    assert.equal(await firstValue(other, CASES.fingerprint), fingerprint, JSON.stringify(payload));
  }

  // The wait outlasts a request of 2 s, and ends with the other transaction's result.
  await reset(other);
  await other.query(`BEGIN; INSERT INTO fencepost_requests VALUES ('k', NULL, '7', now() + '1 hour');
    SELECT pg_advisory_xact_lock(hashtextextended('k', 'fencepost_requests'::regclass::oid::bigint))`);
  await Promise.all([
    runTransaction(caller, { calls: [{ ...returned, wait_ms: 60_000, result: 7 }] }, "a duplicate waits"),
    other.query("SELECT pg_sleep(2.5); COMMIT"),
  ]);
}

export async function runNestingCases(caller: Caller, service: Server, other: pg.Client): Promise<void> {
  await caller.createOnceTable();
  for (const [index, { outer, inner, event, first, retry, entries }] of CASES.nesting.entries()) {
    await reset(other);
    const [outerName, innerName] = [`outer/${index}`, `inner/${index}`];
    const stall = async () => {
      await ask(service, "/break", outer === "once" ? `once/${outerName}` : outerName, {});
      // Only here does it matter that the client knows of the loss before the work returns.
      if (outer === "once" || outer === "fenced") await sleep(STALL_TTL_MS);
    };
    const stage = {
      ttlMs: event === "stall" ? STALL_TTL_MS : 30_000,
      take: async (step: Step) => void (await (step.stall ? stall() : other.query(`${step.other}`))),
      onLoss() {},
    };
    const endings = await caller.nest({ outer, inner, event, outerName, innerName }, stage);

    const report = `${inner} inside ${outer}, ${event}: ${JSON.stringify(endings)}`;
    const [one, two] = endings as [Ending, Ending];
    assert(first.includes(outcomeOf(one)), report);
    assert.equal(two.code === "returned" ? two.result : outcomeOf(two), retry, report);
    assert.equal(await firstValue(other, CASES.entries), entries, report);
  }
}

async function runTransaction(caller: Caller, transaction: OnceTransaction, name: string): Promise<void> {
  const endings = await caller.once(transaction);
  const found = endings.map((ending) => [
    outcomeOf(ending),
    ending.result,
    STATUSES[outcomeOf(ending)] && ending.httpStatus,
  ]);
  const expected = transaction.calls
    .flatMap(inOrderOfEnding)
    .map(({ outcome, result, returns_letters }) => [
      outcome,
      returns_letters ? "x".repeat(returns_letters) : result,
      STATUSES[outcome],
    ]);
  assert.deepEqual(found, expected, `${name}: ${JSON.stringify(endings).slice(0, 2000)}`);
}

function inOrderOfEnding(call: OnceCall): OnceCall[] {
  return [...call.work.flatMap((step) => (step.call ? inOrderOfEnding(step.call) : [])), call];
}

function outcomeOf({ code, message = "" }: Ending): string {
  if (code === "invalid") return Object.entries(REFUSALS).find(([, text]) => text.test(message))?.[0] ?? code;
  return code.replace("-", "_");
}

async function reset(other: pg.Client): Promise<void> {
  await other.query([...CASES.reset, CASES.reset_keys].join(";"));
}

async function firstValue(other: pg.Client, query: string): Promise<unknown> {
  return Object.values((await other.query(query)).rows[0])[0];
}

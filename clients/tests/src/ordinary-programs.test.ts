// Runs ordinary programs with and without each of our calls, and compares the outcomes. A program states the intended
// differences in `except`, and docs/reference/primitives.md lists them for users.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { it } from "node:test";
import { createOnceTable, type Fencepost, transactionLock, transactionOnce } from "fencepost";
import { isObservable, lastValueFrom } from "rxjs";
import { type Call, type Handle, PROGRAMS, type Program, type Work } from "./ordinary-programs.js";
import { ORDER, openShop, type Shop } from "./shop.js";

const TABLES = `CREATE TABLE authors (id serial PRIMARY KEY, name text UNIQUE DEFERRABLE INITIALLY DEFERRED, editor text);
  CREATE TABLE books (id serial PRIMARY KEY, title text, author_id int REFERENCES authors)`;

type Wrap = (locks: Fencepost, key: string, handle: Handle, work: Work) => Promise<unknown>;

/** Awaits an Observable, as NestJS does with what a handler returns. */
const resultOf = (value: unknown) => (isObservable(value) ? lastValueFrom(value) : value);

const WITHOUT: Wrap = (_, __, { transaction }, work) => transaction(async (tx) => resultOf(await work(tx)));

const CALLS: Record<Call, Wrap> = {
  withLock: (locks, key, { transaction }, work) => locks.withLock(key, () => transaction(work)),
  once: (locks, key, { transaction }, work) => locks.once(key, () => transaction(work)),
  transactionOnce: (_, key, { transaction }, work) => transaction((tx) => transactionOnce(tx, key, work)),
  fenced: (locks, _, { db }, work) => locks.fenced(db, ORDER, work as Work<unknown>),
  transactionLock: (_, key, { transaction }, work) =>
    transaction((tx) => transactionLock(tx, key).then(async () => resultOf(await work(tx)))),
};

it("node: ordinary programs do the same with and without each call", { timeout: 600_000 }, async (test) => {
  const shop = await openShop(test);
  await shop.pool.query(TABLES);
  await createOnceTable(shop.pool);

  for (const [name, program] of Object.entries(PROGRAMS)) {
    await test.test(`node: ordinary programs: ${name}`, async () => {
      const plain = await outcomeOf(program, shop, WITHOUT);
      assert.deepEqual(plain.seen, program.sees, "without a call");

      const outcomes: Record<string, unknown> = {};
      const expected: Record<string, unknown> = {};
      for (const call of Object.keys(CALLS) as Call[]) {
        outcomes[call] = await outcomeOf(program, shop, CALLS[call]);
        expected[call] = { ...plain, seen: program.except?.[call] ?? plain.seen };
      }
      assert.deepEqual(outcomes, expected);
    });
  }
});

/** Returns what the program has seen, and the rows that it has left. */
async function outcomeOf(program: Program, { locks, pool, url }: Shop, wrap: Wrap) {
  await pool.query("TRUNCATE authors, books RESTART IDENTITY");
  const seen = await program.run({ url, pool, call: (handle, work) => wrap(locks, randomUUID(), handle, work) });
  const { rows } = await pool.query(
    "SELECT * FROM authors FULL JOIN books ON author_id = authors.id ORDER BY name, title",
  );
  return { seen, rows };
}

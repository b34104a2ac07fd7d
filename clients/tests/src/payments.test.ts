// Runs the Node shop of examples/payments, which scripts/testing/test-clients copies here, and which the guide quotes.

import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { pathToFileURL } from "node:url";
import { createOnceTable } from "fencepost";
import type { Sql, TransactionSql } from "postgres";
import { run, Servers } from "./servers.js";

type Event = { id: string; account: string };
type Consume = (sender: string, events: Event[], apply: typeof credit) => Promise<void>;

describe("payments", { timeout: 600_000 }, () => {
  it("payments: the books balance under faults, unless the shop charges first", async () => {
    const trial = (...options: string[]) =>
      run("python3", ["-m", "trial", process.execPath, "node-shop/main.ts", ...options], { cwd: "payments" });
    const orphan = { code: 1, stdout: /^ {2}killed has paid 450, and the ledger has 0$/m };
    const [right] = await Promise.all([trial(), assert.rejects(trial("--charge-first"), orphan)]);
    assert.match(right.stdout, /The books balance/);
  });

  it("payments: the consumer applies each event once, and its batches don't deadlock", async (test) => {
    process.env.DATABASE_URL = (await new Servers(test).postgres()).url.replace(/\/\/(.*)\?user=tests/, "//tests@$1");
    const { sql }: { sql: Sql } = await import(pathToFileURL("payments/node-shop/database.ts").href);
    const { consume }: { consume: Consume } = await import(pathToFileURL("payments/node-shop/events.ts").href);
    await using _pool = { [Symbol.asyncDispose]: () => sql.end({ timeout: 0 }) }; // before the server ends
    await sql`CREATE TABLE balances AS SELECT unnest(ARRAY['ann', 'bob']) AS account, 0 AS total`;
    await createOnceTable(sql);
    const totals = async () => (await sql`SELECT total FROM balances ORDER BY account`).map((row) => row.total);
    const [ann, bob] = [(id: string) => ({ id, account: "ann" }), (id: string) => ({ id, account: "bob" })];
    const overlap = (...batches: Event[][]) => {
      const apply = creditAndMeet();
      return Promise.all(batches.map((batch) => consume("bank", batch, apply)));
    };

    await overlap([ann("1"), bob("2")], [bob("2"), ann("1")]);
    assert.deepEqual(await totals(), [1, 1]);
    await overlap([ann("3"), bob("4")], [bob("5"), ann("6")]);
    assert.deepEqual(await totals(), [3, 3]);

    const batch = [ann("7"), bob("8")];
    const failForBob: typeof credit = async (tx, event) => {
      await credit(tx, event);
      if (event.account === "bob") throw new RangeError();
    };
    await assert.rejects(consume("bank", batch, failForBob), RangeError);
    assert.deepEqual(await totals(), [4, 3]);
    await consume("bank", batch, credit);
    assert.deepEqual(await totals(), [4, 4]);
    await consume("another bank", batch, credit);
    assert.deepEqual(await totals(), [5, 5]);
    assert.equal((await sql`SELECT FROM fencepost_requests WHERE kept_until < now() + interval '50 years'`).count, 0);
  });
});

async function credit(tx: TransactionSql, event: Event): Promise<void> {
  await tx`UPDATE balances SET total = total + 1 WHERE account = ${event.account}`;
}

/** The first event keeps its key and its row until another batch has its own. */
function creditAndMeet(): typeof credit {
  const bothHaveBegun = Promise.withResolvers<void>();
  let begun = 0;
  return async (tx, event) => {
    await credit(tx, event);
    if (++begun === 2) bothHaveBegun.resolve();
    await bothHaveBegun.promise;
  };
}

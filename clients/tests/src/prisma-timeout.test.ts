// After its own timeout, Prisma sends the rest of a nested write outside the transaction. The manual's recipe avoids that.

import assert from "node:assert/strict";
import { describe, it, type TestContext } from "node:test";
import { PrismaPg } from "@prisma/adapter-pg";
import { createOnceTable, transactionLock, transactionOnce } from "fencepost";
import { type Prisma, PrismaClient } from "../drivers/generated/prisma/client.js";
import { poolOf } from "./libraries.js";
import { eventually, Servers } from "./servers.js";

type Body = (tx: Prisma.TransactionClient) => Promise<unknown>;
type Transaction = (body: Body) => Promise<unknown>;

const WEEK_MS = 7 * 86_400_000;

const sell: Body = (tx) =>
  tx.event.update({ where: { id: 1 }, data: { sold: { increment: 1 }, tickets: { create: [{}] } } });
const sellOnce: Body = (tx) => transactionOnce(tx, "order/1", sell);
const sellLocked: Body = (tx) => transactionLock(tx, "events/1").then(() => sell(tx));

describe("Prisma's timeout", { timeout: 300_000 }, () => {
  it("recipe: Prisma's timeout, which leaves a ticket behind, never fires in the manual's transaction", async (test) => {
    const { pool, prisma, transaction, lockEvent, counts } = await setUp(test);
    /** For the client's timers, a week passes while the first statement of the sale waits for its row. */
    const sellLate = async (transaction: Transaction, body: Body) => {
      await pool.query("TRUNCATE tickets, fencepost_requests; UPDATE events SET sold = 0");
      const rival = await lockEvent();
      test.mock.timers.enable({ apis: ["setTimeout"] });
      const outcome = transaction(body).then(
        () => "sold",
        (error) => error.code,
      );
      await rival.blocks();
      test.mock.timers.tick(WEEK_MS);
      test.mock.timers.reset();
      await rival.unlock();
      return { outcome: await outcome, ...(await counts()) };
    };

    for (const body of [sellOnce, sellLocked]) {
      assert.deepEqual(await sellLate(transaction, body), { outcome: "sold", sold: 1, tickets: 1 });
    }
    // Once Prisma has fixed this, the manual can do without its warning.
    const plain = await sellLate((body) => prisma.$transaction(body), sellOnce);
    assert.deepEqual(plain, { outcome: "P2028", sold: 0, tickets: 1 });
  });

  it("recipe: with Prisma, the server ends a blocked sale and an idle one, and their retries sell once", async (test) => {
    const { pool, transaction, lockEvent, counts } = await setUp(test);
    const rival = await lockEvent();
    const idleOnes = "SELECT FROM pg_stat_activity WHERE state = 'idle in transaction' AND query LIKE '%stalls%'";
    const stalled = transaction((tx) =>
      transactionOnce(tx, "order/2", async (tx) => {
        await tx.$executeRaw`SELECT 'stalls'`;
        await eventually(async () => (await pool.query(idleOnes)).rowCount === 0);
        return await sell(tx);
      }),
    );

    await Promise.all([
      assert.rejects(transaction(sellOnce), /statement timeout/),
      assert.rejects(stalled, /connection/i),
    ]);
    await rival.unlock();
    assert.deepEqual(await counts(), { sold: 0, tickets: 0 });
    for (const key of ["order/1", "order/2", "order/1"]) await transaction((tx) => transactionOnce(tx, key, sell));
    assert.deepEqual(await counts(), { sold: 2, tickets: 2 });
  });
});

async function setUp(test: TestContext) {
  const { url } = await new Servers(test).postgres();
  const pool = poolOf(url, { max: 3 });
  await pool.query(`CREATE TABLE events (id int PRIMARY KEY, sold int); INSERT INTO events VALUES (1, 0);
    CREATE TABLE tickets (id serial, event_id int)`);
  await createOnceTable(pool);

  // The recipe connects when it is loaded, so each test needs a copy of its own.
  process.env.DATABASE_URL = url;
  const recipe: typeof import("../drivers/manual-prisma-transaction.js") = await import(
    `../drivers/manual-prisma-transaction.js?${encodeURIComponent(test.name)}`
  );
  const lockEvent = async () => {
    const rival = await pool.connect();
    await rival.query("BEGIN; SELECT FROM events FOR UPDATE");
    return {
      blocks: () =>
        eventually(async () => (await rival.query("SELECT FROM pg_locks WHERE NOT granted")).rowCount === 1),
      unlock: () => rival.query("ROLLBACK").finally(() => rival.release()),
    };
  };
  const counts = async (): Promise<{ sold: number; tickets: number }> =>
    (await pool.query("SELECT sold, (SELECT count(*) FROM tickets) AS tickets FROM events")).rows[0];
  const prisma = new PrismaClient({ adapter: new PrismaPg(poolOf(url, { max: 1 })) });
  return { pool, prisma, transaction: recipe.transaction, lockEvent, counts };
}

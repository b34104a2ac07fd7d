// A fenced transaction whose lease is lost frees its rows, although its work is still pending.

import assert from "node:assert/strict";
import { once } from "node:events";
import { describe, it, type TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import type { Database, Lease } from "fencepost";
import { Kysely, PostgresDialect } from "kysely";
import pg from "pg";
import QueryStream from "pg-query-stream";
import postgres from "postgres";
import postgres3 from "postgres-3";
import { connect, LIBRARY_NAMES, type LibraryName, poolOf } from "./libraries.js";
import { ask, eventually } from "./servers.js";
import { ADD_ONE, ORDER, openShop, pgBouncerTo, type Shop } from "./shop.js";

const INSERT = "INSERT INTO ledger VALUES (1)";
const LOST = { name: "StaleError", code: "lost" };
/** The next renewal finds the loss. */
const SHORT = { ttlMs: 3000 };

type Send = (tx: unknown, text: string) => Promise<unknown>;

describe("fenced after a loss", { concurrency: 3, timeout: 600_000 }, () => {
  for (const name of [...LIBRARY_NAMES, "Drizzle on postgres.js 3", "Kysely on postgres.js 3"] as const) {
    it(`node: ${name} frees the rows of pending work that has lost its lease`, async (test) => {
      const shop = await openShop(test);
      const { db, send, isConnected } = await connect(test, name, shop.url, { max: 2 });
      const forgetTx = () => send(db, ADD_ONE);
      const runLongStatement = (tx: unknown) => send(tx, "SELECT 1 FROM pg_sleep(600)");
      for (const hang of [forgetTx, runLongStatement]) {
        await loseDuring(shop, db, send, hang);
        await eventually(isConnected);
        await shop.locks.fenced(db, ORDER, (tx) => send(tx, ADD_ONE));
      }
    });
  }

  it("node: a lost lease frees the rows behind PgBouncer", async (test) => {
    const shop = await openShop(test);
    const url = await pgBouncerTo(test, shop.url);
    for (const name of ["pg", "Kysely"] as const) {
      const { db, send } = await connect(test, name, url, { max: 2 });
      await loseDuring(shop, db, send, (tx) => send(tx, "SELECT 1 FROM pg_sleep(600)"));
    }
  });

  it("node: a lost lease frees the rows of work that waits for itself in a savepoint", async (test) => {
    const shop = await openShop(test);
    const forgetTx = () => shop.pool.query(ADD_ONE);
    const nestings = {
      Prisma: "$transaction",
      "postgres.js": "savepoint",
      "postgres.js 3": "savepoint",
      Drizzle: "transaction",
      Knex: "transaction",
      TypeORM: "transaction",
    };
    for (const [name, method] of Object.entries(nestings)) {
      const { db, send } = await connect(test, name as keyof typeof nestings, shop.url, { max: 2 });
      // Prisma 6 has no nested transactions.
      await loseDuring(shop, db, send, (tx) => Object(tx)[method]?.(forgetTx) ?? forgetTx());
    }
  });

  it("node: a lost lease frees the rows of work that reads from a cursor, whose loop then fails", async (test) => {
    const shop = await openShop(test);
    const [numbers, pool] = ["SELECT generate_series(1, 1000)", poolOf(shop.url, { max: 2 })];
    const sql = postgres(shop.url, { max: 2, idle_timeout: 1, onnotice() {} });
    const older = postgres3(shop.url, { max: 2, idle_timeout: 1, onnotice() {} });
    const cursor = new QueryStream("").cursor.constructor;
    const kysely = new Kysely<{ orders: object }>({ dialect: new PostgresDialect({ pool, cursor }) });
    const cursors: [LibraryName, Database, (tx: never) => AsyncIterable<unknown>][] = [
      ["pg", pool, (tx: pg.PoolClient) => tx.query(new QueryStream(numbers))],
      ["postgres.js", sql, (tx: typeof sql) => tx.unsafe(numbers).cursor()],
      ["postgres.js 3", older, (tx: typeof older) => tx.unsafe(numbers).cursor()],
      ["Kysely", kysely, (tx: typeof kysely) => tx.selectFrom("orders").selectAll().stream(1)],
    ];
    for (const [name, db, open] of cursors) {
      const { send } = await connect(test, name, shop.url, { max: 1 });
      let count = 0;
      await shop.locks.fenced(db, ORDER, async (tx) => {
        for await (const _ of open(tx as never)) if (++count === 2) break;
      });
      assert.equal(count, 2, name);

      let isComplete = false;
      await loseDuring(shop, db, send, async (tx) => {
        for await (const _ of open(tx as never)) await shop.pool.query(ADD_ONE).catch(() => {});
        isComplete = true;
      });
      assert(!isComplete, name);
    }
  });

  it("node: a loss causes no error event on a connection of Kysely, which would end the process", async (test) => {
    const shop = await openShop(test);
    const errors: string[] = [];
    const pool = poolOf(shop.url, { max: 2 }).on("connect", (client) =>
      client.on("error", (error) => errors.push(error.message)),
    );
    const cursor = new QueryStream("").cursor.constructor;
    const db = new Kysely<{ orders: object }>({ dialect: new PostgresDialect({ pool, cursor }) });
    const { send } = await connect(test, "Kysely", shop.url, { max: 1 });
    await loseDuring(shop, db, send, async (tx) => {
      for await (const _ of (tx as typeof db).selectFrom("orders").selectAll().stream(1))
        await shop.pool.query(ADD_ONE).catch(() => {});
    });
    const outlastsCancel =
      "DO $$BEGIN PERFORM pg_sleep(600); EXCEPTION WHEN query_canceled THEN PERFORM pg_sleep(2); END$$";
    await loseDuring(shop, db, send, (tx) => send(tx, outlastsCancel));
    assert.deepEqual(errors, []);
  });

  it("node: a lost lease frees the rows of a running statement in pg's pipeline mode", async (test) => {
    const shop = await openShop(test);
    const pool = poolOf(shop.url, { max: 1, pipeline: true } as pg.PoolConfig);
    const send: Send = (tx, text) => (tx as pg.PoolClient).query(text);
    await loseDuring(shop, pool, send, (tx) => send(tx, "SELECT 1 FROM pg_sleep(600)"));
    await shop.locks.fenced(pool, ORDER, (tx) => tx.query(ADD_ONE));
  });

  it("node: a single Client can repeat a call whose lease was lost, and commits nothing beside tx", async (test) => {
    const shop = await openShop(test);
    const client = await clientOf(test, shop);
    await loseDuring(
      shop,
      client,
      (_, text) => client.query(text),
      () => shop.pool.query(ADD_ONE),
    );
    await shop.locks.fenced(client, ORDER, (tx) => tx.query(ADD_ONE));
    await loseDuring(
      shop,
      client,
      (_, text) => client.query(text),
      () => client.query("SELECT pg_sleep(600)"),
    );
  });

  it("node: after a loss, a statement of pg rejects, since an exception in a listener would end the process", async (test) => {
    const { locks, pool, service } = await openShop(test);
    let outcome: unknown;
    const call = locks.fenced(pool, ORDER, SHORT, async (tx, { signal }) => {
      await Promise.all([once(signal, "abort"), ask(service, "/break", ORDER.lock, {})]);
      outcome = await tx.query(INSERT).catch((error) => error.code);
    });
    await assert.rejects(call, LOST);
    assert.equal(outcome, "lost");
  });

  it("node: a leader's stop leaves its transaction alone, and a loss after the stop frees its rows", async (test) => {
    const { locks, pool, service, total } = await openShop(test);
    const stop = new AbortController();
    let lost: Promise<unknown> = Promise.resolve();
    const work = async (lease: Lease) => {
      await locks.fenced(pool, ORDER, { lease }, async (tx) => {
        await tx.query(ADD_ONE);
        stop.abort();
        await sleep(100);
        await tx.query(ADD_ONE);
      });
      lost = locks.fenced(pool, ORDER, { lease }, async (tx) => {
        await tx.query(ADD_ONE);
        await ask(service, "/break", ORDER.lock, {});
        await locks.fenced(pool, ORDER, { waitMs: 20_000 }, (next) => next.query(ADD_ONE));
      });
      await lost;
    };
    await locks.lead(ORDER.lock, { ...SHORT, signal: stop.signal, onError() {} }, work).catch(() => {});
    await assert.rejects(lost, LOST);
    assert.equal(await total(), 3);
  });
});

/** The work writes, and hangs until it has lost its lease. It goes on only after the next holder has committed. */
async function loseDuring(shop: Shop, db: Database, send: Send, hang: (tx: unknown) => unknown): Promise<void> {
  const { locks, pool, service, total } = shop;
  const before = await total();
  const [hasWritten, nextHasCommitted] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()];
  let late: PromiseSettledResult<unknown> | undefined;
  const call = locks.fenced(db, ORDER, SHORT, async (tx) => {
    for (const text of [ADD_ONE, INSERT]) await send(tx, text);
    hasWritten.resolve();
    await Promise.try(hang, tx).catch(() => {});
    await nextHasCommitted.promise;
    [late] = await Promise.allSettled([Promise.try(send, tx, INSERT)]);
  });
  const ended = assert.rejects(call, LOST);
  await Promise.race([hasWritten.promise, ended]);
  await sleep(100); // lets the work reach the server
  await ask(service, "/break", ORDER.lock, {});
  await locks.fenced(pool, ORDER, { waitMs: 20_000 }, (tx) => tx.query(ADD_ONE));
  nextHasCommitted.resolve();
  await ended;

  assert.equal(late?.status, "rejected");
  assert.equal(await total(), before + 1);
  assert.equal((await pool.query("SELECT FROM ledger")).rowCount, 0);
}

async function clientOf(test: TestContext, { url }: Shop): Promise<pg.Client> {
  const client = new pg.Client(url).on("error", () => {});
  test.after(() => void client.end());
  await client.connect();
  return client;
}

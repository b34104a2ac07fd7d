// Runs the recipes of docs/languages/node-nestjs.md in two instances of a Nest application.

import assert from "node:assert/strict";
import { describe, it, type TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { createOnceTable } from "fencepost";
import { poolOf, withUserFirst } from "./libraries.js";
import { eventually, type Server, Servers } from "./servers.js";

describe("NestJS", { timeout: 300_000 }, () => {
  it("recipe: NestJS places an order once, through a second instance, a kill and repeats", async (test) => {
    const { start, count, closeGate } = await setUp(test, "orders");
    const [killed, other] = await Promise.all([start(), start()]);

    // The first instance dies between its insert and its commit, while a retry is waiting at the other.
    const gate = await closeGate();
    const lost = assert.rejects(order(killed, "ann", "1", "tea"));
    await gate.reached();
    const retry = order(other, "ann", "1", "tea");
    await eventually(async () => (await count("pg_locks WHERE NOT granted")) === 2);
    await killed.kill();
    await lost;
    gate.open();

    const placed = { id: 2, account: "ann", item: "tea" };
    assert.deepEqual(await retry, placed);
    await killed.launch();
    for (const shop of [killed, other]) assert.deepEqual(await order(shop, "ann", "1", "tea"), placed);
    assert.equal(await order(other, "ann", "1", "rum"), 422);
    assert.equal(await order(other, "ann", undefined, "tea"), 400);
    assert.deepEqual(await order(other, "bob", "1", "tea"), { id: 3, account: "bob", item: "tea" });
    assert.equal(await count("orders"), 2);
  });

  it("recipe: NestJS takes a form, marks a replay, and neither sends nor stores an excluded field", async (test) => {
    const { start, count } = await setUp(test, "orders");
    const shop = await start();
    const headers = { account: "ann", "Idempotency-Key": "1" };
    const body = new FormData();
    body.set("item", "tea");

    for (const replayed of [null, "true"]) {
      const response = await fetch(`${shop.url}/orders`, { method: "POST", headers, body });
      assert.deepEqual(await response.json(), { id: 1, account: "ann", item: "tea" });
      assert.equal(response.headers.get("Idempotent-Replayed"), replayed);
    }
    const stored = (field: string) => count(`fencepost_requests WHERE position('${field}' IN result) > 0`);
    assert.deepEqual([await stored("item"), await stored("margin")], [1, 0]);
  });

  it("recipe: NestJS runs each tick in one instance, through a kill, and finishes a run at SIGTERM", async (test) => {
    const { start, count, closeGate } = await setUp(test, "runs");
    const ended = () => count("runs WHERE step = 'ended'");
    const threeMoreRuns = async () => {
      const before = await ended();
      await eventually(async () => (await ended()) >= before + 3);
    };

    const killed = await start();
    let gate = await closeGate();
    await gate.reached();
    const other = await start();
    await killed.kill();
    gate.open();
    await threeMoreRuns();
    await killed.launch();
    await threeMoreRuns();

    gate = await closeGate();
    await gate.reached();
    const before = await ended();
    const stopped = Promise.all([killed.kill("SIGTERM"), other.kill("SIGTERM")]);
    await sleep(1500); // long enough for Nest to close the database, if it did not wait
    gate.open();
    await stopped;
    assert.equal(await ended(), before + 1);
    assert.equal(await count("runs GROUP BY tick, step HAVING count(*) > 1"), 0);
  });
});

/** While the gate is closed, an order or the first step of a run waits in `table`. */
async function setUp(test: TestContext, table: "orders" | "runs") {
  const servers = new Servers(test);
  const [redis, { url }] = await Promise.all([servers.redis(), servers.postgres()]);
  const pool = poolOf(url, { max: 2 });
  await pool.query(`CREATE TABLE orders (id serial, account text, item text); CREATE TABLE runs (tick timestamptz, step text);
    CREATE FUNCTION gate() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_advisory_xact_lock(1); RETURN NULL; END';
    CREATE TRIGGER gate AFTER INSERT ON ${table} FOR EACH ROW WHEN (to_jsonb(NEW) ->> 'step' IS DISTINCT FROM 'ended')
    EXECUTE FUNCTION gate()`);
  await createOnceTable(pool);
  const env = { ...process.env, DATABASE_URL: withUserFirst(url) };
  const count = async (rows: string) => Number((await pool.query(`SELECT FROM ${rows}`)).rowCount);
  const closeGate = async () => {
    const keeper = await pool.connect();
    await keeper.query("SELECT pg_advisory_lock(1)");
    return {
      reached: () => eventually(async () => (await count("pg_locks WHERE NOT granted")) === 1),
      open: () => keeper.release(true),
    };
  };
  return { start: () => servers.node(["dist/drivers/manual-nest.js", redis.url], { env }), count, closeGate };
}

/** Returns the body of a success, or else the status. */
async function order(shop: Server, account: string, id: string | undefined, item: string): Promise<unknown> {
  const headers = { account, "Content-Type": "application/json", ...(id && { "Idempotency-Key": id }) };
  const response = await fetch(`${shop.url}/orders`, { method: "POST", headers, body: JSON.stringify({ item }) });
  return response.ok ? response.json() : response.status;
}

// Runs recipes of docs/languages/node.md as they are printed, under the trouble that they are written for.

import assert from "node:assert/strict";
import { once } from "node:events";
import { Agent, request } from "node:http";
import { text } from "node:stream/consumers";
import { describe, it, type TestContext } from "node:test";
import { createOnceTable } from "fencepost";
import { Redis } from "ioredis";
import pg from "pg";
import { Mutex } from "redis-semaphore";
import { poolOf } from "./libraries.js";
import { Example } from "./manual.js";
import { ask, eventually, run, type Server, Servers, who } from "./servers.js";

describe("recipes for Node", { concurrency: 3, timeout: 180_000 }, () => {
  it("recipe: a payment charges each customer once, and answers every retry", async (test) => {
    const { start, charges } = await setUpPayments(test);
    const receipt = (account: string) => `{"receipt":"12 EUR from ${account}"}`;
    const [shop, other] = [await start(), await start()];

    assert.equal(await pay(shop, "ann", "1", "12 EUR"), receipt("ann"));
    assert.equal(await pay(other, "ann", "1", "12 EUR"), receipt("ann"));
    assert.equal(await pay(shop, "bob", "1", "12 EUR"), receipt("bob"));
    assert.equal(await pay(shop, "bob", "x/1", "12 EUR"), receipt("bob"));
    assert.equal(await pay(shop, "bob/x", "1", "12 EUR"), receipt("bob/x"));
    assert.equal(await pay(shop, "ann", "1", "13 EUR"), "422");
    for (const id of [null, "", "x".repeat(600), "a\tb", "\u0082"]) {
      assert.equal(await pay(shop, "ann", id, "12 EUR"), "400");
    }

    for (const [account, DIES] of Object.entries({ eve: "before the commit", joe: "after the commit" })) {
      await assert.rejects(pay(await start({ DIES }), account, "1", "12 EUR"));
      assert.equal(await pay(shop, account, "1", "12 EUR"), receipt(account));
    }
    assert.equal(await charges(), "ann 1,bob 1,bob 1,bob/x 1,eve 1,joe 1");
  });

  it("recipe: an order is placed once for each account and request", async (test) => {
    const { database, query } = await setUpShop(test);
    await query("CREATE TABLE purchases (id serial, item text)");
    await createOnceTable(poolOf(database.DATABASE_URL, { max: 1 }));
    const env = { ...process.env, ...database };
    const order = async (account: string) =>
      JSON.parse((await run(process.execPath, ["dist/drivers/manual-order.js", account, "1"], { env })).stdout).id;
    assert.deepEqual([await Promise.all([order("ann"), order("ann")]), await order("bob")], [[1, 1], 2]);
  });

  it("recipe: a payment waits 10 s for a charge or the store, and outlasts a deployment", async (test) => {
    const { servers, query, start, charges } = await setUpPayments(test);
    const redis = await servers.redis();
    const [shop, leaving, cutOff] = [await start(), await start(), await start({}, redis.url)];
    await redis.kill();

    const retry = async (account: string, order: string) =>
      (await Promise.all([1, 2].map(() => pay(shop, account, "1", order)))).sort().join();
    const deploy = async () => {
      const hangUp = new AbortController();
      const abandoned = assert.rejects(pay(leaving, "eve", "1", "wait 3000", hangUp.signal));
      await eventually(async () => (await query("SELECT FROM charges WHERE account = 'eve'")).rowCount === 1);
      hangUp.abort();
      await abandoned;
      await leaving.kill("SIGTERM");
    };
    const [quick, slow, outage] = await Promise.all([
      retry("ann", "wait 2000"),
      retry("bob", "wait 13000"),
      pay(cutOff, "joe", "1", "12 EUR", AbortSignal.timeout(18_000)),
      deploy(),
    ]);

    assert.equal(quick, '{"receipt":"wait 2000 from ann"},{"receipt":"wait 2000 from ann"}');
    assert.deepEqual([slow, outage], ['409,{"receipt":"wait 13000 from bob"}', "503"]);
    assert.equal(await charges(), "ann 1,bob 1,eve 1");
  });

  it("recipe: a block skips only for its own busy lock, and reports a loss as such", async (test) => {
    const service = await new Servers(test).service("memory:block");
    const start = () => new Example(test, "node", "block", service);

    const holder = start();
    assert.equal(await holder.line(), "shipping");
    assert.equal(await start().line(), "returned");
    await ask(service, "/break", "nightly-report", {});
    assert.equal(await holder.line(), "LeaseLostError");

    assert((await ask(service, "/take", "orders/1", { ttl: "10m" })).ok);
    assert.equal(await start().line(), "BusyError");
  });

  it("recipe: a host between two deployments excludes redis-semaphore and Fencepost, also after a kill", async (test) => {
    const servers = new Servers(test);
    const store = await servers.redis();
    const service = await servers.service(store.url);
    const redis = new Redis(store.url).on("error", () => {});
    test.after(() => redis.disconnect());
    const old = new Mutex(redis, "reports", { acquireAttemptsLimit: 1 });
    const start = () => new Example(test, "node", "mutex", store);

    await old.acquire();
    const killed = start();
    const begun = killed.line().then(() => old.isAcquired);
    await eventually(async () => (await who(service, "reports")).holders.length === 1);
    await old.release();
    assert.equal(await begun, false, "it has not waited for the old host");
    assert.deepEqual([await old.tryAcquire(), (await ask(service, "/take", "reports", {})).status], [false, 409]);

    killed.process.kill("SIGKILL");
    await eventually(() => old.tryAcquire());
    await old.release();
    const next = start();
    assert.equal(await next.line(), "reporting");
    next.process.stdin.end();
    await eventually(async () => (await who(service, "reports")).holders.length === 0);
    assert.equal(await redis.exists("mutex:reports"), 0);
  });

  it("recipe: the job from node-cron runs each tick on one host, through a kill and a restart", async (test) => {
    const store = await new Servers(test).redis();
    const ticks: string[] = [];
    const start = () => {
      const host = new Example(test, "node", "cron", store);
      host.process.stdout.on("data", (lines) => ticks.push(...`${lines}`.trim().split("\n")));
      return host;
    };
    const twoMoreTicks = (count = ticks.length) => eventually(() => ticks.length >= count + 2);

    const killed = start();
    await twoMoreTicks();
    const hosts = [start(), start()];
    await twoMoreTicks();
    killed.process.kill("SIGKILL");
    await twoMoreTicks();
    assert.equal(new Set(ticks).size, ticks.length, ticks.join());
    for (const host of hosts) host.process.kill("SIGTERM");
    for (const host of hosts) await host.ended;
  });

  it("recipe: a follower ends at the stop", async (test) => {
    const follower = new Example(test, "node", "follower", await new Servers(test).service("memory:follower"));
    assert.equal(await follower.line(), "nobody");
    follower.process.kill("SIGTERM");
    await eventually(() => follower.process.exitCode === 0);
  });

  for (const signal of ["SIGTERM", "SIGINT"] as const) {
    it(`recipe: at ${signal}, a web server resigns, answers the holder and the waiter, and ends`, async (test) => {
      const servers = new Servers(test);
      const { url: store } = await servers.redis();
      const service = await servers.service(store);
      const shop = await servers.node(["dist/drivers/manual-shutdown.js", store], { env: process.env });
      const agent = new Agent({ keepAlive: true });
      const begin = () => request(shop.url, { method: "POST", agent });
      const calls = [begin(), begin()];
      for (const call of calls) call.flushHeaders();
      const answers = Promise.all(calls.map(async (call) => text((await once(call, "response"))[0])));
      await eventually(async () => (await who(service, "orders/1")).waiters.length === 1);
      await eventually(async () => (await who(service, "importer")).holders.length === 1);

      const ended = shop.kill(signal);
      await eventually(async () => (await who(service, "importer")).holders.length === 0);
      for (const call of calls) call.end("done");
      assert.deepEqual(await answers, ["done", "done"]);

      // A proxy goes on using its open connections.
      const isServing = () => once(begin().end(), "response").then(([response]) => text(response).then(() => true));
      await eventually(async () => !(await isServing().catch(() => false)));
      await ended;
    });
  }
});

async function setUpPayments(test: TestContext) {
  const { servers, store, database, query } = await setUpShop(test);
  await query(`CREATE TABLE payments (key text, receipt text);
    CREATE TABLE charges (key text PRIMARY KEY, account text, amount text, calls int DEFAULT 1)`);
  const start = (variables = {}, url = store.url) =>
    servers.node(["dist/drivers/manual-payment.js", url], { env: { ...process.env, ...database, ...variables } });
  const charges = async () => {
    const { rows } = await query("SELECT account, calls FROM charges JOIN payments USING (key) ORDER BY 1");
    return rows.map((row) => `${row.account} ${row.calls}`).join();
  };
  return { servers, query, start, charges };
}

/** Returns the body of a success, or else the status. */
async function pay(shop: Server, account: string, id: string | null, body: string, signal: AbortSignal | null = null) {
  const headers = id === null ? {} : { "Idempotency-Key": id };
  const response = await fetch(`${shop.url}/${account}`, { method: "POST", headers, body, signal });
  return response.ok ? response.text() : `${response.status}`;
}

async function setUpShop(test: TestContext) {
  const servers = new Servers(test);
  const [redis, postgres] = await Promise.all([servers.redis(), servers.postgres()]);
  const store = { url: `${redis.url}?fence=clock` };
  const query = async (sql: string) => {
    const client = new pg.Client(postgres.url);
    await client.connect();
    return client.query(sql).finally(() => client.end());
  };
  return { servers, store, database: { DATABASE_URL: postgres.url }, query };
}

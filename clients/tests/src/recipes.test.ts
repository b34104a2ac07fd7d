// Runs recipes of docs/languages/node.md as they are printed, under the trouble that they are written for.

import assert from "node:assert/strict";
import { once } from "node:events";
import { Agent, request } from "node:http";
import { text } from "node:stream/consumers";
import { describe, it } from "node:test";
import { createOnceTable } from "fencepost";
import { Redis } from "ioredis";
import { Mutex } from "redis-semaphore";
import { poolOf } from "./libraries.js";
import { Example } from "./manual.js";
import { ask, eventually, run, Servers, who } from "./servers.js";

describe("recipes for Node", { concurrency: 3, timeout: 180_000 }, () => {
  it("recipe: an invitation is sent once for each account and request", async () => {
    const calls = ["ann 1/2 eve", "ann 1/2 eve", "ann/1 2 eve", "ann 1/2 joe"];
    const { stdout } = await run(process.execPath, ["dist/drivers/manual-invitation.js", ...calls]);
    const first = "mail 1 to eve for invitation/ann/1/2";
    assert.deepEqual(stdout.trim().split("\n"), [first, first, "mail 2 to eve for invitation/ann%2F1/2", "422"]);
  });

  it("recipe: an order is placed once for each account and request", async (test) => {
    const { url } = await new Servers(test).postgres();
    const pool = poolOf(url, { max: 1 });
    await pool.query("CREATE TABLE purchases (id serial, item text)");
    await createOnceTable(pool);
    const env = { ...process.env, DATABASE_URL: url };
    const order = async (account: string) =>
      JSON.parse((await run(process.execPath, ["dist/drivers/manual-order.js", account, "1"], { env })).stdout).id;
    assert.deepEqual([await Promise.all([order("ann"), order("ann")]), await order("bob")], [[1, 1], 2]);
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

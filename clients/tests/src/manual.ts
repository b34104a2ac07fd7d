// Runs examples of docs/languages/node.md and docs/languages/java.md as they are printed.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { createInterface } from "node:readline";
import type { TestContext } from "node:test";
import pg from "pg";
import type { Cases } from "./case.js";
import type { Language } from "./driver.js";
import type { Target } from "./protocol.js";
import { ask, eventually, run, who } from "./servers.js";

export const MANUAL: Cases = {
  async "the manual's leader resigns at SIGTERM, and a standby leaves the queue"({ client, servers, service }) {
    const start = () => new Example(servers.test, client.language, "election", service);
    const waiters = async () => (await who(service, "importer")).waiters.length;
    const leader = start();
    assert.equal(await leader.line(), "leading");
    const [standby, successor] = [start(), start()];
    await eventually(async () => (await waiters()) === 2);
    standby.process.kill("SIGTERM");
    await standby.ended;
    await eventually(async () => (await waiters()) === 1);

    const began = performance.now();
    leader.process.kill("SIGTERM");
    assert.equal(await successor.line(), "leading");
    const tookMs = Math.round(performance.now() - began);
    servers.test.diagnostic(`the successor led after ${tookMs} ms`);
    assert(tookMs < 15_000, "without a resignation, it takes 20 s or more");
    await leader.ended;
    assert.equal(leader.errors + standby.errors, "");
  },

  async "the manual's follower outlasts outages, and then finds the same leader"(world) {
    const { client, servers, redis, store, service } = world;
    const candidate = client.start("campaign", await servers.service(store), "importer", { value: "one" });
    await candidate.expect("held");
    await service.kill();
    const follower = new Example(servers.test, client.language, "follower", service);
    const until = async (line: string) => {
      while ((await follower.line()) !== line);
    };
    assert.equal(await follower.line(), "nobody");
    await service.launch();
    await until("one");

    redis.pause();
    await until("nobody");
    redis.resume();
    await until("one");
    await candidate.finish();
  },

  async "the manual's fenced write fails after a newer holder's read or delete, and updates a row twice"({
    client,
    servers,
    service,
  }) {
    const { url } = await servers.postgres();
    const query = async (sql: string) => {
      const database = new pg.Client(url);
      await database.connect();
      return database.query(sql).finally(() => database.end());
    };
    await query("CREATE TABLE orders (id int PRIMARY KEY, total int); INSERT INTO orders VALUES (1001, 100)");
    await run(`${process.env.FENCEPOST}`, ["--store", url, "fence-table", "--strict", "orders"]);
    await query(`CREATE TABLE updates (total int);
      CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO updates VALUES (NEW.total); RETURN NEW; END';
      CREATE TRIGGER note AFTER UPDATE ON orders FOR EACH ROW EXECUTE FUNCTION note()`);
    const start = () => new Example(servers.test, client.language, "fenced", service, { DATABASE_URL: url });
    const total = async () => (await query("SELECT total FROM orders")).rows[0].total;

    const paused = start();
    assert.equal(await paused.line(), "read 100");
    paused.process.kill("SIGSTOP");
    await ask(service, "/break", "orders/1001", {}); // in place of 30 s
    const next = start();
    assert.equal(await next.line(), "read 100");
    paused.process.kill("SIGCONT");
    paused.process.stdin.end("1\n");
    await paused.ended;
    assert.match(paused.errors, /the fence \d+ is stale/);
    assert.equal(await total(), 100);
    next.process.stdin.end("120\n");
    await eventually(async () => (await total()) === 120);
    const { rows } = await query("SELECT total FROM updates ORDER BY total");
    assert.equal(rows.map((row) => row.total).join(), "100,100,120", "an advance for each holder, and one write");

    const last = start();
    assert.equal(await last.line(), "read 120");
    await query("SELECT fencepost_bypass_fence(); DELETE FROM orders");
    last.process.stdin.end("1\n");
    await eventually(() => last.errors.includes("order 1001 was not changed"));
  },
};

/** A process that runs one example. */
export class Example {
  readonly process;
  readonly ended;
  /** Its standard error so far. */
  errors = "";
  readonly #lines;

  constructor(test: TestContext, language: Language, name: string, { url, token = "" }: Target, variables = {}) {
    const options = { env: { ...process.env, ...variables } };
    this.process =
      language === "node"
        ? spawn(process.execPath, [`dist/drivers/manual-${name}.js`, url, token], options)
        : spawn("java", ["-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "Manual", name, url, token], options);
    this.process.stderr.on("data", (text) => {
      this.errors += text;
    });
    this.ended = once(this.process, "close");
    this.#lines = createInterface(this.process.stdout)[Symbol.asyncIterator]();
    test.after(() => this.process.kill("SIGKILL"));
  }

  async line(): Promise<string> {
    const { value } = await this.#lines.next();
    return value ?? this.ended.then(() => assert.fail(`the example has ended: ${this.errors}`));
  }
}

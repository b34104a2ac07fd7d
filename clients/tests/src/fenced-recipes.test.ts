// Runs the fenced writes of the pages for Node and Java as they are printed, with each library.

import assert from "node:assert/strict";
import { symlinkSync } from "node:fs";
import { describe, it, type TestContext } from "node:test";
import { fenceTable } from "fencepost";
import pg from "pg";
import type { Language } from "./driver.js";
import { withUserFirst } from "./libraries.js";
import { Example } from "./manual.js";
import { ask, eventually, pause, Servers, who } from "./servers.js";

const RECIPES: Record<string, [Language, string]> = {
  pg: ["node", "pg"],
  Drizzle: ["node", "drizzle"],
  Kysely: ["node", "kysely"],
  Prisma: ["node", "prisma"],
  Knex: ["node", "knex"],
  TypeORM: ["node", "typeorm"],
  Sequelize: ["node", "sequelize"],
  "postgres.js": ["node", "postgres-js"],
  JDBC: ["java", "fenced"],
  Spring: ["java", "spring"],
};

describe("the manual's fenced writes", { concurrency: 3, timeout: 900_000 }, () => {
  for (const [library, [language, name]] of Object.entries(RECIPES)) {
    it(`${language}: the manual's write with ${library} loses no update to a block, a pause or a kill`, async (test) => {
      const { start, service, query, total } = await setUp(test, language, name);
      const breakLock = () => ask(service, "/break", "orders/1001", {}); // in place of 30 s
      const isStale = (holder: Example) =>
        eventually(() => /Stale(Error|Exception): .*nothing was/.test(holder.errors)).catch(() =>
          assert.fail(`the holder has not ended as stale: ${holder.errors}`),
        );

      // The next holder reads while the first is blocked after its own read.
      const blocked = start();
      assert.equal(await blocked.line(), "read 100");
      await breakLock();
      const paused = start();
      assert.equal(await paused.line(), "read 100");
      blocked.process.stdin.end("1");
      await isStale(blocked);

      // That holder is paused in the middle of its write, and keeps the row locked until the server ends its session.
      await query("SELECT pg_advisory_lock(1)");
      paused.process.stdin.end("2");
      const writers = async () => (await query("SELECT pid FROM pg_locks WHERE objid = 1 AND NOT granted")).rows;
      await eventually(async () => (await writers()).length === 1);
      const [{ pid }] = await writers();
      await pause(paused.process);
      await query("SELECT pg_advisory_unlock(1)");
      await breakLock();
      const killed = start();
      await eventually(() => killed.errors.includes("idle_in_transaction_session_timeout"));
      await query(`SELECT pg_terminate_backend(${pid})`);
      assert.equal(await killed.line(), "read 100");
      paused.process.kill("SIGCONT");
      await isStale(paused);

      killed.process.kill("SIGKILL");
      await eventually(async () => (await who(service, "orders/1001")).holders.length === 0);
      if (language === "node") {
        const alone = start();
        alone.process.stdin.end("3 60000");
        await isStale(alone);
      }
      assert.equal(await total(), 100);

      start().process.stdin.end("120");
      await eventually(async () => (await total()) === 120);
    });
  }
});

async function setUp(test: TestContext, language: Language, name: string) {
  const servers = new Servers(test);
  const [redis, { url }] = await Promise.all([servers.redis(), servers.postgres()]);
  const store = `${redis.url}?fence=clock`;
  const database = new pg.Client(url).on("error", () => {});
  await database.connect();
  const query = (sql: string) => database.query(sql);
  await query(`CREATE TABLE orders (id int PRIMARY KEY, total int); INSERT INTO orders VALUES (1001, 100);
    CREATE FUNCTION gate() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_advisory_xact_lock(1); RETURN NULL; END';
    CREATE TRIGGER gate AFTER UPDATE OF total ON orders FOR EACH ROW EXECUTE FUNCTION gate()`);
  await fenceTable(url, "orders", { lock: "orders/{id}" });

  symlinkSync(`${process.env.FENCEPOST}`, `${servers.folder}/fencepost`);
  const forSpring = { CLASSPATH: "classes:lib/*:spring/*", FENCEPOST_STORE: store };
  const PATH = `${servers.folder}:${process.env.PATH}`;
  const variables = {
    DATABASE_URL: language === "node" ? withUserFirst(url) : url,
    PATH,
    ...(name === "spring" && forSpring),
  };
  return {
    start: () => new Example(test, language, name, { url: store }, variables),
    service: await servers.service(store),
    query,
    total: async () => (await query("SELECT total FROM orders")).rows[0].total,
  };
}

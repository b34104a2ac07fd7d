// Runs the manual's transaction lock for each library, and Java's order, as they are printed.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { text } from "node:stream/consumers";
import { describe, it, type TestContext } from "node:test";
import { transactionLock } from "fencepost";
import { poolOf, withUserFirst } from "./libraries.js";
import { eventually, run, Servers } from "./servers.js";

const JAVA = ["-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "JdbcRecipes"];
const LIBRARIES = ["pg", "drizzle", "kysely", "prisma", "knex", "typeorm", "sequelize", "postgres-js", "JDBC"];

describe("the manual's transactions", { concurrency: 2, timeout: 600_000 }, () => {
  for (const library of LIBRARIES) {
    it(`recipe: the transaction lock with ${library} waits, and lasts until the commit`, async (test) => {
      const { url, pool } = await setUp(test);
      const locks = async () => (await pool.query("SELECT granted FROM pg_locks WHERE locktype = 'advisory'")).rows;
      const rival = await pool.connect();
      await rival.query("BEGIN");
      await transactionLock(rival, "rooms/7");

      const booker =
        library === "JDBC"
          ? spawn("java", JAVA, { env: { ...process.env, DATABASE_URL: url } })
          : spawn(process.execPath, [`dist/drivers/manual-lock-${library}.js`, "memory:rooms"], {
              env: { ...process.env, DATABASE_URL: withUserFirst(url) },
            });
      test.after(() => booker.kill("SIGKILL"));
      const ended = text(booker.stderr).then((errors) => `ended: ${errors}`);
      const booking = Promise.race([once(booker.stdout, "data").then(String), ended]);

      await eventually(async () => (await locks()).length === 2).finally(() => rival.release(true));
      assert.equal(await booking, "booking 7\n");
      assert.deepEqual(await locks(), [{ granted: true }]);
      booker.stdin.end();
      await eventually(async () => (await locks()).length === 0);
    });
  }

  it("recipe: Java places an order once for each account and request", async (test) => {
    const { url, pool } = await setUp(test);
    await pool.query("CREATE TABLE purchases (id serial, item text)");
    const env = { ...process.env, DATABASE_URL: url };
    const order = async (account: string) => Number((await run("java", [...JAVA, account, "1"], { env })).stdout);
    assert.deepEqual([await Promise.all([order("ann"), order("ann")]), await order("bob")], [[1, 1], 2]);
    assert.equal((await pool.query("SELECT FROM purchases")).rowCount, 2);
  });
});

async function setUp(test: TestContext) {
  const { url } = await new Servers(test).postgres();
  return { url, pool: poolOf(url, { max: 2 }) };
}

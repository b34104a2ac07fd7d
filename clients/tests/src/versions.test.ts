// The versions of the database libraries that the manual names, and the newer ones that the client refuses.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { resolve } from "node:path";
import { describe, it } from "node:test";
import { createOnceTable, transactionLock, transactionOnce } from "fencepost";
import { withUserFirst } from "./libraries.js";
import { run } from "./servers.js";
import { ORDER, openShop } from "./shop.js";

const PACKAGES = {
  "`pg`": "pg",
  Drizzle: "drizzle-orm",
  Kysely: "kysely",
  "Prisma Client": "@prisma/client",
  Knex: "knex",
  TypeORM: "typeorm",
  Sequelize: "sequelize",
  "postgres.js": "postgres",
};
const skip = !process.env.ALL_CLIENT_TESTS && "needs scripts/testing/test-clients --all";
const noWork = (): never => assert.fail("the work has run");

describe("the versions of the database libraries", { timeout: 600_000 }, () => {
  it("node: the manual's table has the versions that the tests install", () => {
    const versionIn = (folder: string, name: string): string =>
      JSON.parse(readFileSync(`${folder}/package-lock.json`, "utf8")).packages[`node_modules/${name}`].version;
    const installed = Object.entries(PACKAGES).map(
      ([library, name]) =>
        `| ${library} | ${versionIn("oldest", name)} | ${versionIn(".", name).replace(/\.\d+$/, "")} |`,
    );
    assert.deepEqual(readFileSync("supported-versions.md", "utf8").match(/^\| .* \| \d.*/gm), installed);
  });

  it("node: each call refuses Prisma 8 and Sequelize 7 by name, before the work", { skip }, async (test) => {
    await run("npm", ["ci", "--prefer-offline", "--ignore-scripts"], { cwd: "unsupported" });
    const load = createRequire(resolve("unsupported/package.json"));
    const { locks, pool, url } = await openShop(test);
    const { defineContract, postgres15, postgresDriver } = load("@prisma/orm-postgres/contract-builder");
    const contract = defineContract({ models: {}, requiredCapabilities: [...postgres15, ...postgresDriver] });
    const libraries = {
      "Prisma 8": load("@prisma/orm-postgres/runtime").default({ contract, url }),
      "Sequelize 7": new (load("@sequelize/core").Sequelize)({ dialect: "postgres", url: withUserFirst(url) }),
    };

    for (const [name, db] of Object.entries(libraries)) {
      const refusal = { code: "invalid", message: new RegExp(`^${name} is not supported, .*; use `) };
      await assert.rejects(locks.fenced(db, ORDER, noWork), refusal);
      await assert.rejects(createOnceTable(db), refusal);
      await db.transaction(async (tx: never) => {
        await assert.rejects(transactionLock(tx, "a"), refusal);
        await assert.rejects(transactionOnce(tx, "a", noWork), refusal);
        await assert.rejects(createOnceTable(tx), refusal);
      });
      await db.close();
    }
    assert.deepEqual((await pool.query("SELECT to_regclass('fencepost_requests') AS it")).rows, [{ it: null }]);
  });
});

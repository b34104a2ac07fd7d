// The test that each call makes of its guard, at the first work with a library. It runs once per process, hence this file.

import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { setImmediate } from "node:timers/promises";
import { createOnceTable, transactionOnce } from "fencepost";
import { Kysely, PostgresDialect } from "kysely";
import { connect, LIBRARY_NAMES } from "./libraries.js";
import { ORDER, openShop, warningsOf } from "./shop.js";

describe("the guard's test of itself", { timeout: 300_000 }, () => {
  it("node: a library whose private members have changed causes one warning per call, and no other does", async (test) => {
    const { locks, pool, url } = await openShop(test);
    await createOnceTable(pool);
    const warnings = warningsOf(test);
    const blind = () => setImmediate().then(() => warnings.filter((each) => each.includes("cannot see the work's")));

    for (const name of LIBRARY_NAMES.filter((each) => !each.startsWith("Kysely"))) {
      const { db, transaction, lockable } = await connect(test, name, url, { max: 1 });
      await locks.fenced(db, ORDER, () => {});
      await transaction((tx) => transactionOnce(lockable(tx), name, () => {}));
    }
    assert.deepEqual(await blind(), []);

    // This Kysely no longer builds a copy from what its executor's `withPlugin` returns.
    const db = new Kysely({ dialect: new PostgresDialect({ pool }) });
    const prototype = await db.transaction().execute(async (tx) => Object.getPrototypeOf(tx));
    test.mock.method(prototype, "withPlugin", function (this: typeof db) {
      return this.withoutPlugins();
    });
    for (const key of ["first", "second"]) {
      assert.equal(await locks.fenced(db, ORDER, () => key), key);
      assert.equal(await db.transaction().execute((tx) => transactionOnce(tx, key, () => key)), key);
    }
    const starts = (await blind()).map((warning) => warning.split(" cannot")[0]);
    assert.deepEqual(starts, ["with this version of Kysely, fenced", "with this version of Kysely, transactionOnce"]);
  });
});

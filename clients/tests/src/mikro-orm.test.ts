// Runs the manual's recipe for MikroORM, whose unit of work writes late, and answers reads from its identity map.

import assert from "node:assert/strict";
import { describe, it, type TestContext } from "node:test";
import { defineEntity, type EntityManager, MikroORM, p } from "@mikro-orm/postgresql";
import { createOnceTable } from "fencepost";
import { locked, once } from "../drivers/manual-mikro-orm.js";
import { poolOf, withUserFirst } from "./libraries.js";
import { Servers } from "./servers.js";

const Account = defineEntity({
  name: "Account",
  properties: {
    id: p.integer().primary(),
    balance: p.integer(),
    status: p.text(),
    purchases: () => p.oneToMany(Purchase).mappedBy("account"),
  },
});
const Purchase = defineEntity({
  name: "Purchase",
  properties: { id: p.integer().primary(), account: () => p.manyToOne(Account) },
});

describe("the manual's MikroORM", { timeout: 300_000 }, () => {
  it("recipe: MikroORM commits the caller's changes, and nothing of failed work", async (test) => {
    const { orm, stored } = await setUp(test);
    const declined = new Error("declined");

    for (const flushesFirst of [false, true]) {
      const request = orm.em.fork();
      const account = await request.findOneOrFail(Account, 1, { populate: ["purchases"] });
      await request.transactional(async (em) => {
        account.status = `before ${flushesFirst}`;
        const failing = once(em, "order/1", {}, async (em) => {
          await buy(em);
          if (flushesFirst) await em.flush();
          throw declined;
        });
        await assert.rejects(failing, declined);
      });
      await request.flush();
      assert.deepEqual(await stored(), { balance: 0, status: `before ${flushesFirst}`, purchases: [] });
    }

    const order = () =>
      orm.em.fork().transactional(async (em) => {
        const account = await em.findOneOrFail(Account, 1);
        await assert.rejects(
          once(em, "order/1/gift", {}, () => Promise.reject(declined)),
          declined,
        );
        account.status = "after a failure";
        const { id } = await once(em, "order/1", {}, buy);
        assert.equal(account.balance, -1);
        return id;
      });
    const id = await order();
    const placed = { balance: -1, status: "after a failure", purchases: [id] };
    assert.deepEqual(await stored(), placed);
    assert.equal(await order(), id);
    assert.deepEqual(await stored(), placed);
  });

  it("recipe: MikroORM refuses a late step of failed work, and still loads the relations of a success", async (test) => {
    const { orm, stored } = await setUp(test);
    await orm.em.fork().transactional(async (em) => {
      const failed = Promise.withResolvers<void>();
      let late: Promise<unknown> = Promise.resolve();
      const failing = once(em, "order/1", {}, (em) => {
        late = failed.promise.then(() => buy(em)).then(() => em.flush());
        return Promise.all([late, Promise.reject(new Error("declined"))]);
      });
      await assert.rejects(failing, /declined/);
      failed.resolve();
      await assert.rejects(late, /abort/i);

      await em.findOneOrFail(Account, 2);
      await once(em, "order/2", {}, async (em) => (await em.findOneOrFail(Account, 1)).id);
      assert.deepEqual(await (await em.findOneOrFail(Account, 1)).purchases.loadItems(), []);
    });
    assert.deepEqual(await stored(), { balance: 0, status: "new", purchases: [] });
  });

  it("recipe: MikroORM loses no deposit to an entity that was loaded or changed before the lock", async (test) => {
    const { orm, stored } = await setUp(test);
    const requests = Array.from({ length: 8 }, () => orm.em.fork());
    const accounts = await Promise.all(requests.map((em) => em.findOneOrFail(Account, 1)));
    Object.assign(accounts[0] ?? {}, { status: "seen" });

    const deposit = async (em: EntityManager) => {
      const account = await em.findOneOrFail(Account, 1);
      account.balance += 1;
    };
    await Promise.all(requests.map((request) => request.transactional((em) => locked(em, "accounts/1", deposit))));
    for (const request of requests) await request.flush();
    assert.deepEqual(await stored(), { balance: 8, status: "seen", purchases: [] });
  });
});

async function buy(em: EntityManager) {
  const account = await em.findOneOrFail(Account, 1);
  account.balance -= 1;
  return em.create(Purchase, { account });
}

async function setUp(test: TestContext) {
  const { url } = await new Servers(test).postgres();
  const pool = poolOf(url, { max: 1 });
  const orm = await MikroORM.init({ clientUrl: withUserFirst(url), entities: [Account, Purchase] });
  test.after(() => orm.close());
  await orm.schema.create();
  await createOnceTable(pool);
  await pool.query("INSERT INTO account VALUES (1, 0, 'new'), (2, 0, 'new')");
  const select = "SELECT balance, status, ARRAY(SELECT id FROM purchase) AS purchases FROM account WHERE id = 1";
  return { orm, stored: async () => (await pool.query(select)).rows[0] };
}

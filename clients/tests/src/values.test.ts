// What Node's calls accept and return: options, results, payloads and leases.

import assert from "node:assert/strict";
import { once } from "node:events";
import { after, before, describe, it } from "node:test";
import { Fencepost, transactionLock } from "fencepost";
import pg from "pg";
import { BehaviorSubject, of } from "rxjs";
import { ask, Servers } from "./servers.js";
import { warningsOf } from "./shop.js";

class Row {
  constructor(readonly id = 7) {}
  save(): void {}
}

class Account extends Row {
  get balance(): number {
    return 12;
  }
  get owner(): string {
    throw new Error("not loaded");
  }
}

class Money {
  readonly #cents = 12;
  get cents(): number {
    return this.#cents;
  }
}

describe("values in Node", { timeout: 180_000 }, () => {
  let locks: Fencepost;
  before(async () => {
    locks = await Fencepost.open("memory:values");
  });
  after(() => locks.close());

  it("values: once neither stores nor changes what JSON cannot hold, and refuses it as a payload", async () => {
    const collections = [new Map([[1, 2]]), new Float64Array(1), /a/, Promise.resolve(), Symbol()];
    const instances = [new Error("declined"), new Response("paid"), new (class Declined {})(), new Money()];
    const values = [...collections, ...instances, NaN, -Infinity, new Date(NaN)];
    for (const [index, value] of [...values, ...values.map((value) => ({ in: [value] }))].entries()) {
      if (value instanceof Promise) continue; // the call awaits it
      assert.equal(await locks.once(`unfit/${index}`, () => value), value);
      await assert.rejects(locks.once(`unfit/${index}`, assert.fail as never), { code: "not-kept" });
      await assert.rejects(locks.once("a", { payload: value }, String), { code: "invalid", message: /cannot hold/ });
    }
  });

  it("values: work is not repeated because its result throws when we look at it", async () => {
    const strict = new Proxy({}, { get: (_, name) => (name === "then" ? undefined : assert.fail(String(name))) });
    assert.ok((await locks.once<unknown>("strict", () => strict)) === strict);
    await assert.rejects(locks.once("strict", String), { code: "not-kept" });
  });

  it("values: what only one of results and payloads can hold is not kept, or is refused", async () => {
    class Task {
      run = () => {};
    }
    for (const [index, value] of [new Set([1]), new Task(), { later: of(1) }, new BehaviorSubject(1)].entries()) {
      assert.equal(await locks.once<unknown>(`results/${index}`, () => value), value);
      await assert.rejects(locks.once(`results/${index}`, String), { code: "not-kept" });
    }
    for (const payload of [1n, new Account(), String]) {
      await assert.rejects(locks.once("a", { payload }, String), { code: "invalid", message: /cannot hold/ });
    }
  });

  it("values: once refuses a huge payload before it has read all of it, and a cycle after one round", async () => {
    let reads = 0;
    const row = {
      get id() {
        return reads++;
      },
    };
    const rows = Array<object>(2_000_000).fill(row);
    for (const payload of [rows, new Set([rows])]) {
      reads = 0;
      await assert.rejects(locks.once("a", { payload }, String), { code: "too-large", httpStatus: 413 });
      assert(reads < rows.length, `${reads} reads`);
    }

    const cycle = { rows: rows.slice(0, 50_000), self: {} };
    cycle.self = cycle;
    reads = 0;
    await assert.rejects(locks.once("a", { payload: cycle }, String), { code: "invalid", message: /circular/ });
    assert(reads < 10 * cycle.rows.length, `${reads} reads`);
  });

  it("values: once gives every caller the same data, in the order of its keys", async () => {
    const numbers = [2 ** 60, -(2 ** 53), 1e20, 0.1 + 0.2, 1e21, -5e-324, 2 ** -44, 0];
    const result = { z: new Date(0), row: new Account(), numbers, text: '"\\1.00000000000000000001', none: undefined };
    const expected = { z: "1970-01-01T00:00:00.000Z", row: { id: 7 }, numbers, text: result.text };
    for (const _ of [1, 2]) {
      assert.deepEqual(Object.entries(await locks.once("plain", () => result)), Object.entries(expected));
    }
  });

  it("values: once warns of the getters that it leaves out, once for each class", async (test) => {
    class Customer extends Account {}
    class Described extends Account {
      toJSON() {
        return { balance: this.balance };
      }
    }
    const warnings = warningsOf(test);
    const work = () => [new Customer(), new Customer(), new Described(), new Row()];
    for (const key of ["getters/1", "getters/2"]) {
      assert.deepEqual(await locks.once(key, work), [{ id: 7 }, { id: 7 }, { balance: 12 }, { id: 7 }]);
    }
    assert.equal(warnings.length, 1);
    assert.match(String(warnings[0]), /Customer.*\(balance, owner\).*toJSON\(\) \{ return \{ ...this \}/);
  });

  it("values: a number from another language that is too large or too precise comes back as its digits", async (test) => {
    const service = await new Servers(test).service("memory:digits");
    const post = (operation: string, body: string) => {
      const headers = { "content-type": "application/json", authorization: `Bearer ${service.token}` };
      return fetch(`${service.url}/v1/once/a/${operation}`, { method: "POST", headers, body });
    };
    const { owner } = (await (await post("begin", "{}")).json()) as { owner: string };
    const numbers = "[9007199254740993, -1.234567890123456789, 12.50, 1E2, 0.10000000000000001]";
    const large = ["1234567890123456300", "-9007199254740992", "1000000000000000000000"];
    await post("keep", `{"owner": "${owner}", "result": [${numbers}, [${large}], 9007199254740991, 1e18]}`);
    const result = await new Fencepost(service.url, { token: service.token }).once("a", String);
    assert.deepEqual(result, [["9007199254740993", "-1.234567890123456789", 12.5, 100, 0.1], large, 2 ** 53 - 1, 1e18]);
  });

  it("values: a generator is refused, and leaves its lock and its key free", async () => {
    async function* rows() {
      yield 1;
    }
    for (const work of [rows, () => rows()]) {
      await assert.rejects(locks.withLock("rows", { waitMs: 0 }, work), { code: "invalid", message: /generator/ });
      await assert.rejects(locks.once("rows", { waitMs: 0 }, work), { code: "invalid", message: /generator/ });
    }
    await assert.rejects(locks.schedule("rows", { cron: "@daily" }, rows), { message: /generator/ });
    const lazy = () => [1].values().map(String);
    await assert.rejects(locks.once("rows", { waitMs: 0 }, lazy), { code: "invalid", message: /toArray/ });
    assert.deepEqual(await locks.once("rows", { waitMs: 0 }, () => lazy().toArray()), ["1"]);
  });

  it("values: an unknown option is refused, and no error shows a value", async () => {
    const secret = "secret" as never;
    for (const call of [
      () => Fencepost.open("memory:values", secret),
      () => Fencepost.open("memory:values", { nameSpace: secret } as never),
      () => Fencepost.open("memory:values", { fenced: true } as never),
      () => Fencepost.open("memory:values", { takeover: secret }),
      async () => new Fencepost("http://127.0.0.1", secret),
      async () => new Fencepost("http://127.0.0.1", { namespace: secret } as never),
      () => locks.lock("a", 500 as never),
      () => locks.lock("a", AbortSignal.timeout(500) as never),
      () => locks.lock("a", { ttl: secret } as never),
      () => locks.withLock("a", secret, String),
      () => locks.several(["a"], [secret] as never),
      () => locks.several(["a", "b"], { waitMs: -1 }),
      () => locks.lock("a", { waitMs: secret }),
      () => locks.lock("a", { waitMs: 5000n as never }),
      () => locks.lock("a", { signal: new AbortController() as never }),
      () => Fencepost.open("memory:values", { waitMs: secret }),
      () => locks.several(null as never),
      () => locks.campaign("a", String as never),
    ]) {
      await assert.rejects(call, { name: "InvalidRequestError", message: /^(?!.*secret)/ }, String(call));
    }
    for (const none of [undefined, null, false]) await (await locks.lock("a", none as never)).release();
  });

  it("values: a password in the URL of a service may have a bare percent sign", () => {
    assert.doesNotThrow(() => new Fencepost("http://ann:100%@127.0.0.1"));
  });

  it("values: too many locks are refused before they are all read", async () => {
    function* endless(nameOf: (index: number) => string, limit: number) {
      for (let index = 0; index < limit; index++) yield nameOf(index);
      assert.fail("the call reads on");
    }
    const refusal = { code: "invalid", message: /1000/ };
    const client = new pg.Client(); // it never connects
    await assert.rejects(locks.several(endless(String, 2000)), refusal);
    await assert.rejects(transactionLock(client, endless(String, 2000)), refusal);
    await assert.rejects(
      transactionLock(
        client,
        endless(() => "same", 2_000_000),
      ),
      refusal,
    );

    const rows = Array.from({ length: 2000 }, (_, id) => ({ lock: `${id}`, table: "orders", key: { id } }));
    Object.defineProperty(rows, 1999, { get: () => assert.fail("the call reads on") });
    await assert.rejects(locks.fenced(new pg.Pool(), rows, String), refusal);
  });

  it("values: a lease can be destructured and spread, also without a fence", async (test) => {
    const servers = new Servers(test);
    const { url } = await servers.redis();
    const observer = await servers.service(url);
    await using plain = await Fencepost.open(url);
    const copy = { ...(await plain.lock("a", { ttlMs: 6000 })), user: "ann" };
    copy.check();
    await Promise.all([once(copy.signal, "abort"), ask(observer, "/break", "a", {})]);
    assert.throws(copy.check, { name: "LeaseLostError" });
    await copy.release();

    for (const _ of [1, 2]) {
      const lease = await locks.campaign("a", { waitMs: 0 });
      await using leader = { ...lease };
      await using several = { ...(await locks.several(["b", "c"], { waitMs: 0 })) };
      const { fence, check, signal } = several;
      check();
      assert.deepEqual([leader.fence, leader.term, typeof fence("b")], [lease.fence, lease.term, "bigint"]);
      assert(!signal.aborted);
    }
  });
});

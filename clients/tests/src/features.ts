// What the clients do while nothing fails.

import assert from "node:assert/strict";
import { once } from "node:events";
import type { Cases } from "./case.js";
import { Driver } from "./driver.js";
import type { Options, Start } from "./protocol.js";
import { ask, eventually, who } from "./servers.js";

export const FEATURES: Cases = {
  async "anybody can ask who holds a lock"({ client, service }) {
    const holders = async () => (await client.start("holders", service, "a/b").expect("returned")).result ?? "";
    assert.equal(await holders(), "");
    const began = Date.now();
    const target = (label: string) => ({ url: service.url, token: service.token, label });
    const readers = await Promise.all(
      ["one", "two"].map((label) => client.hold(target(label), "a/b", { shared: true })),
    );

    const found = (await holders()).split(",").map((holder) => holder.split(" "));
    assert.deepEqual(found.map(([label]) => label).sort(), ["one", "two"]);
    for (const [, since] of found) assert(began <= Number(since) && Number(since) <= Date.now(), since);
    await Promise.all(readers.map((reader) => reader.finish()));
    assert.equal(await holders(), "");
  },

  async "a lock excludes others, has the exact fence, and passes to the waiter"({ client, servers, service }) {
    const nginx = await servers.nginx(service);
    const first = client.start("scoped", nginx, "a");
    assert.equal((await first.expect("held")).fence, (await who(service, "a")).holders[0]?.fence_str);
    for (const waitMs of [0, 1500]) await client.start("withLock", nginx, "a", { waitMs }).expectError("Busy");
    const second = client.start("withLock", nginx, "a");
    await eventually(async () => (await who(service, "a")).waiters.length === 1);
    await first.finish();
    await second.expect("held");
    await second.finish();
    assert.deepEqual((await who(service, "a")).holders, []);
  },

  async "work that throws releases the lock, and the caller gets its error"({ client, service }) {
    for (const form of ["withLock", "scoped"] as const) {
      const call = client.start(form, service, "a");
      await call.expect("held");
      call.send({ do: "throw" });
      await call.expectError("Work");
      assert.deepEqual((await who(service, "a")).holders, []);
    }
  },

  async "the lock is held until asynchronous work is done"({ client, service }) {
    for (const form of ["future", "task"] as const) {
      const call = client.start(form, service, form, { ttlMs: 600_000 });
      await call.expect("held");
      await client.start("withLock", service, form, { waitMs: 1000 }).expectError("Busy");
      await call.finish();
      await eventually(async () => (await who(service, form)).holders.length === 0);
    }
  },

  async "readers share a lock and exclude a writer"({ client, service }) {
    const readers = await Promise.all([1, 2].map(() => client.hold(service, "a", { shared: true })));
    await client.start("withLock", service, "a", { waitMs: 0 }).expectError("Busy");
    for (const reader of readers) await reader.finish();
  },

  async "a semaphore grants no more permits than it has"({ client, service }) {
    const take = (permits: number) => client.start("withLock", service, "a", { permits, of: 3, waitMs: 0 });
    const holder = take(2);
    assert.deepEqual((await holder.expect("held")).slots, [0, 1]);
    await take(2).expectError("Busy");
    await holder.finish();
  },

  async "the next candidate leads when the leader resigns"({ client, service }) {
    const leader = async () => (await client.start("leader", service, "a").expect("returned")).result;
    const first = client.start("campaign", service, "a", { value: "one" });
    const { term, fence } = await first.expect("held");
    assert.equal(term, fence);
    const second = client.start("campaign", service, "a", { value: "two" });
    await eventually(async () => (await who(service, "a")).waiters.length === 1);
    assert.equal(await leader(), `${term} one`);
    await first.finish();
    assert.equal(`${(await second.expect("held")).term} two`, await leader());
    await second.finish();
    assert.equal(await leader(), "nobody");
  },

  async "once runs failed work again, and gives later callers the result"({ client, service }) {
    const begin = (payload = "12 EUR") => client.start("once", service, "a", { payload });
    const failing = begin();
    await failing.expect("held");
    const working = begin();
    failing.send({ do: "throw" });
    await failing.expectError("Work");
    await working.expect("held");
    await client.start("once", service, "a", { payload: "12 EUR", waitMs: 0 }).expectError("Busy");
    const waiting = begin();
    await working.finish("reçu");
    assert.equal((await waiting.expect("returned")).result, "reçu");
    assert.equal((await begin("13 EUR").expectError("Fencepost")).code, "other-payload");
  },

  async "a payload is the same value in both languages, whatever the order of its keys"({ client, service }) {
    using other = new Driver(client.language === "node" ? "java" : "node");
    const first = client.start("once", service, "a", { payload: { sum: 12, items: ["é<", 0.5], coupon: null } });
    await first.expect("held");
    await first.finish();
    const begin = (payload: object) => other.start("once", service, "a", { payload });
    await begin({ coupon: null, items: ["é<", 0.5], sum: 12 }).expect("returned");
    assert.equal((await begin({ items: ["é<", 0.5], sum: 12 }).expectError("Fencepost")).code, "other-payload");
  },

  async "a busy error names its lock and the holder"({ client, service }) {
    const began = Date.now();
    for (const form of ["withLock", "several", "campaign", "once"] as const) {
      const holder = client.start(form, { ...service, label: "web-1" }, form);
      await holder.expect("held");
      const [lock, label, since] =
        (await client.start(form, service, form, { waitMs: 0 }).expectError("Busy")).busy ?? [];
      assert.deepEqual([lock, label], [form, "web-1"]);
      assert(since && since >= began && since <= Date.now());
      await holder.finish();
    }
  },

  async "only once's own refusals have an HTTP status"({ client, service }) {
    const status = async (form: Start["do"], key: string, options: Options = {}) => {
      const { code, httpStatus } = await client.start(form, service, key, { waitMs: 0, ...options }).expect("failed");
      return `${code} ${httpStatus ?? "none"}`;
    };
    const first = client.start("once", service, "a", { payload: "12 EUR" });
    await first.expect("held");

    assert.equal(await status("once", "a"), "busy 409");
    assert.equal(await status("once", "a", { payload: "13 EUR" }), "other-payload 422");
    assert.equal(await status("once", "b", { payload: "x".repeat(300_000) }), "too-large 413");
    for (const key of ["", "a\tb", "\ud800", "x".repeat(510), "x".repeat(600), "pg://app:secret@db"]) {
      assert.equal(await status("once", key), "invalid 400");
    }
    assert.equal(await status("once", "b", { ttlMs: 1 }), "invalid none");
    assert.equal(await status("withLock", "once/a"), "busy none");
    assert.equal(await status("onceInOnce", "a"), "busy none");

    await ask(service, "/break", "once/a", {});
    first.send({ do: "throw" }); // as work does that a loss interrupts
    assert.equal((await first.expectError("LeaseLost")).httpStatus, 503);
    await service.kill();
    assert.equal(await status("once", "b"), "unreachable 503");
  },

  async "a store without fences gives an error, and no made-up fence"({ client, servers, redis }) {
    const call = client.start("withLock", await servers.service(redis.url), "a");
    assert.equal((await call.expect("held")).fence, "unsupported");
    await call.finish();
  },

  async "each mistake has its type of error"({ client, servers, service }) {
    await client.start("withLock", { url: service.url }, "a").expectError("AccessDenied");
    for (const name of ["", "\ud800"]) await client.start("withLock", service, name).expectError("InvalidRequest");
    await client.start("withLock", service, "a", { ttlMs: 1 }).expectError("InvalidRequest");
    const store = client.start("withLock", { url: "redis://:secret@127.0.0.1" }, "a");
    assert.doesNotMatch(`${(await store.expectError("InvalidRequest")).message}`, /secret/);
    const otherSite = { url: new URL((await servers.carelessNginx(service)).url).origin };
    for (const form of ["withLock", "once", "campaign"] as const) {
      assert.equal((await client.start(form, otherSite, "a").expectError("Fencepost")).code, "unexpected");
    }
    if (client.language === "java") {
      const compose = client.start("withLock", { url: "http://my_locks:7171" }, "a");
      assert.match(`${(await compose.expectError("InvalidRequest")).message}`, /underscore/);
    }
    await service.kill();
    await client.start("withLock", service, "a").expectError("Unavailable");
  },

  async "the client does not keep its process alive after the release"({ client, service }) {
    using own = new Driver(client.language);
    await (await own.hold(service, "a")).finish();
    own.process.stdin.end();
    await once(own.process, "exit", { signal: AbortSignal.timeout(20_000) });
  },
};

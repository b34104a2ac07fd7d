// Several locks at once.

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import type { Cases } from "./case.js";
import { Driver } from "./driver.js";
import type { Target } from "./protocol.js";
import { distant, relay, UNAVAILABLE } from "./relay.js";
import { ask, eventually, read, who } from "./servers.js";

const held = async (service: Target) => (await read<{ name: string }[]>(service, "/v1/locks")).map(({ name }) => name);

export const SEVERAL: Cases = {
  async "several locks are taken in the order of their bytes, each with its fence"({ client, service }) {
    // In UTF-16, which both languages sort by, the second comes first.
    const [first, second] = ["\uff21", "\u{1f512}"];
    const blocker = await client.hold(service, second);
    const both = client.start("several", service, `${second} ${first}`);
    await eventually(async () => (await who(service, second)).waiters.length === 1);
    assert.equal((await who(service, first)).holders.length, 1);
    await blocker.finish();
    const { fence } = await both.expect("held");
    const holders = await Promise.all([first, second].map(async (name) => (await who(service, name)).holders[0]));
    assert.equal(fence, holders.map((holder) => holder?.fence_str).join());
    await both.finish();
    assert.deepEqual(await held(service), []);
  },

  async "several locks are all or none: at a timeout, a cancellation, a loss and an error"({ client, service }) {
    const blocker = await client.hold(service, "b");
    const wait = async () => {
      const call = client.start("several", service, "a b", { ttlMs: 6000 });
      await eventually(async () => (await who(service, "b")).waiters.length === 1);
      return call;
    };
    const leavesNothing = async () => {
      assert.deepEqual(await held(service), ["b"]);
      await eventually(async () => (await who(service, "b")).waiters.length === 0);
    };
    await client.start("several", service, "a b", { waitMs: 3000 }).expectError("Busy");
    await leavesNothing();
    const cancelled = await wait();
    cancelled.send({ do: "cancel" });
    await cancelled.expectError("Cancelled");
    await leavesNothing();
    const losing = await wait();
    await ask(service, "/break", "a", {});
    await losing.expectError("LeaseLost");
    await leavesNothing();
    await blocker.finish();
    const throwing = client.start("several", service, "a b");
    await throwing.expect("held");
    throwing.send({ do: "throw" });
    await throwing.expectError("Work");
    assert.deepEqual(await held(service), []);
    for (const names of ["a a", "a \u0001"])
      await client.start("several", service, names).expectError("InvalidRequest");
  },

  async "a wait for several locks keeps those that it has when its service is killed"({ client, service }) {
    const blocker = await client.hold(service, "b", { ttlMs: 500_000 });
    const both = client.start("several", service, "a b", { ttlMs: 500_000, waitMs: 20_000 });
    await eventually(async () => (await who(service, "b")).waiters.length === 1);
    const [before] = (await who(service, "a")).holders;
    await service.kill();
    await service.launch();
    await blocker.finish();
    const { fence } = await both.expect("held");
    assert.equal(fence?.split(",")[0], before?.fence_str);
    await both.finish();
    assert.deepEqual((await who(service, "a")).holders, []);
  },

  async "a wait for several locks ends at its timeout if the store hangs"({ client, servers, redis, store }) {
    using own = new Driver(client.language);
    const slow = `${store}&timeout=10s`;
    const targets = [{ url: slow, isStore: true }, await servers.service(slow)];
    for (const target of targets) await (await own.hold(target, "a")).finish();
    redis.pause();
    for (const target of targets) {
      const began = Date.now();
      const { at } = await own.start("several", target, "a b", { waitMs: 1000 }).expectError("Unavailable");
      assert(at - began < 6000, `a wait of 1 s took ${at - began} ms`);
    }
  },

  async "a wait for several locks that has failed does not wait long for its releases"({ client, servers, service }) {
    await client.hold(service, "b");
    let releasedAt = 0;
    const proxy = await relay(servers.test, service, (request, reply, socket) => {
      if (request.includes("/release")) releasedAt ||= Date.now();
      else socket.write(reply);
    });
    const { at } = await client.start("several", proxy, "a b", { waitMs: 3000 }).expectError("Busy");
    await eventually(() => releasedAt > 0);
    assert(at - releasedAt < 3000, `the call waited ${at - releasedAt} ms for a release`);
    assert.deepEqual(await held(service), ["b"]);
  },

  async "after the timeout, each remaining lock gets one attempt at the store"({ client, servers, service }) {
    await client.hold(service, "b");
    let attempts = 0;
    // The lock "a" arrives after the timeout, and then the store fails.
    const proxy = await relay(servers.test, service, (request, reply, socket) => {
      if (request.includes("/take?name=a")) setTimeout(() => socket.write(reply), 4000);
      else socket.write(request.includes("/take?name=b") ? UNAVAILABLE : reply);
      if (request.includes("/take?name=b")) attempts++;
    });
    const target = { ...proxy, others: [proxy.url] };
    await client.start("several", target, "a b", { waitMs: 4000 }).expectError("Unavailable");
    assert.equal(attempts, 1);
  },

  async "the loss of one of several locks stops the work, and the others stay until its end"({ client, service }) {
    const call = client.start("several", service, "a b", { ttlMs: 6000 });
    await call.expect("held");
    await ask(service, "/break", "b", {});
    await call.expect("lost");
    await sleep(7000);
    assert.deepEqual(await held(service), ["a"]);
    await call.end().expectError("LeaseLost");
    assert.deepEqual(await held(service), []);
  },

  async "several locks on a distant store may take longer than a single request"({ client, servers, redis }) {
    const service = await servers.service(`redis://127.0.0.1:${await distant(servers.test, redis, 100)}?fence=clock`);
    const names = Array.from({ length: 110 }, (_, index) => index).join(" ");
    const call = client.start("several", service, names, { waitMs: 0, ttlMs: 600_000 });
    await call.expect("held");
    await call.finish();
  },
};

// The faults that every client must survive, or report before another client can get the lock.

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import type { Cases, World } from "./case.js";
import { type Call, Driver } from "./driver.js";
import type { Target } from "./protocol.js";
import { atFirst, relay } from "./relay.js";
import { ask, eventually, who } from "./servers.js";

/** A fifth of it is the margin between a reported loss and the next grant. */
const ttlMs = 6000;

export const FAULTS: Cases = {
  "the service is silent": (world) => losesInTime(world, world.service, () => world.service.pause()),

  "the service is killed": (world) => losesInTime(world, world.service, () => world.service.kill()),

  "the service of a leader is killed": (world) =>
    losesInTime(world, world.service, () => world.service.kill(), "campaign"),

  async "the service is killed behind nginx"(world) {
    await losesInTime(world, await world.servers.nginx(world.service), () => world.service.kill(), "scoped");
  },

  async "nginx holds everything back"(world) {
    const nginx = await world.servers.nginx(world.service);
    await losesInTime(world, nginx, () => nginx.pause());
  },

  async "nginx cuts all connections"(world) {
    const nginx = await world.servers.nginx(world.service);
    await losesInTime(world, nginx, () => nginx.kill());
  },

  async "a proxy delays the grant by more than the margin, and then the service is killed"(world) {
    const delay = atFirst("take", (_, reply, client) => setTimeout(() => client.write(reply), ttlMs * 0.3));
    await losesInTime(world, await relay(world.servers.test, world.service, delay), () => world.service.kill());
  },

  async "a proxy buffers the grant until the lock has passed on"({ client, servers, service }) {
    const buffer = atFirst("take", (_, reply, socket) => takeOver(service).then(() => socket.write(reply)));
    const proxy = await relay(servers.test, service, buffer);
    await client.start("withLock", proxy, "a", { ttlMs: 2000 }).expectError("Unavailable");
  },

  async "the store is killed"({ client, redis, service }) {
    const holder = await client.hold(service, "a", { ttlMs });
    await redis.kill();
    await holder.expect("lost");
    await holder.end().expectError("LeaseLost");
  },

  async "the process is paused"({ client, service }) {
    using paused = new Driver(client.language);
    const holder = await paused.hold(service, "a", { ttlMs });
    // The check comes before Node has run any timer.
    holder.send({ do: "block", ms: ttlMs / 2 });
    await sleep(100);
    paused.process.kill("SIGSTOP");
    await takeOver(service);
    paused.process.kill("SIGCONT");
    const first = await holder.next();
    assert(!first.holds, "it holds the lock beside the next holder");
    const events = [first, await holder.next()];
    assert.equal(events.find(({ event }) => event === "checked")?.holds, false);
    assert(events.some(({ event }) => event === "lost"));
    await holder.end().expectError("LeaseLost");
    assert.equal((await who(service, "a")).holders.length, 1, "the next holder keeps the lock");
  },

  async "the longest time to hold is over"({ client, service }) {
    await expectLossBeforeTakeover(await client.hold(service, "a", { maxHoldMs: ttlMs }), service);
  },

  async "somebody breaks the lock"({ client, service }) {
    const renewing = await client.hold(service, "a", { ttlMs });
    const releasing = await client.hold(service, "b", { ttlMs: 600_000 });
    for (const name of ["a", "b"]) await ask(service, "/break", name, {});
    await releasing.end().expectError("LeaseLost");
    await renewing.expect("lost");
    renewing.send({ do: "throw" });
    assert.doesNotMatch(`${(await renewing.expectError("LeaseLost")).message}`, /in time/, "before the deadline");
  },

  async "somebody breaks the lock of asynchronous work"({ client, service }) {
    const future = client.start("future", service, "a", { ttlMs: 600_000 });
    const task = client.start("task", service, "b", { ttlMs });
    for (const call of [future, task]) await call.expect("held");
    for (const name of ["a", "b"]) await ask(service, "/break", name, {});
    await future.end().expectError("LeaseLost");
    // In Java, the caller of the cancelled task can fail first.
    while ((await task.next()).event !== "lost");
    task.end();
  },

  async "the service is killed, and its directory frees the lock at once"({ client, servers }) {
    const service = await servers.service(`file:${servers.folder}/locks`);
    const holder = await client.hold(service, "a", { ttlMs: 600_000 });
    await eventually(() => client.warnings.includes("if the service dies"));
    await service.kill();
    await holder.expect("lost");
    await holder.end().expectError("LeaseLost");
  },

  async "the service is killed just before the release: the work counts"({ client, service }) {
    const holder = await client.hold(service, "unreleased");
    await service.kill();
    await holder.finish();
    await eventually(() => client.warnings.includes("unreleased may stay locked"));
  },

  async "the service restarts: the lease lasts"({ client, service }) {
    const holder = await client.hold(service, "a", { ttlMs: 2 * ttlMs });
    await service.kill();
    await sleep(ttlMs * 0.75); // a renewal fails
    await service.launch();
    await sleep(ttlMs * 1.25);
    await holder.finish();
  },

  async "one of two services is killed: the leadership lasts"({ client, servers, store, service }) {
    const nginx = await servers.nginx(service, await servers.service(store));
    const leader = client.start("campaign", nginx, "a", { ttlMs, value: "one" });
    const { term } = await leader.expect("held");
    await service.kill();
    await sleep(ttlMs * 1.2);
    assert.equal((await client.start("leader", nginx, "a").expect("returned")).result, `${term} one`);
    await leader.finish();
  },

  async "a connection dies in the middle of a reply: the lease lasts"({ client, servers, service }) {
    const truncate = atFirst("renew", (_, reply, socket) => socket.write(reply.subarray(0, -5)));
    const holder = await client.hold(await relay(servers.test, service, truncate), "a", { ttlMs: 2 * ttlMs });
    await sleep(2 * ttlMs);
    await holder.finish();
  },

  async "the reply to the result of once is lost: the call succeeds"({ client, servers, service }) {
    const cut = atFirst("keep", (_request, _reply, socket) => socket.destroy());
    const call = client.start("once", await relay(servers.test, service, cut), "a");
    await call.expect("held");
    await call.finish();
  },

  async "nginx rewrites, buffers and cuts long waits: the waiter gets the same lock"({ client, servers, service }) {
    const name = "s3://bucket/../a b+ü";
    const holder = await client.hold(service, name);
    const waiter = client.start("withLock", await servers.carelessNginx(service), name, { ttlMs });
    await eventually(async () => (await who(service, name)).waiters.length === 1);
    await sleep(3000);
    await holder.finish();
    await waiter.expect("held");
    await waiter.finish();
  },

  async "the wait is longer than the TTL: the lease is whole"({ client, service }) {
    const holder = await client.hold(service, "a");
    const waiter = client.start("withLock", service, "a", { ttlMs });
    await eventually(async () => (await who(service, "a")).waiters.length === 1);
    await sleep(ttlMs);
    await holder.finish();
    await waiter.expect("held");
    waiter.send({ do: "check" });
    assert((await waiter.expect("checked")).holds);
    await waiter.finish();
  },
};

/** Takes the lock through `target`, and causes the fault. A rival waits at a service that the fault does not reach. */
async function losesInTime(
  { client, servers, store }: World,
  target: Target,
  fault: () => unknown,
  form: "withLock" | "scoped" | "campaign" = "withLock",
): Promise<void> {
  const healthy = await servers.service(store);
  const holder = client.start(form, target, "a", { ttlMs });
  await holder.expect("held");
  await fault();
  await expectLossBeforeTakeover(holder, healthy);
}

async function expectLossBeforeTakeover(holder: Call, service: Target): Promise<void> {
  await takeOver(service);
  const passedOnAt = Date.now();
  const { at } = await holder.expect("lost");
  assert(at < passedOnAt, `the holder learned of its loss ${at - passedOnAt} ms after the next grant`);
  await holder.end().expectError("LeaseLost");
}

async function takeOver(service: Target): Promise<void> {
  assert.equal((await ask(service, "/take", "a", { wait: "60s", ttl: "5m" })).status, 201);
}

// The service is well, but its store is down, hangs or is full.

import assert from "node:assert/strict";
import { once } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";
import type { Cases } from "./case.js";
import { Driver } from "./driver.js";
import { atFirst, relay, UNAVAILABLE } from "./relay.js";
import { ask, eventually, read, redisCli, run, who } from "./servers.js";

/** So long that only a release frees a lock. */
const ttlMs = 500_000;

export const OUTAGES: Cases = {
  async "a Redis that evicts is refused until the variable accepts the risk"({ client, redis, store }) {
    await redisCli(redis, "config", "set", "maxmemory", "1gb", "maxmemory-policy", "volatile-lru");
    const target = { url: store, isStore: true };
    using refusing = new Driver(client.language);
    const { message } = await refusing.start("withLock", target, "a").expectError("Fencepost");
    assert.match(`${message}`, /known to break locks.*maxmemory-policy noeviction/);
    using accepting = new Driver(client.language, { FENCEPOST_ACCEPT_RISK: "eviction" });
    await (await accepting.hold(target, "a")).finish();
  },

  async "a release and a resignation wait for a store that restarts"({ client, redis, service }) {
    const forms = ["withLock", "campaign"] as const;
    const calls = forms.map((form) => client.start(form, service, form, { ttlMs }));
    for (const call of calls) await call.expect("held");
    await redisCli(redis, "save");
    await redis.kill();

    await Promise.all([...calls.map((call) => call.finish()), sleep(1000).then(() => redis.launch())]);
    for (const form of forms) assert.deepEqual((await who(service, form)).holders, []);
  },

  async "a release goes on in the background while the store is read-only"({ client, redis, service }) {
    const holder = await client.hold(service, "read-only", { ttlMs });
    await redisCli(redis, "config", "set", "min-replicas-to-write", "1");
    await holder.finish();
    await eventually(() => /read-only may stay locked.*Redis refuses writes/.test(client.warnings));

    await redisCli(redis, "config", "set", "min-replicas-to-write", "0");
    await eventually(async () => (await who(service, "read-only")).holders.length === 0);
  },

  async "a release in the background does not keep its process alive"({ client, redis, service, store }) {
    using own = new Driver(client.language);
    const holders = [await own.hold(service, "a", { ttlMs }), await own.hold({ url: store, isStore: true }, "b")];
    service.pause();
    redis.pause();
    await Promise.all(holders.map((holder) => holder.finish()));
    await sleep(2300); // until both are being repeated
    own.process.stdin.end();
    await once(own.process, "exit", { signal: AbortSignal.timeout(3000) });
  },

  async "a process can exit while large requests wait for a stopped private service"({ client, servers, store }) {
    using own = new Driver(client.language);
    const target = { url: store, isStore: true };
    await (await own.hold(target, "a")).finish();
    const service = Number((await run("pgrep", ["-P", `${own.process.pid}`])).stdout);
    process.kill(service, "SIGSTOP");
    servers.test.after(() => process.kill(service, "SIGKILL"));

    const calls = [..."abcd"].map((key) => own.start("once", target, key, { payload: "x".repeat(250_000) }));
    await sleep(2000); // until they fill the socket
    for (const call of calls) call.send({ do: "cancel" });
    for (const call of calls) await call.expectError("Cancelled");
    own.process.stdin.end();
    await once(own.process, "exit", { signal: AbortSignal.timeout(25_000) });
  },

  async "a leader that resigns while the store hangs for a moment is no longer shown"({ client, redis, service }) {
    const leader = client.start("campaign", service, "a", { ttlMs });
    await leader.expect("held");
    redis.pause();
    await Promise.all([leader.finish(), sleep(1500).then(() => redis.resume())]);
    assert.equal((await client.start("leader", service, "a").expect("returned")).result, "nobody");
  },

  async "a run's end is recorded after a long outage, and the log names the store"({ client, redis, service }) {
    const job = client.start("schedule", service, "full", { cron: "* * * * * *", ttlMs, succeedAfterStop: true });
    await job.expect("held");
    await redisCli(redis, "config", "set", "maxmemory", "1");
    job.end().send({ do: "cancel" });
    await eventually(() => /full may stay locked.*maxmemory/.test(client.warnings));

    await redisCli(redis, "config", "set", "maxmemory", "0");
    await eventually(async () =>
      JSON.stringify(await read(service, "/v1/jobs/full")).includes('"outcome":"succeeded"'),
    );
  },

  async "a run that is taken over while its end is repeated logs that"({ client, servers, service, store }) {
    const options = { cron: `${(new Date().getSeconds() + 5) % 60} * * * * *`, attempts: 2, retryPauseMs: 10 };
    const job = client.start("schedule", service, "overtaken", { ...options, ttlMs });
    await job.expect("held");
    const other = await servers.service(store);
    await service.kill();
    job.end();
    await eventually(() => client.warnings.includes("overtaken may stay locked"));
    job.send({ do: "cancel" });

    await ask(other, "/break", "overtaken", {});
    const successor = client.start("schedule", other, "overtaken", options);
    await successor.expect("held");
    await service.launch();
    await eventually(() => client.warnings.includes("a run of overtaken may have been taken over"));
    successor.end().send({ do: "cancel" });
  },

  async "a lease that is lost to a hanging store blames the store"({ client, redis, service }) {
    const holder = await client.hold(service, "a", { ttlMs: 15_000 });
    redis.pause();
    await holder.expect("lost");
    redis.resume();
    assert.match(`${(await holder.end().expectError("LeaseLost")).message}`, /Redis did not answer/);
  },

  async "once logs its wait for the store, and fails in time with the store's reason"({ client, redis, store }) {
    using own = new Driver(client.language);
    const target = { url: store, isStore: true };
    await (await own.hold(target, "a")).finish();
    await redis.kill();

    const began = Date.now();
    const begin = (waitMs: number) => own.start("once", target, "a", { waitMs }).expectError("Unavailable");
    const [waiting, tryingOnce] = await Promise.all([begin(3000), begin(0)]);
    assert(waiting.at - began < 9000, `a wait of 3 s took ${waiting.at - began} ms`);
    for (const { message } of [waiting, tryingOnce]) assert.match(`${message}`, /nothing listens/);
    assert.match(own.warnings, /still waiting for the store: .*nothing listens/);
  },

  async "once gives up on a service that hangs soon after the store's reason is due"({ client, service }) {
    service.pause();
    const began = Date.now();
    const { at } = await client.start("once", service, "a", { waitMs: 0 }).expectError("Unavailable");
    assert(at - began < 19_000, `its limit is 13 s, and it took ${at - began} ms`);
  },

  async "once tries to keep its result while the lease lasts, and names a full store"({ client, redis, service }) {
    const brief = client.start("once", service, "brief", { ttlMs: 6000 });
    const lasting = client.start("once", service, "lasting", { ttlMs });
    for (const call of [brief, lasting]) await call.expect("held");
    await redisCli(redis, "config", "set", "maxmemory", "1");

    const began = Date.now();
    lasting.end("kept");
    const { at } = await brief.end().expect("returned");
    assert(at - began < 19_000, `the service waits 10 s for the store, and the call took ${at - began} ms`);
    await eventually(() => /brief is done, but .* may do it again: .*maxmemory/.test(client.warnings));
    await eventually(() => /still waiting .* result of lasting: .*maxmemory/.test(client.warnings));

    await redisCli(redis, "config", "set", "maxmemory", "0");
    await lasting.expect("returned");
    assert.equal((await client.start("once", service, "lasting").expect("returned")).result, "kept");
  },

  async "a wait ends soon after its timeout if the store hangs"({ client, servers, redis, store, service }) {
    using own = new Driver(client.language);
    const slow = `${store}&timeout=10s`;
    const [first, second] = await Promise.all([servers.service(slow), servers.service(slow)]);
    const targets = [
      { url: slow, isStore: true },
      { ...first, others: [second.url, service.url] },
    ];
    for (const target of targets) await (await own.hold(target, "a")).finish();
    redis.pause();
    for (const target of targets) {
      const began = Date.now();
      const { at } = await own.start("withLock", target, "a", { waitMs: 1000 }).expectError("Unavailable");
      assert(at - began < 6000, `a wait of 1 s took ${at - began} ms`);
    }
  },

  async "a call without a timeout logs that a shared service has waited for its store"({ client, servers, service }) {
    const holder = await client.hold(service, "awaited", { ttlMs });
    // In place of 10 minutes, after which the service gives this reply.
    const late = atFirst("take", (_request, _reply, socket) => setTimeout(() => socket.write(UNAVAILABLE), 1100));
    const shorten = (request: string) => request.replace('"600000ms"', '"000001ms"');
    client.start("withLock", await relay(servers.test, service, late, shorten), "awaited");
    await eventually(() => client.warnings.includes("the wait for awaited goes on: the store is down"));
    await holder.finish();
  },
};

// A service restarts behind one address, and the calls that still have time to wait go on.

import assert from "node:assert/strict";
import { once } from "node:events";
import { type AddressInfo, createServer } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";
import type { Cases, World } from "./case.js";
import type { Call } from "./driver.js";
import type { Target } from "./protocol.js";
import { BAD_GATEWAY, misdirect, relay, STOPPING } from "./relay.js";
import { oneNearTick } from "./schedules.js";
import { eventually, type Server, who } from "./servers.js";

/** Far longer than a case, so a call that waits by mistake fails the case. */
const LONG_MS = 500_000;
/** Each kind of call that waits, and the lock for which it waits under its name. */
const FORMS = {
  withLock: "withLock",
  several: "several",
  campaign: "campaign",
  once: "once/once",
  schedule: "schedule",
};

export const RESTARTS: Cases = {
  async "each kind of call with a wait timeout waits through a restart"(world) {
    const { service } = world;
    const queues = await queueUp(world, service, service);
    await service.kill("SIGTERM");
    await service.launch();
    await queues.expectWaiters(service);
    await service.kill("SIGKILL");
    await service.launch();
    await queues.expectTurns();
  },

  async "each kind of call with a wait timeout waits through restarts behind nginx"(world) {
    const services = [world.service, await world.servers.service(world.store)] as const;
    const queues = await queueUp(world, await world.servers.nginx(...services), world.service);
    await Promise.all(services.map((service) => service.kill("SIGTERM")));
    for (const service of services) await service.launch();
    await queues.expectWaiters(world.service);
    await queues.expectTurns();
  },

  async "a first call that has waited goes on after its service is killed"({ client, service }) {
    const holder = await client.hold(service, "a", { ttlMs: LONG_MS });
    const waiter = client.start("withLock", service, "a", { waitMs: LONG_MS });
    await eventually(async () => (await who(service, "a")).waiters.length === 1);
    await sleep(1100); // a server of another kind would have closed the connection by now
    await service.kill();
    await service.launch();
    await holder.finish();
    await waiter.expect("held");
    await waiter.finish();
  },

  async "a release that meets a restart frees the lock"({ client, servers, service }) {
    let isDown = true;
    // The first release has no effect, and the client gets the reply of a proxy.
    const proxy = await relay(
      servers.test,
      service,
      (request, reply, socket) => {
        if (!(isDown && request.includes("/release?"))) return socket.write(reply);
        isDown = false;
        return socket.write(BAD_GATEWAY);
      },
      (request) => (isDown && request.includes("/release?") ? misdirect(request) : request),
    );
    await (await client.hold(proxy, "a", { ttlMs: LONG_MS })).finish();
    assert.deepEqual((await who(service, "a")).holders, []);
  },

  async "a lease that runs out while its release waits for a restart is no loss"({ client, service }) {
    const ttlMs = 3000;
    const holder = await client.hold(service, "a", { ttlMs });
    await service.kill();
    await Promise.all([holder.finish(), sleep(ttlMs).then(() => service.launch())]);
  },

  async "a run whose end is rejected after a restart is reported, also past its TTL"({ client, servers, service }) {
    const ttlMs = 3000;
    let firstEndAt = 0;
    let endReplies = 0;
    // The service records another end for the run, as after a takeover, and the client gets refusals for a TTL.
    const proxy = await relay(
      servers.test,
      service,
      (request, reply, socket) => {
        const isRefused = request.includes("/finish?") && (endReplies++ === 0 || Date.now() < firstEndAt + ttlMs);
        socket.write(isRefused ? STOPPING : reply);
      },
      (request) => {
        if (firstEndAt || !request.includes('"succeeded"')) return request;
        firstEndAt = Date.now();
        return request.replace('"succeeded"', '"failed"   ');
      },
    );
    const job = client.start("schedule", proxy, "rejected-end", { cron: oneNearTick(), ttlMs });
    await job.expect("held");
    job.end();
    await eventually(() => /rejected-end.*this end does not count/s.test(client.warnings));
    job.send({ do: "cancel" });
    await job.expect("returned");
  },

  async "a wait through a restart ends with its timeout, and no wait tries once"({ client, servers, service }) {
    let requests = 0;
    const proxy = await relay(servers.test, service, (_request, _reply, socket) => {
      requests++;
      socket.write(BAD_GATEWAY);
    });
    await client.start("withLock", proxy, "a", { waitMs: 0 }).expectError("Unavailable");
    assert.equal(requests, 1);

    const began = Date.now();
    const { at } = await client
      .start("withLock", proxy, "b", { waitMs: 2000, shared: true })
      .expectError("Unavailable");
    assert(at - began >= 1990, `it has failed after ${at - began} ms`);
  },

  async "a wrong URL fails at once, also with time to wait"({ client, servers, service }) {
    const other = createServer((socket) => socket.on("error", String).end("-ERR not HTTP\r\n")).listen(0, "127.0.0.1");
    servers.test.after(() => other.close());
    await once(other, "listening");
    await service.kill();
    for (const url of [service.url, `http://127.0.0.1:${(other.address() as AddressInfo).port}`]) {
      await client.start("withLock", { url }, "a", { waitMs: LONG_MS }).expectError("Unavailable");
    }
  },
};

/** Lets a call of each form wait behind a holder, through `target`. */
async function queueUp({ client }: World, target: Target, service: Server) {
  const queues: { form: string; holder: Call; waiter: Call }[] = [];
  const expectWaiters = async (observer: Target) => {
    for (const lock of Object.values(FORMS)) {
      await eventually(async () => (await who(observer, lock)).waiters.length === 1);
    }
  };
  for (const form of Object.keys(FORMS) as (keyof typeof FORMS)[]) {
    const holder = client.start(form === "once" ? form : "withLock", target, form, { ttlMs: LONG_MS });
    await holder.expect("held");
    const options = { waitMs: LONG_MS, ...(form === "schedule" && { cron: "* * * * * *" }) };
    queues.push({ form, holder, waiter: client.start(form, target, form, options) });
  }
  await expectWaiters(service);

  const expectTurns = async () => {
    for (const { form, holder, waiter } of queues) {
      holder.send({ do: "throw" }); // so that `once` has no result
      await holder.expectError("Work");
      await waiter.expect("held");
      if (form === "schedule") waiter.send({ do: "cancel" });
      // A job that outlived its servers would warn, and other cases read the same warnings.
      await waiter.end().expect("returned");
    }
    assert.doesNotMatch(client.warnings, /schedule has failed/);
  };
  return { expectWaiters, expectTurns };
}

// What many leases cost Node, counted in the requests that reach the service and the store.

import assert from "node:assert/strict";
import { once } from "node:events";
import { Agent } from "node:http";
import { describe, it } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Fencepost, type Lease } from "fencepost";
import { relay } from "./relay.js";
import { ask, eventually, redisCli, type Server, Servers, TOKEN } from "./servers.js";

const numbers = (count: number) => Array.from({ length: count }, (_, index) => `${index}`);

/** How often Redis has run a command. */
async function calls(redis: Server, command: string): Promise<number> {
  const statistics = await redisCli(redis, "info", "commandstats");
  return Number(new RegExp(`cmdstat_${command}:calls=(\\d+)`).exec(statistics)?.[1] ?? 0);
}

describe("batches in Node", { concurrency: true, timeout: 180_000 }, () => {
  for (const kind of ["private", "shared"]) {
    it(`batches: r1: a ${kind} service renews 300 leases in a few writes, and only a broken one is lost`, async (test) => {
      const servers = new Servers(test);
      const redis = await servers.redis();
      const service = kind === "shared" ? await servers.service(redis.url) : undefined;
      await using locks = service ? new Fencepost(service.url, { token: TOKEN }) : await Fencepost.open(redis.url);
      const leases: Lease[] = [];
      for (const name of numbers(300)) leases.push(await locks.lock(name, { ttlMs: 12_000 }));
      const [broken, ...others] = leases as [Lease, ...Lease[]];

      // Redis counts the commands within a script too. A renewal extends a key, and a read of the holder calls a script.
      const [scripts, extensions] = [await calls(redis, "evalsha"), await calls(redis, "pexpire")];
      await eventually(async () => (await calls(redis, "pexpire")) >= extensions + 300);
      const requests = (await calls(redis, "evalsha")) - scripts;
      assert(requests < 60, `the store got ${requests} requests`);

      await Promise.all([
        once(broken.signal, "abort"),
        ask(service ?? (await servers.service(redis.url)), "/break", "0", {}),
      ]);
      assert.match(broken.signal.reason.message, /another client holds it; .*broke/);
      await Promise.all(others.map((lease) => lease.release()));
    });
  }

  it("batches: 1,000 locks are taken in one request, renewed in one and released in one", async (test) => {
    const servers = new Servers(test);
    const service = await servers.service(`${(await servers.redis()).url}?fence=clock`);
    const paths: string[] = [];
    const proxy = await relay(
      test,
      service,
      (_request, reply, socket) => socket.write(reply),
      (request) => {
        paths.push(...(/^POST (\S+)/.exec(request)?.slice(1) ?? []));
        return request;
      },
    );
    await using locks = new Fencepost(proxy.url, { token: TOKEN });
    await locks.withSeveral(numbers(1000), { ttlMs: 15_000 }, async ({ fence }) => {
      assert(fence("999") > 0n);
      await eventually(() => paths.length > 1);
    });
    assert.deepEqual(paths, ["/v1/leases/take?protocol=2", "/v1/leases/renew", "/v1/leases/release"]);
  });

  it("batches: the requests for 1,000 long names may be longer than others", async () => {
    await using locks = await Fencepost.open("memory:long-names");
    const several = await locks.several(
      numbers(1000).map((name) => name.padEnd(512, "x")),
      { ttlMs: 600_000 },
    );
    await locks.testing().advance(1000); // renews them
    await several.release();
  });

  it("batches: a burst of calls opens few connections to a shared service, and waiters leave room for others", async (test) => {
    const service = await new Servers(test).service("memory:burst");
    const agent = new Agent({ keepAlive: true });
    test.after(() => agent.destroy());
    const connections = test.mock.method(agent, "createConnection").mock;
    await using locks = new Fencepost(service.url, { token: TOKEN, agent });

    const stop = new AbortController();
    const calls = numbers(2000).map((name) => locks.withLock(name, String));
    const cancelled = locks.lock("cancelled", { signal: stop.signal });
    stop.abort();
    await assert.rejects(cancelled, { name: "AbortError" });
    const atOnce = connections.callCount();
    await Promise.all(calls);
    assert(atOnce < 200, `it has opened ${atOnce} connections`);
    assert.deepEqual(await locks.holders("cancelled"), []);

    const held = await locks.lock("busy");
    const waiters = numbers(300).map(() => locks.withLock("busy", String));
    await locks.withLock("free", String);
    await Promise.all([held.release(), ...waiters]);
  });

  it("batches: a lease that runs out before its release arrives is no loss", async (test) => {
    const service = await new Servers(test).service("memory:late-release");
    await using locks = new Fencepost(service.url, { token: TOKEN });
    const lease = await locks.lock("a", { ttlMs: 3000 });
    service.pause();
    const released = lease.release();

    await sleep(3500).finally(() => service.resume());
    await released;
  });

  it("batches: a busy one among several locks is named, on a store that takes them one by one too", async (test) => {
    for (const store of ["memory:batches", `file:${new Servers(test).folder}/locks`]) {
      await using locks = await Fencepost.open(store);
      await using _held = await locks.lock("b");
      await assert.rejects(locks.several(["c", "b", "a"], { waitMs: 0 }), { name: "BusyError", lock: "b" });
      await locks.withSeveral(["a", "c"], { waitMs: 0, ttlMs: 4000 }, () => sleep(5000));
    }
  });

  it("batches: a directory grants 400 permits without slowing down", async (test) => {
    await using locks = await Fencepost.open(`file:${new Servers(test).folder}/locks`);
    const leases: Lease[] = [];
    const deadline = performance.now() + 60_000;
    while (leases.length < 400 && performance.now() < deadline)
      leases.push(await locks.lock("a", { permits: 1, of: 400 }));
    await Promise.all(leases.map((lease) => lease.release()));
    assert.equal(leases.length, 400);
  });
});

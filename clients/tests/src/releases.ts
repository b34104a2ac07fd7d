// Releases while the service is unreachable, above all those of nested blocks, which come one after the other.

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import type { Cases, World } from "./case.js";
import { BAD_GATEWAY, misdirect, relay } from "./relay.js";
import { eventually, who } from "./servers.js";

/** So long that no renewal comes between the releases. */
const ttlMs = 500_000;

export const RELEASES: Cases = {
  async "nested blocks wait only once for a service that has stopped or hangs"({ client, servers, store }) {
    const faults = (["kill", "pause"] as const).map(async (fault) => {
      const service = await servers.service(store);
      const names = [1, 2, 3, 4, 5].map((depth) => `${fault}/${depth}`);
      const call = client.start("stacked", service, names.join(" "), { ttlMs });
      await call.expect("held");
      await service[fault]();

      const began = Date.now();
      const { at } = await call.end().expect("returned");
      assert(at - began < 15_000, `after a ${fault}, it took ${at - began} ms; five full waits take 25 s`);
      await eventually(() => names.every((name) => client.warnings.includes(`${name} may stay locked`)));
    });
    await Promise.all(faults);
  },

  async "a release waits for a restart again once the service has replied"(world) {
    await releaseThroughOutage(world, "outer middle inner");
    assert.deepEqual(await Promise.all(["outer", "middle", "inner"].map((name) => holders(world, name))), [0, 0, 1]);
  },

  async "a release that comes some seconds after a failed one waits for a restart"(world) {
    await releaseThroughOutage(world, "outer linger inner");
    assert.equal(await holders(world, "outer"), 0);
  },

  async "a release that did not wait frees its lock after a restart all the same"(world) {
    await releaseThroughOutage(world, "outer inner");
    await eventually(async () => (await holders(world, "outer")) === 0);
  },

  async "the release of a lost lease is repeated, since a renewal without a reply may have extended it"(world) {
    let isCut = false;
    let hasReleased = false;
    const proxy = await relay(
      world.servers.test,
      world.service,
      (request, reply, socket) => {
        hasReleased ||= !isCut && request.includes("/release");
        socket.write(isCut ? BAD_GATEWAY : reply);
      },
      (request) => (isCut ? misdirect(request) : request), // this spares the renewals, whose URL has no name
    );
    const holder = await world.client.hold(proxy, "a", { ttlMs: 20_000 });
    isCut = true;
    await holder.expect("lost");
    await holder.end().expectError("LeaseLost");
    await sleep(3000); // beyond the first repetition

    isCut = false;
    await eventually(() => hasReleased);
    assert.equal(await holders(world, "a"), 0);
  },
};

async function holders({ service }: World, name: string): Promise<number> {
  return (await who(service, name)).holders.length;
}

/** Ends nested blocks. The release of "inner" waits in vain, and that of "outer" fails at its first attempt. */
async function releaseThroughOutage({ client, servers, service }: World, names: string): Promise<void> {
  let outerAttempts = 0;
  let isRefused = false;
  // A refused request has no effect, and the client gets the reply of a proxy.
  const proxy = await relay(
    servers.test,
    service,
    (_request, reply, socket) => socket.write(isRefused ? BAD_GATEWAY : reply),
    (request) => {
      if (!request.startsWith("POST ")) return request;
      const lock = /\/release\?name=(\w+)/.exec(request)?.[1];
      isRefused = lock === "inner" || (lock === "outer" && outerAttempts++ === 0);
      return isRefused ? misdirect(request) : request;
    },
  );
  const call = client.start("stacked", proxy, names, { ttlMs });
  await call.expect("held");
  await call.finish();
}

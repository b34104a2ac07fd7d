// Services stop, restart and replace each other, and the calls go on.

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import type { Cases } from "./case.js";
import { relay, STOPPING } from "./relay.js";
import { ask, eventually, who } from "./servers.js";

const ttlMs = 6000;

export const DEPLOYMENTS: Cases = {
  async "waiters and candidates without a limit wait through a restart"({ client, service }) {
    for (const signal of ["SIGTERM", "SIGKILL"] as const) {
      const holder = await client.hold(service, signal, { ttlMs: 600_000 });
      const waiter = client.start("withLock", service, signal);
      await eventually(async () => (await who(service, signal)).waiters.length === 1);
      await service.kill(signal);
      const candidate = client.start("campaign", service, `${signal}-election`);
      const isWaiting = (name: string) => client.warnings.includes(`the wait for ${name} goes on`);
      await eventually(() => isWaiting(signal) && isWaiting(`${signal}-election`));
      await service.launch();
      await holder.finish();
      for (const call of [waiter, candidate]) {
        await call.expect("held");
        await call.finish();
      }
    }
  },

  async "a wait through an outage can be cancelled"({ client, service }) {
    await service.kill();
    const candidate = client.start("campaign", service, "outage");
    await eventually(() => client.warnings.includes("the wait for outage goes on"));
    candidate.send({ do: "cancel" });
    await candidate.expectError("Cancelled");
  },

  async "with two URLs, a leader renews and a candidate waits through the second"({ client, servers, store, service }) {
    const second = await servers.service(store);
    const both = { ...service, others: [second.url] };
    const leader = client.start("campaign", both, "a", { ttlMs, value: "one" });
    const { term } = await leader.expect("held");
    const holder = await client.hold(both, "b", { ttlMs: 600_000 });
    const candidate = client.start("campaign", both, "a");
    await eventually(async () => (await who(service, "a")).waiters.length === 1);
    await service.kill();
    await holder.finish();
    await (await client.hold(both, "b", { waitMs: 0 })).finish();
    await sleep(ttlMs * 1.2);
    assert.equal((await client.start("leader", both, "a").expect("returned")).result, `${term} one`);
    await leader.finish();
    await candidate.expect("held");
    await candidate.finish();
  },

  async "a release that the next service repeats is no loss"({ client, servers, service }) {
    const cutting = await relay(servers.test, service, (request, reply, socket) =>
      request.includes("/release?") ? socket.destroy() : socket.write(reply),
    );
    await (await client.hold({ ...cutting, others: [service.url] }, "a")).finish();
  },

  async "a release whose first attempt is refused still reports a loss"({ client, servers, service }) {
    // Without an idle connection, the release has to connect.
    const gone = await servers.defaultNginx(service, "keepalive_timeout 0;");
    const stopping = await relay(servers.test, service, (request, reply, socket) => {
      socket.write(request.includes("/release?") ? STOPPING : reply);
    });
    for (const [name, first] of Object.entries({ gone, stopping })) {
      const holder = await client.hold({ ...first, others: [service.url] }, name, { ttlMs: 600_000 });
      await ask(service, "/break", name, {});
      if (first === gone) await gone.kill();
      await holder.end().expectError("LeaseLost");
    }
  },

  async "lead campaigns again after an error and a loss, and resigns at the stop"({ client, service }) {
    const candidate = client.start("lead", service, "a", { ttlMs });
    await candidate.expect("held");
    candidate.send({ do: "throw" });
    await candidate.expect("held");
    candidate.send({ do: "crash" });
    await candidate.expect("held");
    await ask(service, "/break", "a", {});
    await candidate.expect("lost");
    await candidate.end().expect("held");
    candidate.send({ do: "cancel" });
    await candidate.expect("lost");
    assert.equal((await who(service, "a")).holders.length, 1, "it leads until the work has ended");
    await candidate.end().expect("returned");
    assert.deepEqual((await who(service, "a")).holders, []);
  },
};

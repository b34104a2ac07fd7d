// A service that is older than its client. Any service refuses a protocol that it doesn't know with the same reply, so a
// relay makes today's service an old one by raising the number.

import assert from "node:assert/strict";
import type { Cases, World } from "./case.js";
import { Driver } from "./driver.js";
import { relay } from "./relay.js";
import { eventually, read, who } from "./servers.js";

const cron = "* * * * * *";

export const OUTDATED: Cases = {
  async "each call refuses an older service, which grants nothing"(world) {
    const { target, requests } = await older(world);
    for (const form of ["withLock", "several", "campaign", "lead", "once", "schedule"] as const) {
      const options = form === "schedule" ? { cron } : {};
      const { code, message = "" } = await world.client.start(form, target, "a", options).expectError("Unavailable");
      assert.equal(code, "outdated");
      assert.match(message, /^the service at http.* is older than this client.*upgrade the service first/);
    }
    assert.equal(requests(), 6);
    assert.deepEqual(await read(world.service, "/v1/locks"), []);
    assert.deepEqual(await read(world.service, "/v1/jobs"), []);
  },

  async "a client passes over an older service once, and uses the newer one"(world) {
    const { target, requests } = await older(world);
    const call = world.client.start("stacked", { ...target, others: [world.service.url] }, "a b c");
    await call.expect("held");
    assert.equal((await who(world.service, "c")).holders.length, 1);
    await call.finish();
    assert.equal(requests(), 1);
  },

  async "a job reports a rollback of its service, and goes on after the upgrade"(world) {
    const { target, state } = await older(world);
    using client = new Driver(world.client.language);
    state.isOld = false;
    const job = client.start("schedule", target, "a", { cron });
    await job.expect("held");
    state.isOld = true;
    job.end();
    await eventually(() => client.warnings.includes("upgrade the service first"));

    const upgradedAt = Date.now();
    state.isOld = false;
    assert((await job.expect("held")).at >= upgradedAt);
  },
};

async function older({ servers, service }: World) {
  const state = { isOld: true };
  let requests = 0;
  const target = await relay(
    servers.test,
    service,
    (_request, reply, socket) => socket.write(reply),
    (request) => {
      if (request.startsWith("POST ")) requests++;
      return state.isOld ? request.replace("protocol=2", "protocol=3") : request;
    },
  );
  return { target, state, requests: () => requests };
}

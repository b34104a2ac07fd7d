// Scheduled jobs. A busy machine may skip ticks, so no case counts on a certain one.

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import type { Cases } from "./case.js";
import { type Call, Driver } from "./driver.js";
import type { Event, Target } from "./protocol.js";
import { atFirst, relay } from "./relay.js";
import { eventually, read, who } from "./servers.js";

const cron = "* * * * * *";

export const SCHEDULES: Cases = {
  async "two hosts run each tick once and alone, through a restart of the service"({ client, service }) {
    const hosts = [1, 2].map(() => client.start("schedule", service, "a", { cron }));
    const next = new Map(hosts.map((host) => [host, nextOf(host)]));
    let last = 0;
    for (let round = 0; round < 5; round++) {
      const [host, { event, tick = 0, attempt, at }] = await Promise.race(next.values());
      assert.deepEqual({ event, attempt }, { event: "held", attempt: 1 });
      assert(last < tick && tick <= at && tick % 1000 === 0, `${tick} follows ${last}, at ${at}`);
      last = tick;
      if (round === 1) {
        const others = [...next].filter(([other]) => other !== host).map(([, coming]) => coming);
        assert(!(await Promise.race([...others, sleep(2000)])), "the next tick has begun beside this run");
      }
      if (round === 2) await service.kill().then(() => service.launch());
      assert.equal((await who(service, "a")).holders.length, 1);
      next.set(host.end(), nextOf(host));
    }
    for (const host of hosts) host.end().send({ do: "cancel" });
  },

  async "a failed run gets another attempt, even after Java's Error, and the stop ends the job"({ client, service }) {
    const job = client.start("schedule", service, "a", { cron: oneNearTick(), attempts: 2, retryPauseMs: 100 });
    const { tick } = await job.expect("held");
    job.send({ do: "crash" });
    const second = await job.expect("held");
    assert.deepEqual([second.tick, second.attempt], [tick, 2]);
    job.end();
    await eventually(async () => (await outcomes(service)).includes("succeeded"));
    job.send({ do: "cancel" });
    await job.expect("returned");
    assert.deepEqual(await outcomes(service), ["succeeded", "failed"]);
  },

  async "a job that starts during an outage runs the tick that came meanwhile"({ client, service }) {
    await service.kill();
    const at = new Date(Date.now() + 15_000);
    const job = client.start("schedule", service, "in-outage", { cron: oneNearTick(at) });
    await eventually(() => Date.now() > at.getTime() + 1000);
    await service.launch();
    assert.equal((await job.expect("held")).tick, at.setMilliseconds(0));
    job.send({ do: "cancel" });
    job.end();
  },

  async "a job takes a fixed offset, several schedules and a delay, and warns once of a large step"({
    client,
    service,
  }) {
    // Both mean 8 hours east of Greenwich.
    using own = new Driver(client.language, client.language === "java" ? { TZ: "GMT+08" } : { TZ: "GMT-8" });
    const hours = [0, 1].map((later) => (new Date().getUTCHours() + 8 + later) % 24);
    const schedules = `*/90 9 1 1 *; * * ${hours} * * *`;
    const job = own.start("schedule", service, "a", { cron: schedules, allowedDelayMs: 60_000 });
    for (let round = 0; round < 2; round++) await job.expect("held").then(() => job.end());
    assert.equal(own.warnings.split("\n").filter((line) => line.includes("step 90")).length, 1, own.warnings);
  },

  async "a host whose implied zone gives other ticks refuses that job and no other"({ client, service }) {
    using west = new Driver(client.language, { TZ: "UTC" });
    using east = new Driver(client.language, { TZ: "Asia/Tokyo" });
    const job = () => read<{ time_zone?: string; problems: string[] }>(service, "/v1/jobs/a");
    west.start("schedule", service, "a", { cron: "@yearly" });
    await eventually(async () => Boolean((await job()).time_zone));

    const refused = await east.start("schedule", service, "a", { cron: "@yearly" }).expect("failed");
    assert.equal(refused.code, "mismatch");
    assert.deepEqual((await job()).problems, ["conflict"]);
    await east.start("schedule", service, "b", { cron }).expect("held");
  },

  async "a run that is cancelled before its start leaves no failure"({ client, servers, service }) {
    const { holdBack, deliver, arrived } = lateBegin();
    const job = client.start("schedule", await relay(servers.test, service, holdBack), "a", { cron, ttlMs: 600_000 });
    await arrived;
    job.send({ do: "cancel" });
    await job.expect("returned");
    await deliver();
    await eventually(async () => (await who(service, "a")).holders.length === 0);
    assert.deepEqual((await read<{ runs: object[] }>(service, "/v1/jobs/a")).runs, []);
  },

  async "a host that gets its grant after the TTL still runs the tick"({ client, servers, service }) {
    const { holdBack, deliver, arrived } = lateBegin();
    const options = { cron: oneNearTick(), ttlMs: 5000 };
    const job = client.start("schedule", await relay(servers.test, service, holdBack), "a", options);
    await arrived;
    await eventually(async () => (await who(service, "a")).holders.length === 0);
    await deliver();
    assert.equal((await job.expect("held")).attempt, 1);
    job.send({ do: "cancel" });
    job.end();
  },

  async "a wrong schedule fails at once, and a right one runs no tick of the past"({ client, service }) {
    for (const options of [{ cron: "61 * * * *" }, { cron: "0 0 9 ? * 2" }, { cron: "@yearly", attempts: 0 }]) {
      await client.start("schedule", service, "a", options).expectError("InvalidRequest");
    }
    const past = client.start("schedule", service, "a", { cron: "0 0 29 2 *" });
    const other = client.start("schedule", service, "b", { cron });
    await other.expect("held");
    past.send({ do: "cancel" });
    await past.expect("returned");
    other.send({ do: "cancel" });
    other.end();
  },
};

/** A schedule with one tick that is near, so that no later tick can take its place. */
export function oneNearTick(at = new Date(Date.now() + 15_000)): string {
  return `${at.getSeconds()} ${at.getMinutes()} * * * *`;
}

/** The newest first. */
export async function outcomes(service: Target): Promise<string[]> {
  return (await read<{ runs: { outcome: string }[] }>(service, "/v1/jobs/a")).runs.map(({ outcome }) => outcome);
}

/** Holds back the first reply to `begin` until `deliver` is called. */
function lateBegin() {
  const { promise: arrived, resolve: onReply } = Promise.withResolvers<() => void>();
  const holdBack = atFirst("begin", (_, reply, socket) => onReply(() => socket.write(reply)));
  return { holdBack, arrived, deliver: () => arrived.then((send) => send()) };
}

function nextOf(host: Call): Promise<[Call, Event]> {
  return host.next().then((event) => [host, event]);
}

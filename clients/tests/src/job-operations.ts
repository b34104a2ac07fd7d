// Scheduled jobs through deployments, restarts and pauses.

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import type { Cases, World } from "./case.js";
import type { Call } from "./driver.js";
import type { Options } from "./protocol.js";
import { relay } from "./relay.js";
import { oneNearTick, outcomes } from "./schedules.js";
import { eventually, read, run, who } from "./servers.js";

const cron = "* * * * * *";

export const JOB_OPERATIONS: Cases = {
  async "a job's stopped runs use up no attempts, and a host that starts later finishes the tick"({ client, service }) {
    const options = { cron: oneNearTick(), attempts: 2, retryPauseMs: 100 };
    const first = client.start("schedule", service, "a", options);
    const { tick } = await first.expect("held");
    const second = client.start("schedule", service, "a", options);
    await eventually(async () => (await who(service, "a")).waiters.length === 1);
    await stop(first, "return"); // as work does that stops after some of its items
    assert.equal((await second.expect("held")).attempt, 2);
    assert.match(JSON.stringify(await read(service, "/v1/jobs/a")), /returned after/);
    await stop(second, "throw");
    // A wait timeout turns no attempt off.
    const third = client.start("schedule", service, "a", { ...options, waitMs: 0 });
    const last = await third.expect("held");
    assert.deepEqual([last.tick, last.attempt], [tick, 2]);
    third.end();
    await eventually(async () => (await outcomes(service)).join() === "succeeded,failed,failed");
    third.send({ do: "cancel" });
  },

  async "a job's stop lets a run finish if it has one attempt, or if the next tick is near"({ client, service }) {
    for (const options of [{ cron: oneNearTick() }, { cron, attempts: 2 }]) {
      // Node's driver stops a job with a signal of its own, which the work could have watched.
      const job = client.start("schedule", service, "a", { ...options, succeedAfterStop: client.language === "node" });
      await job.expect("held");
      job.send({ do: "cancel" });
      await sleep(1000); // a wrong stop would have reached the work by now
      job.send({ do: "check" });
      assert((await job.expect("checked")).holds);
      await job.end().expect("returned");
    }
    assert.deepEqual(await outcomes(service), ["succeeded", "succeeded"]);
  },

  async "a job with succeedAfterStop succeeds if its work returns, and fails if that throws"({ client, service }) {
    const options = { cron: oneNearTick(), attempts: 2, succeedAfterStop: true };
    for (const step of ["throw", "return"] as const) {
      const job = client.start("schedule", service, "a", options);
      await job.expect("held");
      await stop(job, step);
    }
    assert.deepEqual(await outcomes(service), ["succeeded", "failed"]);
  },

  async "a job's host lets the others go first after its own failure"({ client, service }) {
    const job = client.start("schedule", service, "a", { cron: "*/4 * * * * *" });
    await job.expect("held");
    job.send({ do: "throw" });
    const { tick = Infinity, at } = await job.expect("held");
    assert(at - tick >= 950, `the run began ${at - tick} ms after its tick`);
    await finish(job);
  },

  async "a job that restarts across a tick runs it"(world) {
    const { job, tick } = await restartAcrossTick(world, "a", {});
    assert.equal((await job.expect("held")).tick, tick);
    await finish(job);
  },

  async "a job that restarts after the allowed delay logs the miss of its first tick, which is a problem"(world) {
    const { job } = await restartAcrossTick(world, "too-late", { allowedDelayMs: 1000 });
    await eventually(() => /^(?=.*too-late).*miss/m.test(world.client.warnings));
    await assert.rejects(command(world, "jobs --check"), { code: 79 });
    job.send({ do: "cancel" });
    await job.expect("returned");
  },

  async "a job ends its run during a pause, and goes on with the first tick after it"(world) {
    const { client, servers, service } = world;
    let skipped = 0;
    const counting = await relay(servers.test, service, (_, reply, socket) => {
      if (reply.includes('"reason":"paused"')) skipped++;
      socket.write(reply);
    });
    const job = client.start("schedule", counting, "a", { cron });
    await job.expect("held");
    await command(world, "pause-job a --for 1h");
    job.end();
    await eventually(() => skipped >= 2);
    assert.deepEqual(await outcomes(service), ["succeeded"]);
    await command(world, "jobs --check");
    const resumedAt = Date.now();
    await command(world, "resume-job a");
    const { tick = 0 } = await job.expect("held");
    assert(tick >= resumedAt, `the tick was ${resumedAt - tick} ms before the end of the pause`);
    await finish(job);
  },
};

/** Stops a host during a run that nobody would repeat, and lets the work return. */
async function finish(host: Call): Promise<void> {
  host.send({ do: "cancel" });
  await host.end().expect("returned");
}

/** Stops a host during a run that another attempt would repeat. The work gets the signal, and then ends by `step`. */
async function stop(host: Call, step: "return" | "throw"): Promise<void> {
  host.send({ do: "cancel" });
  await host.expect("lost");
  host.send(step === "return" ? { do: step, result: "" } : { do: step });
  await host.expect("returned");
}

/** A host ends as soon as its new job is listed. The next one starts after the job's first tick. */
async function restartAcrossTick({ client, service }: World, name: string, options: Options) {
  const at = new Date(Date.now() + 15_000);
  const start = () => client.start("schedule", service, name, { ...options, cron: oneNearTick(at) });
  const old = start();
  await eventually(async () => JSON.stringify(await read(service, "/v1/jobs")).includes(`"name":"${name}"`));
  old.send({ do: "cancel" });
  await old.expect("returned");
  await eventually(() => Date.now() > at.getTime() + 3000);
  return { job: start(), tick: at.setMilliseconds(0) };
}

function command({ store }: World, line: string) {
  return run(`${process.env.FENCEPOST}`, ["--store", store, ...line.split(" ")]);
}

// Makes the calls of ../src/protocol.ts with the installed package.

import assert from "node:assert/strict";
import { EventEmitter, on, once } from "node:events";
import { readFileSync } from "node:fs";
import { Agent } from "node:https";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { BusyError, Fencepost, FencepostError, type Leadership, type Lease, metrics, type Run } from "fencepost";
import type { Command, Event, Start, Step } from "../src/protocol.js";

type Report = (event: Event["event"], fields?: object) => void;
type Held = Pick<Lease, "signal" | "check"> & Partial<Omit<Leadership & Run, "fence">> & { fence: bigint | string };

const steps = new EventEmitter().setMaxListeners(0);

for await (const line of createInterface(process.stdin)) {
  const command: Command = JSON.parse(line);
  const { id } = command;
  const report: Report = (event, fields) => console.log(JSON.stringify({ id, event, at: Date.now(), ...fields }));
  if ("url" in command) {
    call(id, command, report).then(
      (result) => report("returned", { result }),
      (error) => {
        const kind = error instanceof FencepostError ? error.name.replace(/Error$/, "") : error.message;
        const { code, message, httpStatus, lock, holder } = error;
        const busy = holder && [lock, holder.client, holder.since?.getTime()];
        report("failed", { error: kind, code, message, httpStatus, busy });
      },
    );
  } else {
    steps.emit(`${id}`, command);
  }
}

async function call(id: number, start: Start, report: Report): Promise<string> {
  const { name, url, others = [], token, label: client, ca, metricGroups } = start;
  const cancel = new AbortController();
  steps.on(`${id}`, (step: Step) => step.do === "cancel" && cancel.abort(new Error("Cancelled")));
  const agent = ca ? new Agent({ ca: readFileSync(ca) }) : undefined;
  const locks = start.isStore
    ? await Fencepost.open(url, { metricGroups })
    : new Fencepost([url, ...others], { token, client, agent });
  const options = { ...start.options, signal: cancel.signal };
  const work = (lease: Lease) => followSteps(id, lease, report);
  switch (start.do) {
    case "withLock":
    case "future":
    case "task":
      return locks.withLock(name, options, work);
    case "scoped": {
      await using lease = await locks.lock(name, options);
      return await work(lease);
    }
    case "several":
      return locks.withSeveral(name.split(" "), options, (several) => {
        const fence = several.names.map((each) => several.fence(each)).join();
        return followSteps(id, { fence, signal: several.signal, check: () => several.check() }, report);
      });
    case "campaign":
      return locks.withLeadership(name, options, work);
    case "once":
      return locks.once(name, options, work);
    case "onceInOnce":
      return locks.once("outer", options, () => locks.once(name, options, work));
    case "unstoppable":
      return locks.once(name, options, async () => {
        report("held");
        return (await once(steps, `${id}`))[0].result as string;
      });
    case "unconvertible": {
      let value: unknown;
      const result = await locks.once(name, options, async (lease) => (value = unconvertible(await work(lease))));
      return result === value ? "the same value" : "another value";
    }
    case "nested":
      for (const _ of [1, 2]) await locks.withLock("earlier", options, () => {});
      return locks.withLock(name, options, () => locks.withLock(name, options, work));
    case "stacked": {
      const hold = ([first = "", ...rest]: string[]): Promise<string> =>
        first === "linger"
          ? hold(rest).finally(() => sleep(3000))
          : locks.withLock(first, options, rest.length > 0 ? () => hold(rest) : work);
      return hold(name.split(" "));
    }
    case "fence":
      return locks.withLock(name, options, (lease) => `${lease.fence}`);
    case "leader": {
      const leader = await locks.leader(name);
      return leader ? `${leader.term} ${leader.value}` : "nobody";
    }
    case "holders":
      return (await locks.holders(name)).map((holder) => `${holder.client} ${holder.since?.getTime()}`).join();
    case "metrics":
      return metrics();
    case "lead":
      return locks.lead(name, options, work).then(() => "stopped");
    case "schedule":
      return locks.schedule(name, { cron: "", ...options }, work).then(() => "stopped");
    case "crowd":
      return `${await crowd(locks, start)}`;
    case "cancelMany":
      return `${await cancelMany(locks, start)}`;
  }
}

async function followSteps(id: number, lease: Held, report: Report): Promise<string> {
  lease.signal.addEventListener("abort", () => report("lost"));
  const { term, slots, tick, attempt } = lease;
  report("held", {
    fence: resultOrCode(() => lease.fence),
    term: term?.toString(),
    slots,
    tick: tick?.getTime(),
    attempt,
  });
  for await (const [step] of on(steps, `${id}`) as AsyncIterable<[Step]>) {
    if (step.do === "return") return step.result;
    if (step.do === "throw" || step.do === "crash") break;
    if (step.do === "throwOther") throw Object.create(null);
    if (step.do === "cancel") continue;
    if (step.do === "block") Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, step.ms);
    report("checked", { holds: resultOrCode(() => lease.check()) !== "lost" });
  }
  throw new Error("Work");
}

function unconvertible(kind: string): unknown {
  const cycle: unknown[] = [];
  cycle.push(cycle);
  return { cycle, number: [NaN], class: { toJSON: () => JSON.parse("") } }[kind];
}

async function crowd(locks: Fencepost, { name, options }: Start): Promise<number> {
  await using other = await locks.lock("other", options);
  let longest = 0;
  let waiting = 200;
  const askTwice = async () => {
    for (const _ of [1, 2]) {
      const began = Date.now();
      await locks.lock(name, options).then(
        () => assert.fail("a caller got the lock"),
        (error) => assert(error instanceof BusyError, error),
      );
      longest = Math.max(longest, Date.now() - began);
    }
  };
  const useFreeLock = async () => {
    while (waiting > 0) await locks.withLock("free", options, () => sleep(100));
  };
  await Promise.all([...Array.from({ length: waiting }, () => askTwice().finally(() => waiting--)), useFreeLock()]);
  other.check();
  return longest;
}

/** Two callers compete for each lock. */
async function cancelMany(locks: Fencepost, { name, options }: Start): Promise<number> {
  let cancelled = 0;
  const attempt = async (lock: string) => {
    const signal = AbortSignal.timeout(Math.floor(Math.random() * 6));
    try {
      await locks.withLock(lock, { ...options, signal }, () => {});
    } catch (error) {
      if (error !== signal.reason) throw error;
      cancelled++;
    }
  };
  for (let round = 0; round < 500; round++) {
    await Promise.all([1, 2].map(() => attempt(`${name}/${round}`)));
    await locks.leader(name); // lets the service keep up
  }
  return cancelled;
}

function resultOrCode(read: () => unknown): string {
  try {
    return `${read()}`;
  } catch (error) {
    return (error as FencepostError).code;
  }
}

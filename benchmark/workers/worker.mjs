// The worker for Node. The arguments are the library, the URL of Redis and the program. ../clients.py has the protocol.

import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";

const TTL_MS = 30_000;
const [library, url, program] = process.argv.slice(2);
let losses = 0;

/** Returns a function that takes a lock, and returns an object with `release`. */
async function open() {
  if (library === "fencepost") {
    const { Fencepost } = await import("fencepost");
    const locks = await Fencepost.open(url, { program });
    return (name) => locks.lock(name);
  }

  const { Redis } = await import("ioredis");
  const { Mutex } = await import("redis-semaphore");
  const redis = new Redis(url);
  // It renews as often as Fencepost does.
  const options = { lockTimeout: TTL_MS, refreshInterval: TTL_MS / 3, onLockLost: () => losses++ };
  return async (name) => {
    const mutex = new Mutex(redis, name, options);
    await mutex.acquire();
    return mutex;
  };
}

const lock = await open();
const inParallel = (count, task) => Promise.all(Array.from({ length: count }, (_, number) => task(number)));

const requests = {
  async free(tasks, turns) {
    const began = performance.now();
    await inParallel(tasks, async (task) => {
      for (let turn = 0; turn < turns; turn++) await (await lock(`task-${task}`)).release();
    });
    return (performance.now() - began) / 1000;
  },

  async hold(tasks, each) {
    await inParallel(tasks, async (task) => {
      for (let number = 0; number < each; number++) {
        const held = await lock(`held-${task}-${number}`);
        held.signal?.addEventListener("abort", () => losses++);
      }
    });
    return losses;
  },

  async contend(workMs, pauseMs, durationMs) {
    const end = performance.now() + durationMs;
    const waits = [];
    let turns = 0;
    for (;;) {
      await sleep(2 * pauseMs * Math.random());
      const asked = performance.now();
      if (asked >= end) return [turns, ...waits].join(" ");
      const held = await lock("contended");
      waits.push(performance.now() - asked);
      await sleep(workMs);
      if (performance.now() < end) turns++;
      await held.release();
    }
  },
};

for await (const line of createInterface(process.stdin)) {
  const [request, ...numbers] = line.split(" ");
  console.log(await requests[request](...numbers.map(Number)));
}

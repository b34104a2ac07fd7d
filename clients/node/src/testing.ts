import { setTimeout } from "node:timers/promises";
import { failure } from "./errors.js";
import { toSpan } from "./options.js";
import type { Service } from "./service/service.js";
import type { StoreClock } from "./service/store-clock.js";
import type { Transport } from "./service/transport.js";

/** A test may keep a run from ending on purpose, so `advance` waits for it only this long. */
const MAX_RUN_MS = 5000;
const POLL_MS = 2;
/** A test that fakes the timers later does not replace this one. */
const realSleep = setTimeout;

/** Lets a test move the time of a `memory:` store and end its leases. It affects all clients of that store. */
export interface Testing {
  /**
   * Moves the store's clock forward as if this process had been paused, so that leases, waits and results of `once`
   * expire. When it returns, holders know of their losses, and each job has run the latest of the ticks that have passed.
   * It waits up to 5 s for such a run.
   */
  advance(milliseconds: number): Promise<void>;
  /**
   * Takes a lock, or the lead of an election, away from its holders. They know of the loss when this call returns.
   *
   * @throws InvalidRequestError if nobody holds it.
   */
  endLease(name: string): Promise<void>;
}

export function testingOf(transport: Transport): Testing {
  const service = transport.services[0] as Service;
  const { clock } = service;
  if (!clock) {
    throw failure(
      "unsupported",
      'testing needs a store in memory, since other programs may rely on this one; call Fencepost.open("memory:tests")',
    );
  }
  const renewAll = () => Promise.all([...clock.clients].map((renew) => renew()));

  return {
    async advance(milliseconds) {
      const by = toSpan(milliseconds);
      await untilJobsSleep(clock);
      clock.skippedMs += milliseconds;
      try {
        await transport.send(service, { path: "private/advance", fields: { by } });
      } catch (error) {
        clock.skippedMs -= milliseconds;
        throw error;
      }

      await renewAll();
      for (const timer of clock.timers) timer.skip(milliseconds);
      await untilJobsSleep(clock);
    },

    async endLease(name) {
      await transport.send(service, { path: "private/end-lease", fields: { name } });
      await renewAll();
    },
  };
}

/** It counts its pauses instead of reading a clock, which the test may have stopped. */
async function untilJobsSleep({ timers }: StoreClock): Promise<void> {
  for (let waitedMs = 0; waitedMs < MAX_RUN_MS; waitedMs += POLL_MS) {
    const busy = [...timers].filter((timer) => !timer.isAsleep && timer.awaitedMs < MAX_RUN_MS);
    if (busy.length === 0) return;
    for (const timer of busy) timer.awaitedMs += POLL_MS;
    await realSleep(POLL_MS);
  }
}

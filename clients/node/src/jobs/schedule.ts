import { BusyError, hasCode, messageOf, warn } from "../errors.js";
import { isLateGrant } from "../lease/acquire.js";
import type { Run } from "../lease/lease.js";
import type { Leasing } from "../lease/leasing.js";
import { type ScheduleOptions, toFields } from "../options.js";
import { forwardAbort } from "../runtime/activities.js";
import { Endpoint } from "../service/endpoint.js";
import { isInMemory } from "../service/service.js";
import { JobTimer } from "../service/store-clock.js";
import type { Reply, Transport } from "../service/transport.js";
import type { Work } from "../work/work.js";
import { type Acquire, repeat } from "./repeat.js";
import { localTimeZone, Ticks } from "./ticks.js";

// Beyond its wait timeout, `begin` of a job can wait for a tick that is this near, and for the retry pause.
const TICK_DELAY_MS = 10_000;
const DEFAULT_RETRY_PAUSE_MS = 10_000;
/** How long a shutdown waits for a run before it says why. */
const WARN_AFTER_MS = 10_000;

/**
 * The rounds of a scheduled job: sleep until a tick may need this host, ask for a run, and run. With each run, the
 * service says for how long another attempt would repeat it. After that, a stop or `close` lets the run finish.
 */
export async function runOnSchedule(
  leasing: Leasing,
  transport: Transport,
  name: string,
  options: ScheduleOptions,
  work: Work<Run, unknown>,
): Promise<void> {
  const { onError, signal, waitMs, succeedAfterStop, keepError, ...others } = options;
  const terms = options.timeZone ? others : { ...others, localTimeZone: localTimeZone() };
  const endpoint = new Endpoint(transport, "jobs", name);
  const fields = toFields(terms);
  const timer = new JobTimer(endpoint.service.clock);
  const ticks = new Ticks(endpoint, fields, timer, waitMs);
  let maxErrorChars = 0;

  const accept = (reply: Reply) => {
    const { due, tick_unix_ms, attempt } = reply.body;
    ticks.warnOnce("begin", reply.body.warning);
    ticks.markHandled(Number(tick_unix_ms));
    if (!due) return undefined;
    maxErrorChars = Number(reply.body.max_error_chars ?? 0);
    const sinceGrantMs = timer.stopwatch();
    const lease = leasing.leaseOf(endpoint, reply, "finish");
    lease.finishAtStopIf(() => sinceGrantMs() >= Number(reply.body.repeatable_for_ms ?? 0));
    return Object.assign(lease, { tick: new Date(Number(tick_unix_ms)), attempt: Number(attempt) });
  };

  const closeWait = new CloseWait();
  const extraTimeMs = TICK_DELAY_MS + (options.retryPauseMs ?? DEFAULT_RETRY_PAUSE_MS);
  const awaitRun: Acquire = async (stop) => {
    const tick = await ticks.untilDue(stop);
    if (tick === undefined) return undefined;
    const request = { ...terms, tick, waitMs, signal: stop };
    const begin = () => leasing.acquire(endpoint, "begin", request, accept, { extraTimeMs });
    const run = await begin().catch((error) => {
      if (error instanceof BusyError) ticks.markHandled(tick);
      // If this process was paused beyond the TTL, it has given its attempt back, and the tick still needs a run.
      return isLateGrant(error) ? begin() : Promise.reject(error);
    });
    if (!run) return undefined;
    return async () => {
      const holder = leasing.nesting.holding([name], work);
      const notingError = async (lease: typeof run) => {
        try {
          await holder(lease);
        } catch (error) {
          // A service that names no limit is older, and would refuse these fields.
          if (maxErrorChars > 0) run.describeFailure(errorFields(error, keepError === true, maxErrorChars));
          throw error;
        }
      };
      closeWait.begin();
      // Work that has been told to stop, or has lost its lease, must not hold up `close` without a limit.
      const unlink = forwardAbort([run.signal], { abort: () => closeWait.end() });
      const cancelWarning = warnOfLongShutdown(name, stop);
      try {
        await ticks.record(run.runUntil(stop, notingError, { signal, succeedAfterStop }));
      } finally {
        cancelWarning();
        unlink();
        closeWait.end();
      }
      return "again";
    };
  };

  endpoint.service.meter?.jobs.add(name);
  const id = leasing.activities.add({
    onDrain() {
      // A test may leave a run behind on its `memory:` store, and a run that calls `close` would wait for itself.
      if (isInMemory(endpoint.service) || leasing.nesting.isCalledUnder(name)) closeWait.end();
      return closeWait.pending;
    },
  });
  try {
    await repeat(name, { onError, signal }, leasing.activities, awaitRun, timer.sleep.bind(timer));
  } catch (error) {
    // The service would refuse a scrape that has an invalid name.
    if (hasCode(error, "invalid")) endpoint.service.meter?.jobs.delete(name);
    throw error;
  } finally {
    timer.end();
    leasing.activities.remove(id);
  }
}

/** Describes what the work has thrown, for the job's history. The service refuses half a surrogate pair. */
function errorFields(error: unknown, keepsText: boolean, maxChars: number): object {
  const cut = (text: string) => text.slice(0, maxChars).toWellFormed();
  // A subclass inherits the name "Error" unless it sets its own.
  const name = error instanceof Error ? (error.name === "Error" ? error.constructor.name : error.name) : typeof error;
  return { error_type: cut(String(name)), error_text: keepsText ? cut(messageOf(error)) : undefined };
}

/** The wait of `close` for the present run of a job. */
class CloseWait {
  #wait: PromiseWithResolvers<void> | undefined;

  /** Only set while `close` would have to wait. */
  get pending(): Promise<void> | undefined {
    return this.#wait?.promise;
  }

  begin(): void {
    this.#wait = Promise.withResolvers();
  }

  end(): void {
    this.#wait?.resolve();
    this.#wait = undefined;
  }
}

/** Warns some time after `stop` has aborted, unless the returned function has been called by then. */
function warnOfLongShutdown(name: string, stop: AbortSignal): () => void {
  const message =
    `the shutdown is waiting for a run of ${name}; set maxHoldMs to limit a run, and never let a run await close, ` +
    "which would wait for that run";
  let timer: NodeJS.Timeout | undefined;
  const abort = () => {
    timer = setTimeout(() => warn(message), WARN_AFTER_MS).unref();
  };
  const unlink = forwardAbort([stop], { abort });
  return () => {
    unlink();
    clearTimeout(timer);
  };
}

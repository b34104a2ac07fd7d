import { warn } from "../errors.js";
import type { Endpoint } from "../service/endpoint.js";
import type { JobTimer } from "../service/store-clock.js";

/** What the service tells a job to do: sleep, and then begin this tick, or else ask again. */
interface Step {
  after_ms: number;
  begin_tick_unix_ms?: number;
}

/** Waits until a scheduled job should ask for a run. It tells the service what it remembers, and the service decides. */
export class Ticks {
  readonly #job: Endpoint;
  readonly #fields: object;
  readonly #timer: JobTimer;
  readonly #waitMs: number;
  readonly #sinceStartMs: () => number;
  readonly #warnings = new Map<string, string>();
  /** The latest tick for which `begin` has answered. */
  #handledTick = 0;
  #lastRun: { sinceEndMs: () => number; failed: boolean } | undefined;
  /** Until the service has accepted the job, it refuses what it would later only warn of. */
  #isAccepted = false;

  constructor(job: Endpoint, fields: object, timer: JobTimer, waitMs = Infinity) {
    this.#job = job;
    this.#fields = fields;
    this.#timer = timer;
    this.#waitMs = Math.min(Math.ceil(waitMs), Number.MAX_SAFE_INTEGER);
    this.#sinceStartMs = timer.stopwatch();
  }

  /** Returns a tick as soon as it may need this host, or nothing if `signal` aborts. */
  async untilDue(signal: AbortSignal): Promise<number | undefined> {
    while (!signal.aborted) {
      const { body } = await this.#job.failOver(() => this.#job.post("next", this.#request(), { needsProtocol: true }));
      this.#isAccepted = true;
      this.warnOnce("next", body.warning);
      this.warnOnce("missed", body.missed);

      const step = body.step as Step;
      await this.#timer.sleep(step.after_ms, signal);
      if (step.begin_tick_unix_ms !== undefined) return step.begin_tick_unix_ms;
    }
    return undefined;
  }

  /** Notes that `begin` has answered for a tick. */
  markHandled(tick: number): void {
    this.#handledTick = Math.max(this.#handledTick, tick);
  }

  /** Awaits a run, and notes how it has ended. */
  async record(run: Promise<void>): Promise<void> {
    let failed = true;
    try {
      await run;
      failed = false;
    } finally {
      this.#lastRun = { sinceEndMs: this.#timer.stopwatch(), failed };
    }
  }

  /** The service repeats its warnings at each tick. */
  warnOnce(source: string, warning: unknown): void {
    if (typeof warning !== "string" || [...this.#warnings.values()].includes(warning)) return;
    this.#warnings.set(source, warning);
    warn(warning);
  }

  #request(): object {
    const run = this.#lastRun;
    const timer = {
      started_ms_ago: Math.ceil(this.#sinceStartMs()),
      handled_tick_unix_ms: this.#handledTick,
      last_run: run && { ended_ms_ago: Math.floor(run.sinceEndMs()), failed: run.failed },
      wait_ms: this.#waitMs,
    };
    return { ...this.#fields, strict: !this.#isAccepted, timer };
  }
}

/** Returns this process's time zone in a form that the service reads. */
export function localTimeZone(): string {
  const zone: string | undefined = Intl.DateTimeFormat().resolvedOptions().timeZone;
  if (zone && !/^(GMT|UTC)?[+-]|^Etc\/Unknown$/.test(zone)) return zone;
  // A value of TZ such as `GMT+8` names no region, and Node's text for it can have the wrong sign.
  const minutes = -new Date().getTimezoneOffset();
  if (minutes === 0) return "UTC";
  return `${minutes < 0 ? "-" : "+"}${new Date(Math.abs(minutes) * 60_000).toISOString().slice(11, 16)}`;
}

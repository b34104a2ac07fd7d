import { arrivalOf, decide, type Host, type LastRun, type Next } from "./decision.js";
import { warn } from "./errors.js";
import { pause, Stopwatch } from "./stopwatch.js";
import type { Endpoint } from "./transport.js";

/** Timers stand still while the machine sleeps, so a wait for a tick reads the clocks this often. */
const READ_CLOCKS_MS = 10_000;

/** Waits until a scheduled job should ask for a run. The service reads the schedule, and its clock decides. */
export class Ticks {
  readonly #job: Endpoint;
  readonly #fields: object;
  readonly #waitMs: number;
  readonly #started = new Stopwatch();
  readonly #warnings = new Map<string, string>();
  /** The latest tick for which `begin` has answered. */
  #handledTick = -Infinity;
  /** The tick for which the job calls `begin` now. */
  #awaitedTick = -Infinity;
  #sinceRun: Stopwatch | undefined;
  #lastRun: LastRun = "none";
  /** Until the service has accepted the job, it refuses what it would later only warn of. */
  #isAccepted = false;

  constructor(job: Endpoint, fields: object, waitMs = Infinity) {
    this.#job = job;
    this.#fields = fields;
    this.#waitMs = waitMs;
  }

  /** Returns when a tick may need this host: the next one, or the latest one if it has begun or was missed. */
  async untilDue(signal: AbortSignal): Promise<void> {
    while (!signal.aborted) {
      const fields = { ...this.#fields, strict: !this.#isAccepted };
      const reply = await this.#job.failOver(() => this.#job.post("next", fields));
      this.#isAccepted = true;
      this.warnOnce("next", reply.body.warning);
      const next = reply.body as unknown as Next;
      const host = this.#host();
      if (arrivalOf(next, host) === "after") this.warnOnce("missed", next.missed);

      const decision = decide(next, host);
      if (this.#lastRun === "just_failed") this.#lastRun = "failed";
      if (decision.kind === "retry") return;
      await sleep(decision.afterMs, signal);
      if (decision.kind === "wait") continue;
      this.#awaitedTick = decision.tick;
      return;
    }
  }

  /** Notes that `begin` has answered for a tick. If the lock stayed busy, its answer names none. */
  markHandled(tick = this.#awaitedTick): void {
    this.#handledTick = Math.max(this.#handledTick, tick);
  }

  /** The run counts as failed until `markRunSucceeded`. */
  markRunEnded(): void {
    this.#sinceRun = new Stopwatch();
    this.#lastRun = "just_failed";
  }

  markRunSucceeded(): void {
    this.#lastRun = "succeeded";
  }

  /** The service repeats its warnings at each tick. */
  warnOnce(source: string, warning: unknown): void {
    if (typeof warning !== "string" || [...this.#warnings.values()].includes(warning)) return;
    this.#warnings.set(source, warning);
    warn(warning);
  }

  #host(): Host {
    return {
      handledTick: this.#handledTick,
      sinceStartMs: this.#started.elapsedMs,
      lastRun: this.#lastRun,
      sinceRunMs: this.#sinceRun?.elapsedMs,
      waitMs: this.#waitMs,
    };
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

async function sleep(milliseconds: number, signal: AbortSignal): Promise<void> {
  const began = new Stopwatch();
  const leftMs = () => milliseconds - began.elapsedMs;
  while (leftMs() > 0 && !signal.aborted) await pause(Math.min(Math.ceil(leftMs()), READ_CLOCKS_MS), signal);
}

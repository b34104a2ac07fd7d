import { setTimeout as setNodeTimeout } from "node:timers";
import { Stopwatch } from "./stopwatch.js";

/** How often the alarms are compared with the clocks. */
const CHECK_MS = 1000;
/** Node would fire a longer timer at once. */
const MAX_TIMER_MS = 2 ** 31 - 1;

/**
 * A timer that also counts the time in which the machine sleeps, while Node's timers stand still. One check serves all
 * alarms, since a timer for each second of each lease would keep a process with many leases busy.
 */
export class Alarm {
  static readonly #all = new Set<Alarm>();
  static #nextCheck: NodeJS.Timeout | undefined;

  readonly #sinceSet = new Stopwatch();
  readonly #delayMs: number;
  readonly #callback: () => void;
  readonly #timer: NodeJS.Timeout;

  /** The alarm keeps the process alive. It can ring a little early, and rings after 24 days at the latest. */
  constructor(delayMs: number, callback: () => void) {
    this.#delayMs = Math.min(Math.max(1, Math.ceil(delayMs)), MAX_TIMER_MS);
    this.#callback = callback;
    this.#timer = setTimeout(() => this.#ring(), this.#delayMs);
    Alarm.#all.add(this);
    Alarm.#scheduleCheck();
  }

  cancel(): void {
    clearTimeout(this.#timer);
    Alarm.#all.delete(this);
  }

  #ring(): void {
    this.cancel();
    this.#callback();
  }

  static #scheduleCheck(): void {
    // Under jsdom, the global `setTimeout` returns a number, which has no `unref`.
    Alarm.#nextCheck ??= setNodeTimeout(Alarm.#check, CHECK_MS).unref();
  }

  static #check(): void {
    Alarm.#nextCheck = undefined;
    for (const alarm of Alarm.#all) {
      if (alarm.#sinceSet.elapsedMs >= alarm.#delayMs) alarm.#ring();
    }
    if (Alarm.#all.size > 0) Alarm.#scheduleCheck();
  }
}

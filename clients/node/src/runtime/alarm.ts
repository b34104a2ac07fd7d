// One timer for all leases and requests, since a timer of their own would cost more than the rest of a lock. The alarms
// are in a binary heap, with the earliest at the top.

import { performance } from "node:perf_hooks";
import * as timers from "node:timers";
import { inSharedContext } from "./shared-context.js";

/** A test that fakes the timers later does not replace these. */
const realSetTimeout = timers.setTimeout;
const realClearTimeout = timers.clearTimeout;
const realNow = performance.now.bind(performance);

/** How often the timer checks whether the machine has slept. */
const CHECK_MS = 1000;
/** If the wall clock has gained this much on the monotonic one, the machine may have slept. */
const SLEPT_MS = 100;
/** Node would fire a longer timer at once. */
const MAX_TIMER_MS = 2 ** 31 - 1;

/**
 * The alarm of a `lease` keeps the process alive. It also rings early when the machine has slept, because Node's timers
 * stand still in that time. That of a `request` does neither.
 */
export type Purpose = "lease" | "request";

export class Alarm {
  static readonly #heap: Alarm[] = [];
  static #leases = 0;
  static #letProcessExit: (() => void) | undefined;
  static #timer: NodeJS.Timeout | undefined;
  static #timerAt = Infinity;
  /** How far the wall clock was ahead of the monotonic one at the last check. */
  static #wallLead = Date.now() - realNow();

  readonly #purpose: Purpose;
  readonly #callback: () => void;
  readonly #dueAt: number;
  /** Its index in the heap, or -1 after it has rung or was cancelled. */
  #place: number;

  /** Alarms with the same `gridMs` ring up to that much early, so that they ring together. */
  constructor(purpose: Purpose, delayMs: number, callback: () => void, gridMs = 1) {
    const now = realNow();
    this.#purpose = purpose;
    this.#callback = callback;
    this.#dueAt = Math.max(Math.floor((now + delayMs + 1) / gridMs) * gridMs, now + 1);
    this.#place = Alarm.#heap.push(this) - 1;
    this.#settle();
    if (this.#dueAt < Alarm.#timerAt) Alarm.#setTimer(now);
    if (purpose === "lease" && Alarm.#leases++ === 0) Alarm.#keepProcessAlive();
  }

  cancel(): void {
    if (this.#place < 0) return;
    const last = Alarm.#heap.pop() as Alarm;
    if (last !== this) {
      last.#place = this.#place;
      last.#settle();
    }
    this.#place = -1;
    if (this.#purpose === "lease" && --Alarm.#leases === 0) Alarm.#letProcessExit?.();
  }

  #ring(): void {
    if (this.#place < 0) return;
    this.cancel();
    this.#callback();
  }

  /** Moves this alarm up or down from its place, until the heap is in order. */
  #settle(): void {
    const heap = Alarm.#heap;
    let place = this.#place;
    while (place > 0) {
      const parent = heap[(place - 1) >> 1] as Alarm;
      if (parent.#dueAt <= this.#dueAt) break;
      place = parent.#moveTo(place);
    }
    for (let left = 2 * place + 1; left < heap.length; left = 2 * place + 1) {
      const first = heap[left] as Alarm;
      const second = heap[left + 1];
      const child = second && second.#dueAt < first.#dueAt ? second : first;
      if (child.#dueAt >= this.#dueAt) break;
      place = child.#moveTo(place);
    }
    this.#moveTo(place);
  }

  /** Returns the place that it has left. */
  #moveTo(place: number): number {
    const before = this.#place;
    this.#place = place;
    Alarm.#heap[place] = this;
    return before;
  }

  /** Under fake timers it uses those, so that a lease which a test leaves behind does not hang the test run. */
  static #keepProcessAlive(): void {
    if (setTimeout === realSetTimeout) {
      Alarm.#letProcessExit = Alarm.#unrefTimer;
      Alarm.#timer?.ref();
      return;
    }
    const timer = inSharedContext(() => setTimeout(Alarm.#keepProcessAlive, MAX_TIMER_MS));
    const clear = clearTimeout;
    Alarm.#letProcessExit = () => clear(timer);
  }

  static #unrefTimer(): void {
    Alarm.#timer?.unref();
  }

  static #setTimer(now: number): void {
    realClearTimeout(Alarm.#timer);
    const first = Alarm.#heap[0];
    Alarm.#timerAt = first ? Math.min(first.#dueAt, now + CHECK_MS) : Infinity;
    const delayMs = Math.max(1, Math.ceil(Alarm.#timerAt - now));
    Alarm.#timer = first && inSharedContext(() => realSetTimeout(Alarm.#ringAllDue, delayMs));
    const keepsAlive = Alarm.#leases > 0 && Alarm.#letProcessExit === Alarm.#unrefTimer;
    if (!keepsAlive) Alarm.#unrefTimer();
  }

  static #ringAllDue(): void {
    const now = realNow();
    const wallLead = Date.now() - now;
    const hasSlept = wallLead > Alarm.#wallLead + SLEPT_MS;
    if (hasSlept || wallLead < Alarm.#wallLead) Alarm.#wallLead = wallLead;
    try {
      if (hasSlept) for (const alarm of Alarm.#heap.filter((each) => each.#purpose === "lease")) alarm.#ring();
      for (let first = Alarm.#heap[0]; first && first.#dueAt <= now; first = Alarm.#heap[0]) first.#ring();
    } finally {
      Alarm.#setTimer(realNow());
    }
  }
}

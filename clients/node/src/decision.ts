// Decides what a host does about the latest tick, from the service's reply and from what the host remembers. The service
// has already applied the rules that need the store, which are in crates/fencepost/src/scheduler/decision.rs.

/** The pause before a host asks again for a tick that it did not get to run. */
const ASK_AGAIN_MS = 1000;
/** After its own failed run, a host asks this long after each tick, but at most a quarter of the interval. */
const YIELD_MS = 1000;

/** The reply to `next`. */
export interface Next {
  tick_unix_ms: number;
  remaining_ms: number;
  joinable: boolean;
  recheck_ms?: number;
  latest_tick_unix_ms?: number;
  elapsed_ms?: number;
  /** These two count only for a tick from before this job's start. */
  catch_up?: boolean;
  missed?: string;
}

/** How a host's latest run has ended. It has `just_failed` until the host has decided once more. */
export type LastRun = "none" | "succeeded" | "just_failed" | "failed";

/** What a host knows without asking. */
export interface Host {
  /** The latest tick for which `begin` has replied. */
  handledTick: number;
  sinceStartMs: number;
  lastRun: LastRun;
  /** The time since the latest run ended, if there was one. */
  sinceRunMs: number | undefined;
  /** How long a tick may wait for the run of an earlier one. */
  waitMs: number;
}

/** Whether a host started `before` or `after` the latest tick, or has had its chance and looks at it `again`. */
export type Arrival = "before" | "after" | "again";

export type Decision =
  /** Call `begin` at once, since the host's own failed run may get another attempt. */
  | { kind: "retry" }
  /** Call `begin` for the latest tick, which this host has not asked for yet. */
  | { kind: "run"; tick: number; afterMs: number }
  /** Call `begin` for the latest tick again, to take over if the attempt before has no success. */
  | { kind: "stand_by"; tick: number; afterMs: number }
  /** Ask the service again, because the latest tick is still undecided. */
  | { kind: "wait"; afterMs: number }
  /** Leave the latest tick alone, and call `begin` for the next one. */
  | { kind: "skip"; tick: number; afterMs: number };

export function decide(next: Next, host: Host): Decision {
  const { latest_tick_unix_ms: latest = -Infinity, elapsed_ms: ageMs = Infinity } = next;
  const arrival = arrivalOf(next, host);
  // A host that has failed lets the others go first, or a broken host with an early timer would get every tick.
  const yields = host.lastRun === "just_failed" || host.lastRun === "failed";
  const yieldMs = yields ? Math.min(YIELD_MS, (next.tick_unix_ms - latest) / 4) : 0;
  const run: Decision = { kind: "run", tick: latest, afterMs: yieldMs - ageMs };

  switch (arrival) {
    case "before":
      if (next.joinable || isStillDue(ageMs, host)) return run;
      break;
    case "after":
      if (next.joinable || next.catch_up) return run;
      break;
    case "again":
      if (host.lastRun === "just_failed" && next.joinable) return { kind: "retry" };
      if (next.joinable) return { kind: "stand_by", tick: latest, afterMs: ASK_AGAIN_MS };
      break;
  }

  if (next.recheck_ms !== undefined) return { kind: "wait", afterMs: next.recheck_ms };
  return { kind: "skip", tick: next.tick_unix_ms, afterMs: next.remaining_ms + yieldMs };
}

export function arrivalOf(next: Next, host: Host): Arrival {
  const { latest_tick_unix_ms: latest = -Infinity, elapsed_ms: ageMs = Infinity } = next;
  if (latest <= host.handledTick) return "again";
  return ageMs > host.sinceStartMs ? "after" : "before";
}

/**
 * Whether a tick that this host has missed, for example in an outage, still gets a run. It does, unless it came during
 * the host's own run, and had to wait longer than `waitMs` for the end of that run.
 */
function isStillDue(ageMs: number, { sinceRunMs, waitMs }: Host): boolean {
  const waitedMs = sinceRunMs === undefined ? 0 : ageMs - sinceRunMs;
  return waitedMs <= waitMs;
}

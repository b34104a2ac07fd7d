// Counts grants, holders, losses and elections for the clients of one private service, which counts the rest. The names
// and meanings are those of crates/fencepost/src/observe.rs.
//
// # Design
//
// **The client counts what concerns a lease.** Only it sees a loss by a blocked event loop or a dead service, and an
// addition here is far cheaper than a call of the service's recorder. Rejected: counting everything here, since a client
// cannot see whether its request waits in a queue, or how the store answers.

import { warn } from "../errors.js";
import { masked } from "../masking.js";
import { type Grant, noticeMsOf } from "./grant.js";

/** The upper bounds of a histogram in seconds, as in the service. */
const BUCKETS = [0.001, 0.005, 0.02, 0.1, 0.5, 1, 5, 15, 60, 300, 900, 3600, 14400, Infinity];
/** Each election is a series, so a program with ids in their names must not add more. */
const MAX_ELECTIONS = 1000;
/** The label for each reason that counts as a loss. */
const REASONS = new Map([
  ["expired", "Expired"],
  ["taken_over", "TakenOver"],
  ["session_expired", "SessionExpired"],
  ["deleted", "Deleted"],
]);

/** The name of a series with its labels, and its value. */
export type Sample = [series: string, value: number];

/** The totals of the locks whose names begin with a prefix. */
class Group {
  acquired = 0;
  ended = 0;
  heldSeconds = 0;
  /** How many holds fell into each bucket and no lower one. */
  readonly buckets = BUCKETS.map(() => 0);
  readonly lost = new Map<string, number>();

  constructor(
    readonly prefix: string,
    readonly labels: string,
  ) {}
}

interface Election {
  leading: number;
  wonMs?: number;
}

export class Meter {
  /** The value of the label `store`, which the service tells us. */
  store = "unknown";
  /** How often the service has not answered a scrape, usually because it has died and cannot open its store again. */
  failedScrapes = 0;
  /** The scheduled jobs, whose gauges the service reads from the store at each scrape. */
  readonly jobs = new Set<string>();
  /** The longest prefix comes first, and the last one is empty. */
  readonly #groups: Group[];
  readonly #elections = new Map<string, Election>();
  #hasWarned = false;

  constructor(prefixes: readonly string[]) {
    const sorted = prefixes.toSorted((one, other) => other.length - one.length);
    const other = new Group("", prefixes.length > 0 ? ',group="other"' : "");
    this.#groups = [...sorted.map((prefix) => new Group(prefix, `,group=${quoted(prefix)}`)), other];
  }

  /** Reports this process as a candidate. */
  enter(election: string): void {
    if (this.#elections.has(election)) return;
    if (this.#elections.size < MAX_ELECTIONS) {
      this.#elections.set(election, { leading: 0 });
    } else if (!this.#hasWarned) {
      this.#hasWarned = true;
      warn(
        `this process has taken part in ${MAX_ELECTIONS} elections, so further ones have no metrics and raise no ` +
          "alerts; use locks for names that contain ids",
      );
    }
  }

  /** Counts a lease until the result is ended. */
  begin(lock: string, grant: Grant, kind: "leadership" | "lock"): Hold {
    let index = 0;
    while (!lock.startsWith((this.#groups[index] as Group).prefix)) index++;
    const election = kind === "leadership" ? this.#elections.get(lock) : undefined;
    return new Hold(this.#groups[index] as Group, election, grant);
  }

  *samples(): Generator<Sample> {
    const store = `store="${this.store}"`;
    for (const group of this.#groups.filter(({ acquired }) => acquired > 0)) {
      const labels = store + group.labels;
      yield [`fencepost_acquired_total{${labels}}`, group.acquired];
      yield [`fencepost_holders{${labels}}`, group.acquired - group.ended];
      let count = 0;
      for (const [index, bound] of BUCKETS.entries()) {
        count += group.buckets[index] as number;
        yield [`fencepost_held_seconds_bucket{${labels},le="${bound === Infinity ? "+Inf" : bound}"}`, count];
      }
      yield [`fencepost_held_seconds_sum{${labels}}`, group.heldSeconds];
      yield [`fencepost_held_seconds_count{${labels}}`, count];
      for (const [reason, lost] of group.lost) yield [`fencepost_lost_total{${labels},reason="${reason}"}`, lost];
    }

    if (this.failedScrapes > 0) {
      yield [`fencepost_errors_total{${store},operation="opening",kind="Unavailable"}`, this.failedScrapes];
    }
    for (const [name, { leading, wonMs }] of this.#elections) {
      const labels = `election=${quoted(name)}`;
      yield [`fencepost_election_leading{${labels}}`, leading];
      if (wonMs !== undefined) yield [`fencepost_election_won_timestamp_seconds{${labels}}`, wonMs / 1000];
    }
  }
}

/** One lease in the metrics. Only its first end counts. */
export class Hold {
  readonly #beganMs = performance.now();
  readonly #election: Election | undefined;
  /** After this time, an expiry is due to `maxHoldMs`, and no loss. */
  readonly #limitMs: number;
  #group: Group | undefined;

  constructor(group: Group, election: Election | undefined, grant: Grant) {
    this.#group = group;
    this.#election = election;
    // The holder learns of the end early. Twice the watchdog's notice also covers the time that replies take.
    this.#limitMs = grant.maxHoldMs - 2 * noticeMsOf(grant);
    group.acquired++;
    if (election) {
      election.leading++;
      election.wonMs = Date.now();
    }
  }

  /** Pass the reason if the lease was lost. */
  end(reason?: string): void {
    const group = this.#group;
    if (!group) return;
    this.#group = undefined;
    if (this.#election) this.#election.leading--;

    const heldMs = performance.now() - this.#beganMs;
    let index = 0;
    while (heldMs > 1000 * (BUCKETS[index] as number)) index++;
    (group.buckets[index] as number)++;
    group.ended++;
    group.heldSeconds += heldMs / 1000;

    const label = reason && REASONS.get(reason);
    const hasReachedLimit = reason === "expired" && heldMs >= this.#limitMs;
    if (label && !hasReachedLimit) group.lost.set(label, (group.lost.get(label) ?? 0) + 1);
  }
}

function quoted(label: string): string {
  return `"${masked(label).replace(/["\\]/g, "\\$&").replaceAll("\n", "\\n")}"`;
}

import { BusyError, failure, LeaseLostError, UnavailableError } from "../errors.js";
import { type SeveralOptions, toSpan } from "../options.js";
import { forwardAbort } from "../runtime/activities.js";
import { Alarm } from "../runtime/alarm.js";
import { Stopwatch } from "../runtime/stopwatch.js";
import { checkName } from "../service/endpoint.js";
import { noLease, parseGrant } from "../service/grant.js";
import type { Reply } from "../service/transport.js";
import type { Extras } from "./acquire.js";
import { noFence, type RenewedLease } from "./lease.js";
import type { Part } from "./watchdog-group.js";

/** As in the other languages. */
export const MAX_NAMES = 1000;
/** With less time left, the client tries once, since so short a wait can make a busy lock look like an outage. */
const MIN_WAIT_MS = 250;
/** How long a failed call with a wait timeout waits for the release of the locks that it has got, as in the service. */
const RELEASE_WITHIN_MS = 300;

/** Several locks that you hold together. If you lose one of them, they all count as lost. */
export interface Several extends AsyncDisposable {
  /** The names of the locks, in the order in which they were taken. */
  readonly names: readonly string[];
  /** Aborts when one of the leases is lost. Its reason is a `LeaseLostError`. */
  readonly signal: AbortSignal;
  /** Returns the fencing token of one of the locks. Throws if the store issued none. */
  fence(name: string): bigint;
  /** Throws a `LeaseLostError` if any of the leases has been lost or released. It sends no request. */
  check(): void;
  /** Releases all the locks. Throws a `LeaseLostError` for a loss that `check` has not already reported. */
  release(): Promise<void>;
}

/** The two ways to ask the service for the locks. */
export interface Requests {
  all(options: SeveralOptions): Promise<{ lease: RenewedLease; parts: readonly Part[] }>;
  one(name: string, options: SeveralOptions, extras: Extras): Promise<RenewedLease>;
}

/** As for a single lease, the members of `Several` are own properties, and its methods are bound. */
export class SeveralLeases implements Several {
  readonly names: readonly string[];
  declare readonly signal: AbortSignal;
  readonly #leases: RenewedLease[] = [];
  /** The fence of each lock, if the store issues fences. */
  readonly #fences = new Map<string, bigint | undefined>();
  readonly #lost = new AbortController();
  #lossReported = false;

  /**
   * Takes free locks with one request. If it has to wait, it takes them one by one, because a service that died during
   * its wait would be the only one to know the locks that it had already got.
   */
  static async take(names: readonly string[], options: SeveralOptions, requests: Requests): Promise<SeveralLeases> {
    const several = new SeveralLeases(names);
    const began = new Stopwatch();
    const leftMs = () => Math.ceil((options.waitMs ?? Infinity) - began.elapsedMs);
    if (options.waitMs !== Infinity) toSpan(options.waitMs ?? 0); // refuses a wrong value even if all locks are free
    if (names.length === 1) return await several.#takeOneByOne(options, leftMs, requests);
    try {
      // Without a timeout, the service would keep the first locks to itself throughout an outage.
      const waitMs = leftMs() === Infinity ? 0 : options.waitMs;
      const { lease, parts } = await requests.all({ ...options, waitMs });
      several.#add(lease);
      for (const { grant, identity } of parts) {
        for (const name of identity.locks) several.#fences.set(name, grant.fence);
      }
      return several;
    } catch (error) {
      const mayWaitingHelp = error instanceof BusyError || error instanceof UnavailableError;
      const waitMs = leftMs();
      if (!(mayWaitingHelp && waitMs > 0)) throw error;
      return await several.#takeOneByOne({ ...options, waitMs }, leftMs, requests);
    }
  }

  private constructor(names: readonly string[]) {
    this.names = names;
    Object.defineProperty(this, "signal", { enumerable: true, configurable: true, get: () => this.#signal() });
  }

  fence = (name: string): bigint => {
    if (!this.#fences.has(name))
      throw failure("invalid", `${name} is not one of these locks; pass a name from the list that you locked`);
    const fence = this.#fences.get(name);
    if (fence === undefined) throw noFence(name);
    return fence;
  };

  check = (): void => {
    try {
      for (const lease of this.#leases) lease.check();
    } catch (loss) {
      this.#lossReported = true;
      throw loss;
    }
  };

  release = async (): Promise<void> => {
    const errors = await errorsOf(this.#leases.map((lease) => lease.release()));
    if (errors.length > 0 && !this.#lossReported) throw errors[0];
  };

  [Symbol.asyncDispose] = (): Promise<void> => this.release();

  /** Renews all the leases now, and so throws a `LeaseLostError` unless the store still has them. */
  async confirm(): Promise<void> {
    await Promise.all(this.#leases.map((lease) => lease.confirm()));
  }

  /** For work that releases the locks by itself, instead of using `run`. */
  beginWork(): void {
    for (const lease of this.#leases) lease.beginWork();
  }

  /** Like `run` of a lease, for all locks. */
  async run<T>(work: (several: Several) => T | PromiseLike<T>): Promise<T> {
    const result = Promise.resolve().then(() => {
      this.check();
      return work(this);
    });
    const errors = await errorsOf([...this.#leases.map((lease) => lease.run(() => result)), result]);
    if (errors.length > 0) throw errors.find((error) => error instanceof LeaseLostError) ?? errors[0];
    return result;
  }

  async #takeOneByOne(options: SeveralOptions, leftMs: () => number, requests: Requests): Promise<this> {
    const stop = new AbortController();
    const unlink = forwardAbort([options.signal, this.#lost.signal], stop);
    let { waitMs } = options;
    try {
      for (const name of this.names) {
        const isOvertime = waitMs !== options.waitMs && waitMs === 0;
        const lease = await requests.one(name, { ...options, waitMs, signal: stop.signal }, { isOvertime });
        this.#add(lease);
        this.#fences.set(name, lease.issuedFence);
        waitMs = leftMs() < MIN_WAIT_MS ? 0 : leftMs();
      }
      this.check();
      return this;
    } catch (error) {
      const released = errorsOf(this.#leases.map((lease) => lease.release()));
      await (leftMs() === Infinity ? released : atMost(RELEASE_WITHIN_MS, released));
      throw error;
    } finally {
      unlink();
    }
  }

  #add(lease: RenewedLease): void {
    this.#leases.push(lease);
    forwardAbort([lease.signal], this.#lost);
  }

  #signal(): AbortSignal {
    for (const lease of this.#leases) void lease.signal; // reads the clocks
    return this.#lost.signal;
  }
}

async function errorsOf(promises: Promise<unknown>[]): Promise<unknown[]> {
  return (await Promise.allSettled(promises)).flatMap((end) => (end.status === "rejected" ? [end.reason] : []));
}

function atMost(limitMs: number, promise: Promise<unknown>): Promise<void> {
  return new Promise((resolve) => {
    const alarm = new Alarm("request", limitMs, resolve);
    void promise.then(() => {
      alarm.cancel();
      resolve();
    });
  });
}

/** Checks the names, and returns them in the order of their bytes, in which all clients of Fencepost take locks. */
export function sortedNames(names: Iterable<string>): string[] {
  const isIterable = typeof names === "object" && names && Symbol.iterator in names;
  const list = isIterable
    ? Iterator.from(names)
        .take(MAX_NAMES + 1)
        .toArray()
    : [];
  if (list.length === 0 || list.length > MAX_NAMES || list.some((name) => typeof name !== "string")) {
    throw failure("invalid", `the names of the locks must be a list of 1 to ${MAX_NAMES} strings`);
  }
  list.forEach(checkName);
  // The order of UTF-16 differs only for the characters that need two units.
  const hasPairs = list.some((name) => /[\ud800-\udbff]/.test(name));
  list.sort(hasPairs ? (one, other) => Buffer.compare(Buffer.from(one), Buffer.from(other)) : undefined);
  const twice = list.find((name, index) => name === list[index + 1]);
  if (twice !== undefined) throw failure("invalid", `the list names the lock ${twice} twice; name each lock once`);
  return list;
}

/** How messages name these locks. */
export function describeLocks(names: readonly string[]): string {
  return names.length <= 2 ? names.join(" and ") : `${names[0]} and ${names.length - 1} other locks`;
}

/** Reads the reply to a request for several locks. It has at least one part. */
export function parseParts({ body, sent }: Reply): Part[] {
  if (!Array.isArray(body.leases) || body.leases.length === 0) throw noLease();
  const parts = body.leases.map((lease): Part => {
    const grant = parseGrant({ body: lease, sent });
    return { grant, identity: { owner: grant.owner, locks: lease.locks } };
  });
  // With the same validity, all are due for their renewal together, and share one request.
  const validityMs = Math.min(...parts.map(({ grant }) => grant.validityMs));
  for (const { grant } of parts) grant.validityMs = validityMs;
  return parts;
}

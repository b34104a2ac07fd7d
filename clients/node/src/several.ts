import { forwardAbort } from "./activities.js";
import { failure, LeaseLostError } from "./errors.js";
import type { RenewedLease } from "./lease.js";
import type { SeveralOptions } from "./options.js";
import { Stopwatch } from "./stopwatch.js";

/** As in the other languages. */
const MAX_NAMES = 1000;
/** The store may not answer in less, and a busy lock would look like an outage. The client then tries once instead. */
const MIN_WAIT_MS = 250;

/** Several locks that you hold together. If you lose one of them, they all count as lost. */
export interface Several extends AsyncDisposable {
  /** The names of the locks, in the order in which the client took them. */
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

type Lock = (name: string, options: SeveralOptions) => Promise<RenewedLease>;

/** As for a single lease, the members of `Several` are own properties, and its methods are bound. */
export class SeveralLeases implements Several {
  readonly names: readonly string[];
  declare readonly signal: AbortSignal;
  readonly #leases: RenewedLease[] = [];
  readonly #lost = new AbortController();
  #lossReported = false;

  /** Takes the locks in the order of their bytes, as all clients of Fencepost do. So no two wait for each other. */
  static async take(names: Iterable<string>, options: SeveralOptions, lock: Lock): Promise<SeveralLeases> {
    const several = new SeveralLeases(names);
    const stop = new AbortController();
    const unlink = forwardAbort([options.signal, several.#lost.signal], stop);
    const began = new Stopwatch();
    let { waitMs } = options;
    try {
      for (const name of several.names) {
        const lease = await lock(name, { ...options, waitMs, signal: stop.signal });
        several.#leases.push(lease);
        forwardAbort([lease.signal], several.#lost);
        const leftMs = (options.waitMs ?? Infinity) - began.elapsedMs;
        waitMs = leftMs < MIN_WAIT_MS ? 0 : leftMs;
      }
      several.check();
      return several;
    } catch (error) {
      await Promise.allSettled(several.#leases.map((lease) => lease.release()));
      throw error;
    } finally {
      unlink();
    }
  }

  private constructor(names: Iterable<string>) {
    const list = typeof names === "string" ? [] : [...names];
    if (list.length === 0 || list.length > MAX_NAMES || list.some((name) => typeof name !== "string")) {
      throw failure("invalid", `the names of the locks must be a list of 1 to ${MAX_NAMES} strings`);
    }
    this.names = list.sort((one, other) => Buffer.compare(Buffer.from(one), Buffer.from(other)));
    const twice = list.find((name, index) => name === list[index + 1]);
    if (twice !== undefined) throw failure("invalid", `the list names the lock ${twice} twice; name each lock once`);
    Object.defineProperty(this, "signal", { enumerable: true, configurable: true, get: () => this.#signal() });
  }

  #signal(): AbortSignal {
    for (const lease of this.#leases) void lease.signal; // reads the clocks
    return this.#lost.signal;
  }

  fence = (name: string): bigint => {
    const lease = this.#leases.find((each) => each.name === name);
    if (!lease)
      throw failure("invalid", `${name} is not one of these locks; pass a name from the list that you locked`);
    return lease.fence;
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
}

async function errorsOf(promises: Promise<unknown>[]): Promise<unknown[]> {
  return (await Promise.allSettled(promises)).flatMap((end) => (end.status === "rejected" ? [end.reason] : []));
}

import { type FencepostError, failure, LeaseLostError, lossWithCause, reasonOf, warn } from "../errors.js";
import type { Jsonified } from "../json/jsonified.js";
import { type Activities, type Activity, forwardAbort } from "../runtime/activities.js";
import type { Endpoint } from "../service/endpoint.js";
import type { Grant } from "../service/grant.js";
import type { Hold } from "../service/meter.js";
import { isInMemory } from "../service/service.js";
import { type ReleaseOperation, sendRelease, warnOfFailedRelease } from "./release.js";
import { witnessStop } from "./stop-witness.js";
import { storeResult } from "./stored-result.js";
import { type Watch, Watchdog } from "./watchdog.js";
import { type Part, WatchdogGroup } from "./watchdog-group.js";

/**
 * A lock that you hold. The client renews the lease in the background until you release it. A lease can also be lost,
 * for example during a long outage, so pass `signal` to your work and `fence` to your database.
 *
 * You can destructure a lease or spread it into another object. A spread copy has no `fence` if the store issues none.
 */
export interface Lease extends AsyncDisposable {
  /** The name of the lock. */
  readonly name: string;
  /**
   * The fencing token, a number that rises with each holder. Send it with every write, so that your database can reject
   * a holder that has lost the lock. Reading it throws if the store issues no fences, because your writes would go
   * unprotected.
   */
  readonly fence: bigint;
  /** The fencing token, or `undefined` if the store issues none. Use it in code that can do without a fence. */
  readonly issuedFence: bigint | undefined;
  /** Which of a semaphore's permits you hold, counted from 0. Use them to pick a resource, such as a GPU. */
  readonly slots: readonly number[];
  /**
   * Aborts with a `LeaseLostError` when the lease is lost, so pass it to `fetch` and whatever else should stop then. For
   * a leader, and for a scheduled run that another attempt would repeat, it also aborts when you stop the call or close
   * the client.
   */
  readonly signal: AbortSignal;
  /**
   * Throws a `LeaseLostError` if the lease has been lost or released. It only reads the clock and sends no request, so
   * you can call it before every step that needs the lock.
   */
  check(): void;
  /**
   * Releases the lock. If the service or the store stays unreachable, the call warns and returns after about 5 s, and
   * the client keeps trying in the background. It is safe to call `release` more than once.
   *
   * @throws LeaseLostError if the lease was lost, unless `check` has already reported that.
   */
  release(): Promise<void>;
}

/** The lease of an election's leader. Releasing it resigns, so that another candidate can lead. */
export interface Leadership extends Lease {
  /** A number that rises with each new leader. On a store that issues fences, it equals the fence. */
  readonly term: bigint;
}

/** One run of a scheduled job. It is also a lease on the lock that has the job's name. */
export interface Run extends Lease {
  /** The time for which the run is scheduled. */
  readonly tick: Date;
  /** Which attempt at this tick the run is, counted from 1 across all hosts. */
  readonly attempt: number;
}

/** The leases of readers and of a semaphore's permits, which others hold at the same time. */
export const SHARED_LEASES = new WeakSet<object>();

export function noFence(name: string): FencepostError {
  return failure("unsupported", `the store issued no fence for ${name}; on Redis, add ?fence=clock to its URL`);
}

/** How a scheduled run has ended. A run that has not started uses up no attempt. */
type Outcome = "succeeded" | "failed" | "not_started" | "stopped" | "returned_after_stop";

/** What a stop means for the work of `runUntil`. */
interface Stopping {
  /** The application's own stop signal, which the work may watch even if it is not told to stop. */
  signal?: AbortSignal | undefined;
  succeedAfterStop?: boolean | undefined;
}

/**
 * The lease behind locks, leaderships, runs and keys of `once`. Its `Watchdog` renews it and detects a loss, while this
 * class runs the work, and releases the lease once: when the holder asks, or when the work ends.
 *
 * The members of `Lease` are own properties, and its methods are bound, so that users can destructure and spread it.
 */
export class RenewedLease implements Lease, Activity {
  // All leases share these getters, which keeps them cheap to create.
  static readonly #SIGNAL = {
    enumerable: true,
    configurable: true,
    get(this: RenewedLease): AbortSignal {
      const { signal } = this.#watchdog;
      if (this.#releaseOperation === "leave") this.#hasSeenAbort ??= witnessStop(signal);
      return signal;
    },
  };
  /** It is not enumerable, or a spread would throw. */
  static readonly #NO_FENCE = {
    configurable: true,
    get(this: RenewedLease): never {
      throw noFence(this.name);
    },
  };

  readonly name: string;
  declare readonly fence: bigint;
  declare readonly signal: AbortSignal;
  readonly issuedFence: bigint | undefined;
  readonly slots: readonly number[];
  readonly #endpoint: Endpoint;
  readonly #identity: object;
  readonly #releaseOperation: ReleaseOperation;
  readonly #watchdog: Watch;
  readonly #hold: Pick<Hold, "end"> | undefined;
  #outcome: Outcome = "not_started";
  /** Whether the work has been told to stop, although its lease is intact. */
  #isStopped = false;
  #callersSignal: AbortSignal | undefined;
  #mustFinish: (() => boolean) | undefined;
  #succeedsAfterStop = false;
  /** The fields by which `finish` describes the error of a run's work. */
  #failure: object | undefined;
  #released = false;
  #lost: AbortController | undefined;
  #lossReported = false;
  /** Only set for a key of `once`, and only after its work has asked for the signal. */
  #hasSeenAbort: (() => boolean) | undefined;
  /** The release by the client's `close`, until the holder has learnt of it. */
  #closing: Promise<LeaseLostError | undefined> | undefined;
  /** Where the lease is listed after its start, and under which id. */
  #activities: Activities | undefined;
  #id = 0;

  /** `identity` has the fields by which requests name the lease. Only several locks have `parts`. */
  constructor(endpoint: Endpoint, grant: Grant, releaseOperation: ReleaseOperation, identity: object, parts?: Part[]) {
    this.name = endpoint.name;
    this.issuedFence = grant.fence;
    this.slots = grant.slots;
    this.#endpoint = endpoint;
    this.#identity = identity;
    this.#releaseOperation = releaseOperation;
    if (parts) {
      const group = new WatchdogGroup(endpoint, parts);
      this.#watchdog = group;
      this.#hold = { end: (reason) => group.endHolds(reason) };
    } else {
      const kind = releaseOperation === "resign" ? "leadership" : "lock";
      this.#watchdog = new Watchdog(endpoint, identity, grant);
      this.#hold = endpoint.service.meter?.begin(endpoint.lock, grant, kind);
    }
    Object.defineProperty(this, "signal", RenewedLease.#SIGNAL);
    if (grant.fence === undefined) Object.defineProperty(this, "fence", RenewedLease.#NO_FENCE);
    else this.fence = grant.fence;
  }

  check = (): void => {
    const loss = this.#watchdog.poll();
    if (loss) {
      this.#lossReported = true;
      throw loss;
    }
    if (this.#released)
      throw failure("lost", `the lease of ${this.name} was released, so it no longer protects any work`);
  };

  release = (): Promise<void> => {
    const closing = this.#closing;
    this.#closing = undefined;
    return (closing ?? this.#end()).then((loss) => {
      // `await using` would wrap the same loss twice in a SuppressedError.
      if (loss && !this.#lossReported) throw loss;
    });
  };

  [Symbol.asyncDispose] = (): Promise<void> => this.release();

  /** Begins the renewals. It returns a promise only if that has to wait, or has failed. */
  start(activities: Activities): Promise<void> | undefined {
    if (this.#watchdog.needsConfirmation) {
      return this.#watchdog
        .confirm()
        .then(() => this.#begin(activities))
        .catch((error) => this.#refuseGrant(error));
    }
    try {
      this.#begin(activities);
      return undefined;
    } catch (error) {
      return this.#refuseGrant(error);
    }
  }

  /** A run that `close` waits for may need a lock that a leader holds. On a `memory:` store, it waits for none. */
  onDrain(reason: FencepostError): undefined {
    if (this.#releaseOperation === "resign" && !isInMemory(this.#endpoint.service)) this.#stopWork(reason);
  }

  /**
   * The client closes. Its holder keeps the lease, because even one from `lock` may protect a request that is still
   * running, and nothing tells us whether it belongs to the caller of `close` instead.
   */
  onStop(reason: FencepostError): void {
    if (this.#isHeldWithoutWork() && isInMemory(this.#endpoint.service)) {
      this.#watchdog.onLoss = undefined; // `close` must await the release
      this.#watchdog.giveUp();
      this.#closing = this.#end();
    } else if (this.#releaseOperation === "resign" || this.#releaseOperation === "finish") {
      this.#stopWork(reason); // a leader works until it is told to stop, and `close` waits no longer for a run
    }
  }

  onAbandon(): void {
    this.#watchdog.giveUp();
    if (this.#released) return;
    warn(
      `${this.name} was still held 10 s after close, so its lease is lost, and the lock expires with its TTL; release ` +
        "it, or let its work finish, before you close the client",
    );
  }

  onStoreChange(): Promise<void> {
    return this.#watchdog.renewNow();
  }

  /** Runs `work`, and releases the lock only when it has ended. A loss takes precedence over the work's outcome. */
  async run<T>(work: (lease: this) => T | PromiseLike<T>): Promise<T> {
    if (this.#released) this.check(); // the client was closed just after the grant
    let result: T;
    this.beginWork();
    try {
      result = await work(this);
      // Work that has seen a stop may have returned half done.
      this.#outcome = this.#mayHaveSeenStop() && !this.#succeedsAfterStop ? "returned_after_stop" : "succeeded";
    } catch (error) {
      if (this.#mayHaveSeenStop()) this.#outcome = "stopped";
      const loss = await this.#end();
      throw loss && loss !== error ? lossWithCause(loss, error) : error;
    }
    const loss = await this.#end();
    if (loss) throw loss;
    return result;
  }

  /** From now on, `close` waits for the release, and a run that ends without an outcome counts as failed. */
  beginWork(): void {
    this.#outcome = "failed";
  }

  /** `runUntil` asks `mustFinish` at the stop. If it returns true, the work is not told. */
  finishAtStopIf(mustFinish: () => boolean): void {
    this.#mustFinish = mustFinish;
  }

  describeFailure(fields: object): void {
    this.#failure = fields;
  }

  /** Like `run`, and `stop` aborts the lease's signal too. */
  async runUntil(
    stop: AbortSignal,
    work: (lease: this) => unknown,
    { signal, succeedAfterStop = false }: Stopping = {},
  ): Promise<void> {
    this.#callersSignal = signal;
    this.#succeedsAfterStop = succeedAfterStop;
    const abort = (reason: unknown) => {
      if (!this.#mustFinish?.()) this.#stopWork(reason);
    };
    const unlink = forwardAbort([stop], { abort });
    await this.run(work).finally(unlink);
  }

  /**
   * Stores the result of `once`, which frees its key. If the service records nothing, the key stays for its TTL. A loss
   * matters only if the work has seen it, because the work may then have returned half done.
   */
  async keep<T>(value: T, terms: object): Promise<Jsonified<T>> {
    if (this.#lossReported || this.#hasSeenAbort?.()) this.check();
    this.#watchdog.mute(); // a renewal that arrives after the result finds the key free
    this.#watchdog.onLoss = undefined;
    const onLoss = (loss: FencepostError) => this.#hold?.end(reasonOf(loss));
    const key = { endpoint: this.#endpoint, identity: this.#identity, watchdog: this.#watchdog, terms, onLoss };
    try {
      return await storeResult(key, value);
    } finally {
      this.#released = true;
      this.#watchdog.stop();
      this.#unlist();
    }
  }

  /** It differs from `name` for a key of `once`. */
  lockName(): string {
    return this.#endpoint.lock;
  }

  confirm(): Promise<void> {
    return this.#watchdog.confirm();
  }

  /** Returns a signal that aborts at a later loss. Unlike `signal`, it ignores a stop. */
  lossSignal(): AbortSignal {
    this.#lost ??= new AbortController();
    return this.#lost.signal;
  }

  /** Whether `error` is the loss that `check` throws, and with which `signal` aborts. */
  isOwnLoss(error: unknown): boolean {
    return error instanceof LeaseLostError && error === this.#watchdog.poll();
  }

  /** Whether the caller holds the lease by itself, as after `lock`, so that no `run` is going to release it. */
  #isHeldWithoutWork(): boolean {
    return this.#outcome === "not_started" && !this.#released;
  }

  #begin(activities: Activities): void {
    this.#watchdog.start();
    this.#activities = activities;
    this.#id = activities.add(this);
    this.#watchdog.onLoss = (loss) => {
      this.#hold?.end(this.#watchdog.hasGivenUp ? undefined : reasonOf(loss));
      // A holder need not release a lost lease, for instance one that runs out at `maxHoldMs`.
      if (this.#isHeldWithoutWork()) activities.remove(this.#id);
      this.#lost?.abort(loss);
    };
  }

  async #refuseGrant(error: unknown): Promise<never> {
    await this.#end();
    if (!(error instanceof LeaseLostError)) throw error;
    throw failure("unavailable", `the grant of ${this.name} arrived too late; try again, or use a longer TTL`, error);
  }

  #mayHaveSeenStop(): boolean {
    return this.#isStopped || this.#callersSignal?.aborted === true;
  }

  #stopWork(reason: unknown): void {
    this.#isStopped = true;
    this.#watchdog.abort(reason);
  }

  /** Releases the lock, and returns the loss if there was one. */
  async #end(): Promise<LeaseLostError | undefined> {
    if (this.#released) return undefined;
    this.#released = true;
    this.#watchdog.stop();
    const loss = this.#watchdog.poll();
    const hasLostRun = loss && this.#outcome !== "not_started";
    try {
      await this.#sendRelease(hasLostRun ? "failed" : this.#outcome, loss);
    } catch (error) {
      if (error instanceof LeaseLostError && !loss) this.#hold?.end(reasonOf(error));
      if (error instanceof LeaseLostError) return loss ?? error;
      if (!loss) warnOfFailedRelease(this.name, error);
    } finally {
      this.#unlist();
    }
    return loss;
  }

  #sendRelease(outcome: Outcome, loss: LeaseLostError | undefined): Promise<void> {
    const operation = this.#releaseOperation;
    const fields = operation === "finish" ? { ...this.#identity, ...this.#failure, outcome } : this.#identity;
    const isLost = loss !== undefined && this.#watchdog.remainingMs === 0; // of several locks, some may be intact
    return sendRelease({ endpoint: this.#endpoint, operation, fields, watchdog: this.#watchdog, isLost });
  }

  /** Ends the lease for the metrics and for `close`. */
  #unlist(): void {
    this.#hold?.end();
    this.#activities?.remove(this.#id);
  }
}

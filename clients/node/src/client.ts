import { hostname } from "node:os";
import { type Acquisition, acquire, isLateGrant } from "./acquire.js";
import { Activities } from "./activities.js";
import { BusyError, FencepostError, failure, warn } from "./errors.js";
import { parseGrant } from "./grant.js";
import { throwWithHttpStatus, throwWithoutHttpStatus } from "./http-status.js";
import { type Jsonified, parseExactly } from "./json.js";
import { type Leadership, type Lease, RenewedLease, type Run } from "./lease.js";
import { NestingCheck } from "./nesting.js";
import type {
  AcquireOptions,
  CampaignOptions,
  ClientOptions,
  LeadOptions,
  LockOptions,
  OnceOptions,
  OpenOptions,
  ScheduleOptions,
  SeveralOptions,
} from "./options.js";
import { optionsOf, settingsOf, toFields } from "./options.js";
import type { ReleaseOperation } from "./release.js";
import { repeat } from "./repeat.js";
import { type Service, serviceAt } from "./service.js";
import { type Several, SeveralLeases } from "./several.js";
import { privateService } from "./sharing.js";
import { pause, RETRY_MS, Stopwatch } from "./stopwatch.js";
import { localTimeZone, Ticks } from "./ticks.js";
import { Endpoint, type Reply, STORE_TIMEOUT_MS, TIMEOUT_MS, Transport } from "./transport.js";
import { type OnlyWork, optionsAndWork, type Work } from "./work.js";

// Beyond its wait timeout, `begin` of a job can wait for a tick that is this near, and for the retry pause.
const TICK_DELAY_MS = 10_000;
const DEFAULT_RETRY_PAUSE_MS = 10_000;

/** The current leader of an election, as `leader` reports it. */
export interface Leader {
  /** A number that rises with each new leader. */
  term: bigint;
  /** The `value` that the leader has published, usually its address. */
  value: string;
}

/**
 * Takes locks, elects leaders, runs scheduled jobs and does work only once, across all processes that share a store.
 * Create a client with {@link Fencepost.open}, and use it for the whole process. You don't have to close it before you
 * exit.
 *
 * @example
 * ```ts
 * const locks = await Fencepost.open("redis://10.0.0.5?fence=clock");
 * await locks.withLock("orders/1001", { waitMs: 10_000 }, (lease) => ship(lease.fence, lease.signal));
 * ```
 */
export class Fencepost implements AsyncDisposable {
  #transport: Transport;
  readonly #label: string;
  readonly #activities = new Activities();
  readonly #nesting = new NestingCheck();
  #closed: Promise<void> | undefined;
  #hasWarnedOfServiceDeath = false;

  /**
   * Connects to a store, such as `redis://10.0.0.5`, and returns a client for it. The client starts a private service,
   * a child process that talks to the store on its behalf and that only your user can reach. The service never keeps
   * your process alive, and releases your locks once your process and its children have ended.
   *
   * @throws UnavailableError if the store is still unreachable after `waitMs`.
   */
  static async open(store: string, options: OpenOptions = {}): Promise<Fencepost> {
    options = settingsOf("Fencepost.open", options, ["namespace", "client", "program", "takeover", "waitMs"]);
    const service = await privateServiceWithin(store, options);
    const locks = new Fencepost("http://localhost", { client: options.client });
    // The URL was only a placeholder. The service is listed twice, so that a request which meets it as it dies fails
    // over to its successor.
    locks.#transport = new Transport([service, service]);
    locks.#transport.hasConnected = locks.#transport.isPrivate = true;
    return locks;
  }

  /**
   * Creates a client for a `fencepost serve` that is already running at `url`. If you pass the URLs of several services
   * on the same store, the client moves on to the next when one fails. To connect to a store, use {@link
   * Fencepost.open} instead.
   */
  constructor(url: string | URL | readonly (string | URL)[], options: ClientOptions = {}) {
    options = settingsOf("new Fencepost", options, ["token", "client", "agent"]);
    this.#transport = new Transport([url].flat().map((each) => serviceAt(each, options)));
    this.#label = options.client ?? `${hostname()} pid ${process.pid}`;
  }

  /** The same call with default options. */
  withLock<T>(name: string, ...work: OnlyWork<LockOptions, Lease, T>): Promise<T>;
  /**
   * Waits for a lock, runs `work` while holding it, and returns the work's result. The client renews the lease in the
   * meantime, and releases it when `work` returns or throws. Locks are not re-entrant, so pass the lease to inner
   * functions instead of locking again.
   *
   * @throws BusyError if somebody else still holds the lock after `waitMs`.
   * @throws LeaseLostError if the lease was lost before `work` ended, even if the work has succeeded.
   */
  withLock<T>(name: string, options: LockOptions, work: Work<Lease, T>): Promise<T>;
  async withLock<T>(name: string, first: LockOptions, second?: Work<Lease, T>): Promise<T> {
    const [options, work] = optionsAndWork(first, second);
    return (await this.#lock(name, options)).run(this.#nesting.holding([name], work));
  }

  /**
   * Waits for a lock and returns its lease. Use this instead of `withLock` where a callback doesn't suit your code. The
   * client renews the lease until you release it, so declare it with `await using`, or call `release()` in a `finally`
   * block.
   *
   * @throws BusyError if somebody else still holds the lock after `waitMs`.
   */
  async lock(name: string, options?: LockOptions): Promise<Lease> {
    return await this.#lock(name, optionsOf(options));
  }

  /** The same call with default options. */
  withSeveral<T>(names: Iterable<string>, ...work: OnlyWork<SeveralOptions, Several, T>): Promise<T>;
  /**
   * Runs `work` while holding all the named locks, for example both accounts of a transfer. You get either all of them
   * or none, and `waitMs` limits the whole wait. The client takes the locks in a fixed order, so two calls cannot
   * deadlock, however they list the names.
   */
  withSeveral<T>(names: Iterable<string>, options: SeveralOptions, work: Work<Several, T>): Promise<T>;
  async withSeveral<T>(names: Iterable<string>, first: SeveralOptions, second?: Work<Several, T>): Promise<T> {
    const [options, work] = optionsAndWork(first, second);
    const several = await this.#several(names, options);
    return several.run(this.#nesting.holding(several.names, work));
  }

  /** Takes several locks as `withSeveral` does, and returns them for `await using` or a later `release()`. */
  async several(names: Iterable<string>, options?: SeveralOptions): Promise<Several> {
    return await this.#several(names, optionsOf(options));
  }

  /** The same call with default options. */
  withLeadership<T>(name: string, ...work: OnlyWork<CampaignOptions, Leadership, T>): Promise<T>;
  /**
   * Waits until this candidate leads the election, runs `work`, and then resigns. Unlike `lead`, it serves a single
   * term, so it throws if the work fails or the lead is lost.
   */
  withLeadership<T>(name: string, options: CampaignOptions, work: Work<Leadership, T>): Promise<T>;
  async withLeadership<T>(name: string, first: CampaignOptions, second?: Work<Leadership, T>): Promise<T> {
    const [options, work] = optionsAndWork(first, second);
    return (await this.#campaign(name, options)).run(this.#nesting.holding([name], work));
  }

  /** Waits until this candidate leads the election, and returns its lease. Release the lease to resign. */
  async campaign(name: string, options?: CampaignOptions): Promise<Leadership> {
    return await this.#campaign(name, optionsOf(options));
  }

  /** The same call with default options. */
  lead(name: string, ...work: OnlyWork<LeadOptions, Leadership, unknown>): Promise<void>;
  /**
   * Runs `work` in one instance of your program at a time, while the other instances that make this call wait to take
   * over. If the lead is lost or `work` throws, this instance campaigns again. It resigns and returns when `work`
   * returns, or when `signal` aborts.
   */
  lead(name: string, options: LeadOptions, work: Work<Leadership, unknown>): Promise<void>;
  async lead(name: string, first: LeadOptions, second?: Work<Leadership, unknown>): Promise<void> {
    const [options, work] = optionsAndWork(first, second);
    const { onError, ...others } = options;
    await repeat(name, options, this.#activities, async (signal) => {
      const leadership = await this.#campaign(name, { ...others, signal });
      return () => leadership.runUntil(signal, this.#nesting.holding([name], work)).then(() => "done");
    });
  }

  /**
   * Returns the current leader of an election, or `undefined` if nobody leads. Every call asks the store, so it throws
   * during an outage instead of returning a leader that may be out of date.
   */
  async leader(name: string): Promise<Leader | undefined> {
    this.#activities.checkOpen();
    const { body } = await new Endpoint(this.#transport, "elections", name).get();
    const leader = body.leader as { term_str: string; word: string } | null;
    return leader ? { term: BigInt(leader.term_str), value: leader.word } : undefined;
  }

  /** The same call with default options. */
  once<T>(key: string, ...work: OnlyWork<OnceOptions, Lease, T>): Promise<Jsonified<T>>;
  /**
   * Runs `work` for the first caller with this `key`, and gives its result to all other callers, which makes a request
   * safe to retry. If your users choose the key, put their account into it, or two users could get the same result. If
   * `work` throws or its process dies, the next caller runs it again, so each of its steps must be safe to repeat.
   *
   * A duplicate that arrives during the work waits for its result, for up to `waitMs`, which by default has no limit.
   *
   * The result is stored as JSON, and even the first caller gets it in that form. If it is too long, or JSON cannot hold
   * it, as with a `Map`, an `Error` or a `Response`, this call warns and still returns it, and later calls fail with the
   * code `not-kept`.
   *
   * @throws FencepostError with the code `other-payload` if the key was already used with another `payload`. In a web
   * service, answer with the error's {@link FencepostError.httpStatus | httpStatus}, if it has one.
   */
  once<T>(key: string, options: OnceOptions, work: Work<Lease, T>): Promise<Jsonified<T>>;
  async once<T>(key: string, first: OnceOptions, second?: Work<Lease, T>): Promise<Jsonified<T>> {
    const [options, work] = optionsAndWork(first, second);
    const begun = await this.#beginOnce(key, options).catch((error) =>
      error === options.signal?.reason ? throwWithoutHttpStatus(error) : throwWithHttpStatus(error),
    );
    if (!(begun instanceof RenewedLease)) return (parseExactly(begun.text) as { result: Jsonified<T> }).result;
    const holder = this.#nesting.holding([`once/${key}`], work);
    // Only errors about the key or the store get an `httpStatus`, so the last `catch` must recognize that of the work.
    // The work may also pass on the loss of this lease, which is about the key.
    let errorOfWork: unknown;
    const noteError = (error: unknown) => {
      if (!begun.isOwnLoss(error)) errorOfWork = error;
      return throwWithoutHttpStatus(error);
    };
    return begun
      .run(async () => begun.keep<T>(await holder(begun).catch(noteError)))
      .catch((error) => (error === errorOfWork ? Promise.reject(error) : throwWithHttpStatus(error)));
  }

  /**
   * Runs `work` on a schedule. If several hosts make the same call, only one of them runs each tick, and runs never
   * overlap. The job continues after failed runs and outages, so the call returns only when `signal` aborts. A run that
   * this interrupts counts as failed, unless you set `succeedAfterStop`.
   *
   * @throws InvalidRequestError if the schedule or an option is wrong, or Spring or Quartz would read it differently.
   * @throws FencepostError with the code `mismatch` if you set no `timeZone`, and the job has a zone with other ticks.
   */
  async schedule(name: string, options: ScheduleOptions, work: (run: Run) => unknown): Promise<void> {
    if (typeof options?.cron !== "string" || typeof work !== "function") {
      throw failure(
        "invalid",
        "schedule needs the option cron and a function, as in schedule(name, { cron: '0 3 * * *' }, work)",
      );
    }
    [options, work] = optionsAndWork(options, work);
    const { onError, signal, waitMs, succeedAfterStop, ...others } = options;
    const terms = options.timeZone ? others : { ...others, localTimeZone: localTimeZone() };
    const endpoint = new Endpoint(this.#transport, "jobs", name);
    const ticks = new Ticks(endpoint, toFields(terms), waitMs);
    const accept = async (reply: Reply) => {
      const { due, tick_unix_ms, attempt } = reply.body;
      ticks.warnOnce("begin", reply.body.warning);
      ticks.markHandled(Number(tick_unix_ms));
      if (!due) return undefined;
      const lease = await this.#hold(endpoint, reply, "finish");
      return Object.assign(lease, { tick: new Date(Number(tick_unix_ms)), attempt: Number(attempt) });
    };
    const extraTimeMs = TICK_DELAY_MS + (options.retryPauseMs ?? DEFAULT_RETRY_PAUSE_MS);
    await repeat(name, options, this.#activities, async (stop) => {
      await ticks.untilDue(stop);
      const begin = () => this.#acquire(endpoint, "begin", { ...terms, waitMs, signal: stop }, accept, extraTimeMs);
      const run = await begin().catch((error) => {
        if (error instanceof BusyError) ticks.markHandled();
        // If this process was paused beyond the TTL, it has given its attempt back, and the tick still needs a run.
        return isLateGrant(error) ? begin() : Promise.reject(error);
      });
      if (!run) return undefined;
      return async () => {
        const holder = this.#nesting.holding([name], work);
        await run.runUntil(stop, holder, { succeedAfterStop }).finally(() => ticks.markRunEnded());
        ticks.markRunSucceeded();
        return "again";
      };
    });
  }

  /**
   * Closes this client. Waiting and later calls fail with the code `closed`. The signals of leaders and scheduled runs
   * abort, and `lead` and `schedule` return.
   *
   * Whatever holds a lock gets 10 s to finish and release it, during which its lease is renewed. After that, the lease
   * reports a loss, and the lock is left to expire. So release your own leases before you call `close`. Only on a
   * `memory:` store are those from `lock`, `several` and `campaign` released at once, since tests leave them behind.
   *
   * A private service ends with its last client. It is safe to call `close` more than once.
   */
  close(): Promise<void> {
    this.#closed ??= this.#activities.close().then(async (isIdle) => {
      const leases = isIdle ? "release" : "keep";
      await Promise.all([...new Set(this.#transport.services)].map((service) => service.close(leases)));
    });
    return this.#closed;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  #several(names: Iterable<string>, options: SeveralOptions): Promise<SeveralLeases> {
    return SeveralLeases.take(names, options, (name, rest) => this.#lock(name, rest));
  }

  async #lock(name: string, options: LockOptions): Promise<RenewedLease> {
    const endpoint = new Endpoint(this.#transport, "locks", name);
    return this.#acquire(endpoint, "take", options, (reply) => this.#hold(endpoint, reply, "release"));
  }

  async #campaign(name: string, options: CampaignOptions): Promise<RenewedLease & Leadership> {
    const endpoint = new Endpoint(this.#transport, "elections", name);
    return this.#acquire(endpoint, "campaign", options, async (reply) => {
      const term = String(reply.body.term_str);
      const lease = await this.#hold(endpoint, reply, "resign", { term, word: options.value ?? "" });
      return Object.assign(lease, { term: BigInt(term) });
    });
  }

  /** Returns the lease for the work, or else the reply with its result. */
  async #beginOnce(key: string, options: OnceOptions): Promise<RenewedLease | Reply> {
    const endpoint = new Endpoint(this.#transport, "once", key);
    const accept = async (reply: Reply) => ("at_unix_ms" in reply.body ? reply : this.#hold(endpoint, reply, "leave"));
    // Even a call that does not wait for the key waits for the store.
    const extraTimeMs = options.waitMs === 0 ? STORE_TIMEOUT_MS - TIMEOUT_MS : 0;
    return await this.#acquire(endpoint, "begin", options, accept, extraTimeMs);
  }

  #acquire<T, Options extends AcquireOptions>(
    endpoint: Endpoint,
    operation: Acquisition<T>["operation"],
    { waitMs, signal, ...others }: Options,
    accept: Acquisition<T>["accept"],
    extraTimeMs = 0,
  ): Promise<T> {
    const fields = Object.assign(toFields(others), { client: this.#label });
    const discard = (result: T) => (result instanceof RenewedLease ? result.release() : undefined);
    const activities = this.#activities;
    const wait = acquire({ activities, endpoint, operation, fields, extraTimeMs, accept, discard }, waitMs, signal);
    const { permits = Infinity, of = 0 }: LockOptions = others as object;
    // A nested call is no deadlock if it doesn't wait, or if the semaphore has room for its permits a second time.
    const fitsTwice = 2 * permits <= of;
    return waitMs === 0 || fitsTwice ? wait : this.#nesting.watch(endpoint.lock, wait);
  }

  #hold(endpoint: Endpoint, reply: Reply, releaseOperation: ReleaseOperation, fields = {}): Promise<RenewedLease> {
    const grant = parseGrant(reply);
    if (grant.endsWithService && !this.#hasWarnedOfServiceDeath) {
      this.#hasWarnedOfServiceDeath = true;
      warn(
        "if the service dies, its store frees all locks before their holders notice; " +
          "check fences at the resource, or use a store with TTLs",
      );
    }
    return new RenewedLease(endpoint, grant, releaseOperation, fields).start(this.#activities);
  }
}

/** Tries again while the store is unreachable, until `waitMs` is over. */
async function privateServiceWithin(store: string, options: OpenOptions): Promise<Service> {
  const began = new Stopwatch();
  for (let isFirst = true; ; isFirst = false) {
    try {
      return await privateService(store, options);
    } catch (error) {
      const isUnreachable = error instanceof FencepostError && error.code === "unavailable";
      if (!(isUnreachable && began.elapsedMs < (options.waitMs ?? 0))) throw error;
      if (isFirst) warn(`the wait for the store goes on: ${error.message}`);
      await pause(RETRY_MS);
    }
  }
}

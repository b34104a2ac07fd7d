import { hostname } from "node:os";
import { FencepostError, failure, type Holder, warn } from "./errors.js";
import { repeat } from "./jobs/repeat.js";
import { runOnSchedule } from "./jobs/schedule.js";
import { Suspicions } from "./jobs/suspicions.js";
import type { Jsonified } from "./json/jsonified.js";
import type { Extras } from "./lease/acquire.js";
import { type Leadership, type Lease, type RenewedLease, type Run, SHARED_LEASES } from "./lease/lease.js";
import { Leasing } from "./lease/leasing.js";
import { describeLocks, parseParts, type Several, SeveralLeases, sortedNames } from "./lease/several.js";
import type { Part } from "./lease/watchdog-group.js";
import { runOnce } from "./once/once.js";
import type {
  CampaignOptions,
  ClientOptions,
  LeadOptions,
  LockOptions,
  OnceOptions,
  OpenOptions,
  ScheduleOptions,
  SeveralOptions,
} from "./options.js";
import { optionsOf, settingsOf } from "./options.js";
import type { Database } from "./postgres/adapters/libraries.js";
import { FencedCall, type FencedOptions, type FencedWork } from "./postgres/fenced/call.js";
import type { FencedRow, LeasedRow } from "./postgres/fenced/rows.js";
import { pause, RETRY_MS, Stopwatch } from "./runtime/stopwatch.js";
import { Endpoint } from "./service/endpoint.js";
import { holderOf, type Party } from "./service/problems.js";
import { type Service, serviceAt } from "./service/service.js";
import { privateService } from "./service/sharing.js";
import { type Reply, Transport } from "./service/transport.js";
import { type Testing, testingOf } from "./testing.js";
import { type OnlyWork, optionsAndWork, refuseWork, type Work } from "./work/work.js";

/** The service may take several locks one by one, and each can need a few round trips to a distant store. */
const EXTRA_MS_FOR_EACH_LOCK = 250;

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
  readonly #leasing: Leasing;
  readonly #suspicions = new Suspicions();
  #closed: Promise<void> | undefined;

  /**
   * Connects to a store, such as `redis://10.0.0.5`, and returns a client for it. The client starts a private service,
   * a child process that talks to the store on its behalf and that only your user can reach. The service never keeps
   * your process alive, and releases your locks once your process and its children have ended.
   *
   * @throws UnavailableError if the store is still unreachable after `waitMs`.
   */
  static async open(store: string, options: OpenOptions = {}): Promise<Fencepost> {
    options = settingsOf("Fencepost.open", options, [
      "namespace",
      "client",
      "program",
      "takeover",
      "waitMs",
      "metricGroups",
    ]);
    const service = await privateServiceWithin(store, options);
    const locks = new Fencepost("http://localhost", { client: options.client });
    // The URL was only a placeholder. The service is listed twice, so that a request which meets it as it dies fails
    // over to its successor.
    locks.#transport = new Transport([service, service]);
    locks.#transport.hasConnected = true;
    service.clock?.clients.add(locks.#leasing.activities.renewAll);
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
    this.#leasing = new Leasing(options.client ?? `${hostname()} pid ${process.pid}`);
  }

  /** The same call with default options. */
  fenced<Db extends Database, T>(db: Db, rows: FencedRow | readonly FencedRow[], work: FencedWork<Db, T>): Promise<T>;
  /** The same call under a `lease` that you already hold, such as a leader's. It takes and releases no lock. */
  fenced<Db extends Database, T>(
    db: Db,
    rows: LeasedRow | readonly LeasedRow[],
    options: FencedOptions<Db> & { lease: Lease | Several },
    work: FencedWork<Db, T>,
  ): Promise<T>;
  /**
   * Takes the locks of `rows`, runs `work` in a PostgreSQL transaction, and commits only if no newer holder has reached
   * any of those rows. Name each row that a lock protects, even if the work only reads it.
   *
   * `db` is the main object of pg, Drizzle, Kysely, Prisma, Knex, TypeORM, Sequelize or postgres.js, or an adapter.
   *
   * The outcome is the database's. If the call returns, the work is committed, even if a lease has ended just afterwards.
   * If it throws anything but a `CommitUnknownError`, nothing is committed.
   *
   * @throws BusyError if a lock is still busy after `waitMs`, or a paused holder still keeps a row locked.
   * @throws StaleError if a lock was lost before the commit. You can repeat the call.
   * @throws CommitUnknownError if the connection failed during the commit.
   * @throws InvalidRequestError if `db` is already in a transaction, or a table is not strict.
   */
  fenced<Db extends Database, T>(
    db: Db,
    rows: FencedRow | readonly FencedRow[],
    options: FencedOptions<Db>,
    work: FencedWork<Db, T>,
  ): Promise<T>;
  async fenced(
    db: Database,
    rows: LeasedRow | readonly LeasedRow[],
    first: object,
    second?: FencedWork<unknown, unknown>,
  ): Promise<unknown> {
    const call = new FencedCall(db, rows, first, second);
    return await call.run((locks, options) => this.#several(locks, options), this.#leasing.nesting);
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
    return (await this.#lock(name, options)).run(this.#leasing.nesting.holding([name], work));
  }

  /**
   * Waits for a lock and returns its lease. Use this instead of `withLock` where a callback doesn't suit your code. The
   * client renews the lease until you release it, so declare it with `await using`, or call `release()` in a `finally`
   * block.
   *
   * @throws BusyError if somebody else still holds the lock after `waitMs`.
   */
  lock(name: string, options?: LockOptions): Promise<Lease>;
  lock(name: string, options?: LockOptions, work?: unknown): Promise<Lease> {
    try {
      refuseWork("lock", "call withLock instead", options, work);
      return this.#lock(name, optionsOf(options));
    } catch (error) {
      return Promise.reject(error);
    }
  }

  /** The same call with default options. */
  withSeveral<T>(names: Iterable<string>, ...work: OnlyWork<SeveralOptions, Several, T>): Promise<T>;
  /**
   * Runs `work` while holding all the named locks, for example both accounts of a transfer. You get either all of them
   * or none, and `waitMs` limits the whole wait. The locks are taken in a fixed order, so two calls cannot
   * deadlock, however they list the names.
   */
  withSeveral<T>(names: Iterable<string>, options: SeveralOptions, work: Work<Several, T>): Promise<T>;
  async withSeveral<T>(names: Iterable<string>, first: SeveralOptions, second?: Work<Several, T>): Promise<T> {
    const [options, work] = optionsAndWork(first, second);
    const several = await this.#several(names, options);
    return several.run(this.#leasing.nesting.holding(several.names, work));
  }

  /** Takes several locks as `withSeveral` does, and returns them for `await using` or a later `release()`. */
  several(names: Iterable<string>, options?: SeveralOptions): Promise<Several>;
  async several(names: Iterable<string>, options?: SeveralOptions, work?: unknown): Promise<Several> {
    refuseWork("several", "call withSeveral instead", options, work);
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
    return (await this.#campaign(name, options)).run(this.#leasing.nesting.holding([name], work));
  }

  /** Waits until this candidate leads the election, and returns its lease. Release the lease to resign. */
  campaign(name: string, options?: CampaignOptions): Promise<Leadership>;
  async campaign(name: string, options?: CampaignOptions, work?: unknown): Promise<Leadership> {
    refuseWork("campaign", "call lead or withLeadership instead", options, work);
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
    using _ = this.#suspicions.watch("lead", name, options.signal, this.#transport.services[0] as Service);
    await repeat(name, options, this.#leasing.activities, async (signal) => {
      const leadership = await this.#campaign(name, { ...others, signal });
      return () => leadership.runUntil(signal, this.#leasing.nesting.holding([name], work)).then(() => "done");
    });
  }

  /**
   * Returns the current leader of an election, or `undefined` if nobody leads. Every call asks the store, so it throws
   * during an outage instead of returning a leader that may be out of date.
   */
  async leader(name: string): Promise<Leader | undefined> {
    this.#leasing.activities.checkOpen();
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
   * For writes to PostgreSQL, {@link transactionOnce} is safer, since its key commits with them.
   *
   * A duplicate that arrives during the work waits for its result, for up to `waitMs`, which by default has no limit.
   *
   * The result is stored as JSON, and even the first caller gets it in that form. If it is too long, or JSON cannot hold
   * it, as with a `Map`, an `Error` or a `Response`, this call warns and still returns it, and later calls fail with the
   * code `not-kept`.
   *
   * @throws FencepostError with the code `other-payload` if the key was already used with another `payload`. In a web
   * service, answer with the error's {@link FencepostError.httpStatus | httpStatus}, if it has one.
   * @throws InvalidRequestError if the work of `fenced` or `transactionOnce` awaits it, unless you set `inTransaction`.
   */
  once<T>(key: string, options: OnceOptions, work: Work<Lease, T>): Promise<Jsonified<T>>;
  async once<T>(key: string, first: OnceOptions, second?: Work<Lease, T>): Promise<Jsonified<T>> {
    const [options, work] = optionsAndWork(first, second);
    return await runOnce(this.#leasing, this.#transport, key, options, work);
  }

  /**
   * Runs `work` on a schedule. If several hosts make the same call, only one of them runs each tick, and runs never
   * overlap. The job continues after failed runs and outages, so the call returns only when `signal` aborts.
   *
   * A run that is in progress then finishes first, unless another attempt would repeat it. In that case its own
   * `signal` aborts. A run that ends after either signal has aborted counts as failed, unless you set `succeedAfterStop`.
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
    using _ = this.#suspicions.watch("schedule", name, options.signal, this.#transport.services[0] as Service);
    await runOnSchedule(this.#leasing, this.#transport, name, ...optionsAndWork(options, work));
  }

  /**
   * Returns who holds a lock, or an empty list if it is free. Use it for status pages and logs, but not to decide whether
   * to work, because the answer can be out of date when it arrives. The lock of a key of `once` is called `once/KEY`.
   */
  async holders(name: string): Promise<Holder[]> {
    this.#leasing.activities.checkOpen();
    const { body } = await new Endpoint(this.#transport, "locks", name).get();
    return (body.holders as Party[]).map(holderOf);
  }

  /**
   * Lets a test move the store's time and end leases, so that it need not wait for a loss, a tick or an expiry.
   *
   * @throws FencepostError with the code `unsupported`, unless this client has opened a `memory:` store.
   */
  testing(): Testing {
    return testingOf(this.#transport);
  }

  /**
   * Closes this client. It first stops the leaders and the scheduled jobs, and waits for any run that no other attempt
   * would repeat. Then waiting and later calls fail with the code `closed`.
   *
   * Whatever holds a lock gets 10 s to finish and release it, during which its lease is renewed. After that, the lease
   * reports a loss, and the lock is left to expire. So release your own leases before you call `close`. Only on a
   * `memory:` store are those from `lock`, `several` and `campaign` released at once, since tests leave them behind.
   *
   * A private service ends with its last client. It is safe to call `close` more than once.
   */
  close(): Promise<void> {
    // This call may come from the run that an earlier call is waiting for.
    if (this.#closed) this.#leasing.activities.drain();
    this.#closed ??= this.#leasing.activities.close().then(async (isIdle) => {
      this.#transport.services[0]?.clock?.clients.delete(this.#leasing.activities.renewAll);
      const leases = isIdle ? "release" : "keep";
      await Promise.all([...new Set(this.#transport.services)].map((service) => service.close(leases)));
    });
    return this.#closed;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  async #several(given: Iterable<string>, options: SeveralOptions): Promise<SeveralLeases> {
    const names = sortedNames(given);
    return await SeveralLeases.take(names, options, {
      all: (options) => this.#lockAll(names, options),
      one: (name, options, extras) => this.#lock(name, options, extras),
    });
  }

  async #lockAll(names: readonly string[], options: SeveralOptions): Promise<{ lease: RenewedLease; parts: Part[] }> {
    const endpoint = new Endpoint(this.#transport, "leases", describeLocks(names));
    let parts: Part[] = [];
    const accept = (reply: Reply) => {
      parts = parseParts(reply);
      const leases = parts.map(({ identity }) => identity);
      return this.#leasing.newLease(endpoint, (parts[0] as Part).grant, "release", { leases }, parts);
    };
    const extraTimeMs = (names.length - 1) * EXTRA_MS_FOR_EACH_LOCK;
    const lease = await this.#leasing.acquire(endpoint, "take", options, accept, { extraTimeMs, names });
    return { lease, parts };
  }

  #lock(name: string, options: LockOptions, extras?: Extras): Promise<RenewedLease> {
    const endpoint = new Endpoint(this.#transport, "locks", name);
    const isShared = options.shared || options.of;
    const accept = (reply: Reply) => {
      const lease = this.#leasing.leaseOf(endpoint, reply, "release");
      if (isShared) SHARED_LEASES.add(lease);
      return lease;
    };
    return this.#leasing.acquire(endpoint, "take", options, accept, extras);
  }

  async #campaign(name: string, options: CampaignOptions): Promise<RenewedLease & Leadership> {
    const endpoint = new Endpoint(this.#transport, "elections", name);
    endpoint.service.meter?.enter(name);
    return this.#leasing.acquire(endpoint, "campaign", options, (reply) => {
      const term = String(reply.body.term_str);
      const lease = this.#leasing.leaseOf(endpoint, reply, "resign", { term, word: options.value ?? "" });
      return Object.assign(lease, { term: BigInt(term) });
    });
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

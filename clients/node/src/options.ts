import type { Agent } from "node:http";
import { failure } from "./errors.js";

/** The options of `new Fencepost(url)`, which connects to a shared service. */
export interface ClientOptions {
  /** The bearer token to send, which you need if the service was started with `--tokens`. */
  token?: string | undefined;
  /**
   * The label under which others see this client in listings and errors. The default is the host name and process id.
   */
  client?: string | undefined;
  /**
   * An HTTP agent of your own, for a private CA or a Unix socket. Don't limit its number of sockets, because waiting
   * calls would use them up and block the renewals.
   */
  agent?: Agent | undefined;
}

/** The options of `Fencepost.open`, which connects to a store. */
export interface OpenOptions {
  /**
   * Keeps your locks apart from those of other applications on the same store, since programs with different namespaces
   * share no locks. The default is the same as the CLI's.
   */
  namespace?: string | undefined;
  /**
   * The label under which others see this client in listings and errors. The default is the host name and process id.
   */
  client?: string | undefined;
  /** The path of the `fencepost` program. Set it if you ship a bundle without this platform's npm package. */
  program?: string | undefined;
  /**
   * When to release this process's locks if it ends without releasing them. By default, that happens once its child
   * processes have ended too, which only Linux can tell. `true` releases them at once, which is safe if no child works
   * under your locks, and `false` keeps them until their TTL runs out.
   */
  takeover?: boolean | undefined;
  /** How long `open` keeps trying while the store is unreachable. The default is 3 s, and `Infinity` means no limit. */
  waitMs?: number | undefined;
  /** Prefixes of lock names, such as `orders/`, which become the label `group` in {@link metrics}. */
  metricGroups?: readonly string[] | undefined;
}

/** The options that all calls which wait for a lock have in common. */
export interface AcquireOptions {
  /**
   * How long the lock stays held after its last renewal, and so how long others wait after a crash. It does not limit
   * your work, because the client renews the lease. The default is 30 s.
   */
  ttlMs?: number | undefined;
  /** How long to wait for a busy lock. With 0, the client tries only once, and by default it waits forever. */
  waitMs?: number | undefined;
  /** Cancels the wait, so that the call rejects with the signal's reason. It has no effect once your work has begun. */
  signal?: AbortSignal | undefined;
}

/** The options of `withSeveral` and `several`. */
export interface SeveralOptions extends AcquireOptions {
  /**
   * The longest time to hold the lock, after which the lease is lost. Set it so that work that hangs cannot block
   * others forever. By default there is no limit.
   */
  maxHoldMs?: number | undefined;
}

/** The options of `withLock` and `lock`. */
export interface LockOptions extends SeveralOptions {
  /** Takes the lock as a reader. Any number of readers can hold it together, while a writer waits for all of them. */
  shared?: boolean | undefined;
  /** Uses the lock as a semaphore, and takes this many of its permits. You must also set `of`. */
  permits?: number | undefined;
  /** How many permits the semaphore has in all. */
  of?: number | undefined;
}

/** The options of `withLeadership` and `campaign`. */
export interface CampaignOptions extends AcquireOptions {
  /** What `leader` reports to others while this candidate leads, usually its address. */
  value?: string | undefined;
  /** Set this if some instances make better leaders: the waiting candidate with the highest priority leads next. */
  priority?: number | undefined;
  /** The longest time to lead in one term, after which the lease is lost. By default there is no limit. */
  maxHoldMs?: number | undefined;
}

/** The options of `once`. */
export interface OnceOptions extends AcquireOptions {
  /** How long to keep the result. After that, the same key runs the work again. The default is 24 hours. */
  keepForMs?: number | undefined;
  /**
   * The contents of the request, as a string, bytes or any JSON value of up to 256 KiB. If the key comes back with
   * another payload, the call fails with the code `other-payload` instead of returning another request's result. The
   * order of an object's keys or a `Set`'s items doesn't matter, and `null` counts as no payload.
   */
  payload?: unknown;
  /**
   * Allows the call inside the work of `fenced` or `transactionOnce`. Set it only if this work writes nothing in that
   * transaction, because its result stays after a rollback.
   */
  inTransaction?: boolean | undefined;
}

/** The options that `lead` and `schedule` have in common. */
export interface Repeating {
  /**
   * Stops the call. If work is running, its lease's signal aborts, and the lock is released when that work has ended.
   */
  signal?: AbortSignal | undefined;
  /**
   * Receives the errors that don't end the call, such as those that the work throws. By default they become warnings.
   */
  onError?: ((error: unknown) => void) | undefined;
}

/** The options of `lead`. */
export interface LeadOptions extends Omit<CampaignOptions, "waitMs" | "signal">, Repeating {}

/** The options of `schedule`. */
export interface ScheduleOptions extends Omit<AcquireOptions, "signal">, Repeating {
  /**
   * When to run: five fields as in a crontab, six with the seconds first, or a word such as `@daily`. To combine
   * several expressions, separate them with `;`.
   */
  cron: string;
  /**
   * The schedule's time zone, such as `Europe/Berlin` or `+08:00`. The default is this process's zone, so set it if
   * your hosts differ, because a host without it refuses a job whose zone gives other ticks.
   */
  timeZone?: string | undefined;
  /** How many attempts a tick gets, across all hosts, if its run throws or dies. The default is 1. */
  attempts?: number | undefined;
  /** How long to wait after a failed attempt before the next one. The default is 10 s. */
  retryPauseMs?: number | undefined;
  /**
   * How late a run may start, for example after a restart, before the job counts as overdue. The default is 5 minutes,
   * or half the interval if that is less.
   */
  allowedDelayMs?: number | undefined;
  /**
   * Counts a run as a success if its work returns after a stop has aborted the job's `signal` or its own. Set it only if
   * your work throws whenever it stops early. By default such a run counts as failed, because it may be half done.
   */
  succeedAfterStop?: boolean | undefined;
  /**
   * Keeps the message of the work's error in the job's history, which otherwise names only the error's type. Every
   * client of the store can read it, so leave this out if your errors may contain secrets.
   */
  keepError?: boolean | undefined;
  /**
   * The longest time that a run may take. A run that hangs blocks all later ticks, and by default there is no limit.
   */
  maxHoldMs?: number | undefined;
}

const LOCK_EXAMPLES =
  "pass, for example, { waitMs: 5000 } to limit the wait, or { maxHoldMs: 5000 } for a lock that runs out by itself";

/** Returns the options of a call. Its error never shows a value, which may be a secret. */
export function optionsOf<Options extends object>(given: Options | undefined, advice = LOCK_EXAMPLES): Options {
  // `false` comes from `isReader && { shared: true }`.
  if (given === undefined || given === null || (given as unknown) === false) return {} as Options;
  const kind = Object.prototype.toString.call(given);
  if (kind === "[object Object]") return withCheckedTypes(given);
  throw failure(
    "invalid",
    `the options must be an object, but the call got a value of the type ${kind.slice("[object ".length, -1)}; ${advice}`,
  );
}

/** The client computes with times before the service sees them, and JavaScript would convert any type for that. */
function withCheckedTypes<Options extends object>(options: Options): Options {
  for (const option of Object.keys(options)) {
    const value = (options as Record<string, Partial<AbortSignal> | undefined>)[option];
    if (option.endsWith("Ms") && value !== undefined && typeof value !== "number") {
      throw failure(
        "invalid",
        `${option} must be a number of milliseconds; convert a string with Number(), and a Temporal.Duration with .total("milliseconds")`,
      );
    }
    if (option === "signal" && value && typeof value.aborted !== "boolean")
      throw failure("invalid", "signal must be an AbortSignal; if you have an AbortController, pass its .signal");
  }
  return options;
}

/** Like `optionsOf`, for the calls whose options the service never sees, and so cannot check. */
export function settingsOf<Options extends object>(call: string, given: Options, known: (keyof Options)[]): Options {
  const options = optionsOf(given, `${call} takes { ${known.join(", ")} }`);
  const unknown = Object.keys(options).find((option) => !known.includes(option as keyof Options));
  if (unknown === undefined) return options;
  throw failure("invalid", `${call} has no option ${unknown}; check its spelling, and pass only ${known.join(", ")}`);
}

/** The service's field for each option. */
const FIELDS = new Map([
  ["ttlMs", "ttl"],
  ["maxHoldMs", "max_hold"],
  ["keepForMs", "keep_for"],
  ["value", "word"],
  ["shared", "shared"],
  ["permits", "permits"],
  ["of", "of"],
  ["priority", "priority"],
  ["payload", "payload"],
  ["cron", "schedule"],
  ["timeZone", "time_zone"],
  ["localTimeZone", "local_time_zone"],
  ["attempts", "attempts"],
  ["retryPauseMs", "retry_pause"],
  ["allowedDelayMs", "allowed_delay"],
  ["tick", "tick_unix_ms"],
]);

/** Translates options into the fields of a request, except for those of the wait. The service checks their values. */
export function toFields(options: object, fields: Record<string, unknown> = {}): Record<string, unknown> {
  for (const option of Object.keys(options)) {
    if (option === "waitMs" || option === "signal") continue;
    const value = (options as Record<string, unknown>)[option];
    const field = FIELDS.get(option);
    if (!field)
      throw failure(
        "invalid",
        `there is no option ${option}; check its spelling, and note that the options for times end in Ms, as in ttlMs and waitMs`,
      );
    if (value === undefined) continue;
    fields[field] = option.endsWith("Ms") ? toSpan(value as number) : value;
  }
  return fields;
}

export function toSpan(milliseconds: number): string {
  if (Number.isFinite(milliseconds) && milliseconds >= 0) return `${Math.ceil(milliseconds)}ms`;
  throw failure("invalid", `a time must be a number of milliseconds, 0 or more, but the call got ${milliseconds}`);
}

// What the cases and the drivers send each other, as one line of JSON each. A driver is a small program that uses one
// client as an application would.

export interface Options {
  ttlMs?: number;
  waitMs?: number;
  maxHoldMs?: number;
  shared?: boolean;
  permits?: number;
  of?: number;
  value?: string;
  payload?: unknown;
  cron?: string;
  attempts?: number;
  retryPauseMs?: number;
  allowedDelayMs?: number;
  succeedAfterStop?: boolean;
  keepError?: boolean;
}

/** Where a client connects. */
export interface Target {
  url: string;
  /** Further services. */
  others?: string[];
  /** `url` is that of a store, for a private service. */
  isStore?: boolean;
  metricGroups?: string[];
  token?: string;
  /** How listings name the client. */
  label?: string;
  /** A file with the certificate to trust. */
  ca?: string;
}

/**
 * Begins a call. `scoped` is `await using` or try-with-resources; in Java it learns of a loss by a callback. In `future`
 * and `task`, Java's work returns a `CompletableFuture` or a `FutureTask`. `cancelMany` cancels 1,000 calls at random
 * moments, and returns how many got no lock. For `several`, spaces separate the names, and commas the fences.
 * `unconvertible` is `once`, where `result` names a value without JSON. `nested` takes a lock inside itself,
 * and `fence` returns the fence of a lock. `stacked` takes the locks of its names, which spaces separate, each inside
 * the one before, and works inside the last. The name "linger" makes a block go on for 3 s after the next one.
 * `unstoppable` is `once` with work that never looks at its lease, its signal or an interrupt, and only takes the step `return`.
 * `onceInOnce` calls `once` inside the work of the key "outer". `crowd` holds another lock while 200 callers ask twice
 * for a busy one and a further caller uses a free one. It returns the longest wait of the crowd, in milliseconds.
 */
export interface Start extends Target {
  do:
    | "withLock"
    | "scoped"
    | "several"
    | "campaign"
    | "once"
    | "onceInOnce"
    | "unstoppable"
    | "unconvertible"
    | "nested"
    | "stacked"
    | "fence"
    | "leader"
    | "holders"
    | "metrics"
    | "lead"
    | "schedule"
    | "future"
    | "task"
    | "crowd"
    | "cancelMany";
  name: string;
  options: Options;
}

/**
 * `block` keeps the work's thread busy for `ms`, and then checks the lease without yielding. `crash` throws Java's
 * `Error`. `throwOther` throws a bare `Throwable`, or an object without a prototype.
 */
export type Step =
  | { do: "return"; result: string }
  | { do: "block"; ms: number }
  | { do: "throw" | "crash" | "throwOther" | "check" | "cancel" };

export type Command = { id: number } & (Start | Step);

export interface Event {
  id: number;
  event: "held" | "lost" | "checked" | "returned" | "failed";
  /** In milliseconds since 1970. */
  at: number;
  /** The digits, or the code of the error that reading the fence throws. */
  fence?: string;
  term?: string;
  slots?: number[];
  /** In milliseconds since 1970. */
  tick?: number;
  attempt?: number;
  holds?: boolean;
  result?: string;
  /** The error's class without `Error` or `Exception`; `Work` and `Cancelled` for those that a step causes. */
  error?: string;
  code?: string;
  message?: string;
  httpStatus?: number;
  /** With `Busy`: the lock, and its holder's `client` and `since` in milliseconds. */
  busy?: [string, string, number];
}

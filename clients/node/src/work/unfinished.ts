// Work can return something that has not run yet. An Observable is run to its end, and the rest is refused.
//
// Refusing an Observable too would repeat the charge in `from(charge())` at each retry, since that has already begun.

import { type FencepostError, failure } from "../errors.js";
import { forwardAbort } from "../runtime/activities.js";

/** An Observable, such as one of RxJS. If the work returns one, the call subscribes to it, and takes its last value. */
export interface Observable<T> {
  subscribe(observer: object): unknown;
  forEach(next: (value: T) => void): Promise<unknown>;
  /** A Subject is a value like any other, because subscribing to it starts no work. What its `pipe` returns is run. */
  readonly next?: never;
}

/** Returns the result of work that has returned `value`. An abort of the lease's signal stops an Observable. */
export function finished<T>(value: T | Observable<T>, held?: unknown): T | Promise<T> {
  if (probe(isObservable, value)) return lastValue(value as Observable<T>, Object(held).signal).then(finished<T>);
  for (const each of Array.isArray(value) ? value : [value]) {
    const problem = probe(whatHasNotRun, each);
    if (problem) throw notRun(problem);
  }
  return value as T;
}

/** A proxy can throw when we look at it, which must not make finished work count as failed. */
function probe<Answer>(question: (value: unknown) => Answer, value: unknown): Answer | undefined {
  try {
    return question(value);
  } catch {
    return undefined;
  }
}

/** A lock's work may return a function, but as a stored result, it can only be a call that somebody has forgotten. */
export function refuseFunction<T>(value: T): T {
  if (typeof value === "function") throw notRun("a function instead of running it; call it inside the work");
  return value;
}

/** Describes a value that stands for work which has not run, in words that follow "the work has returned". */
export function whatHasNotRun(value: unknown): string | undefined {
  if (typeof value !== "object" || value === null) return undefined;
  if (isGenerator(value)) return "a generator instead of running it; consume it inside the work";
  if (Object(value)[Symbol.toStringTag] === "Iterator Helper")
    return "a lazy iterator instead of running it; add .toArray()";
  if (isObservable(value)) return "an Observable in a list instead of running it; return forkJoin(list)";
  if (isQuery(value))
    return "a query instead of running it; await each query, and add .execute() if your library needs that";
  const isEffect =
    hasPlainMethods<{ pipe(): unknown; toJSON(): unknown }>(value, "pipe", "toJSON") &&
    Object(value.toJSON())._id === "Effect";
  return isEffect ? "an Effect instead of running it; return Effect.runPromise(effect)" : undefined;
}

function notRun(problem: string): FencepostError {
  return failure("invalid", `the work has returned ${problem}`);
}

/** Whether `value` is an Observable or a Subject. */
export function isSubscribable(value: unknown): value is object {
  return typeof value === "object" && hasPlainMethods<Observable<unknown>>(value, "subscribe", "forEach");
}

/** In RxJS 7, the result of `subject.pipe(…)` is a Subject too, but one with a `source`, which it has yet to run. */
function isObservable<T>(value: T | Observable<T>): value is Observable<T> {
  if (!isSubscribable(value)) return false;
  return !hasPlainMethods<Iterator<T>>(value, "next") || isSubscribable(Object(value).source);
}

/** A getter is no method, and is not called: the value may be the user's own, with a getter such as `next`. */
function hasPlainMethods<Shape>(value: unknown, ...names: (keyof Shape & string)[]): value is Shape {
  const object = Object(value);
  const { __lookupGetter__: getterOf } = Object(Object.prototype);
  return names.every((name) => !getterOf.call(object, name) && typeof object[name] === "function");
}

/** It also recognizes those that TypeScript and Babel emulate, but not a test's mock that has every method. */
function isGenerator(value: object): boolean {
  if (!hasPlainMethods<Generator>(value, "next", "throw")) return false;
  return (Object(value)[Symbol.asyncIterator] ?? value[Symbol.iterator])?.call(value) === value;
}

/** The builders of Kysely and TypeORM don't run when they are awaited, and no library's lazy query does in an array. */
function isQuery(value: object): boolean {
  if (hasPlainMethods<PromiseLike<unknown>>(value, "then")) {
    return (
      "toSQL" in value || Object(value)[Symbol.toStringTag] === "PrismaPromise" || Object(value).executed === false
    );
  }
  return (
    hasPlainMethods<{ execute(): unknown }>(value, "execute") &&
    ("toOperationNode" in value || "getQueryAndParameters" in value)
  );
}

async function lastValue<T>(observable: Observable<T>, signal: AbortSignal | undefined): Promise<T> {
  signal?.throwIfAborted();
  const { promise, resolve, reject } = Promise.withResolvers<T>();
  let last: T;
  const next = (value: T) => {
    last = value;
  };
  const subscription = observable.subscribe({ next, error: reject, complete: () => resolve(last) });
  const unlink = forwardAbort([signal], { abort: reject });
  try {
    return await promise;
  } finally {
    unlink();
    Object(subscription).unsubscribe?.();
  }
}

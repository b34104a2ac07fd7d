import { types } from "node:util";
import { failure } from "../errors.js";
import { optionsOf } from "../options.js";
import type { Observable } from "./unfinished.js";

/** The function that you pass to a call such as `withLock`. It gets the lease, and the lock is held until it ends. */
export type Work<Held, T> = (held: Held) => Returned<T>;

/** What work can return: its result, or a promise or an Observable of it. */
export type Returned<T> = T | Observable<T> | PromiseLike<T | Observable<T>>;

/**
 * The last argument of a call without options: the work. The rest of this type lets a subclass or a test double have
 * only the form with options.
 */
export type OnlyWork<Options, Held, T> = [work: Work<Held, T> & Options, ...none: never[]];

const GENERATOR = "the work is a generator, whose body would run only after the release; consume it inside the work";

/** Returns the options and the work of a call whose options may be left out. */
export function optionsAndWork<Options extends object, Held, T>(
  first: Options,
  second: Work<Held, T> | undefined,
): [Options, Work<Held, T>] {
  const work = workOf(first, second);
  return [optionsOf(second ? first : undefined), work];
}

/** Returns the work of such a call, which comes first if there are no options. */
export function workOf<Given>(first: object, second: Given | undefined): Given {
  const work = second === undefined ? first : second;
  if (typeof work !== "function") {
    throw failure("invalid", "the work is not a function; pass the name, then any options, and then the work");
  }
  if (types.isGeneratorFunction(work)) throw failure("invalid", GENERATOR);
  return work as Given;
}

/** For the calls that only take a lock. They would keep it, and never run the work. */
export function refuseWork(call: string, advice: string, ...given: unknown[]): void {
  if (given.some((each) => typeof each === "function")) {
    throw failure("invalid", `${call} runs no function, so it has taken no lock; ${advice}`);
  }
}

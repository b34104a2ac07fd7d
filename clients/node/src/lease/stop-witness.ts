// Tells whether the work of `once` may have seen its signal abort. Work that has cannot count as done, since it may have
// returned early. Most work hands the signal to a step that has long ended when a pause of the process costs the lease.

import { getEventListeners } from "node:events";

/** Watches `signal` from now on. The returned function tells whether anybody has heard of its abort, or has asked. */
export function witnessStop(signal: AbortSignal): () => boolean {
  const inherited = (name: string) => Reflect.get(Object.getPrototypeOf(signal), name, signal);
  let wasSeen = false;
  for (const name of ["aborted", "reason", "throwIfAborted"]) {
    const get = () => {
      wasSeen ||= inherited("aborted");
      return inherited(name);
    };
    Object.defineProperty(signal, name, { get, configurable: true });
  }

  signal.addEventListener("abort", () => {
    wasSeen ||= !showsLinks() || getEventListeners(signal, "abort").length > 1 || isLinked(signal);
  });
  return () => wasSeen;
}

/** `AbortSignal.any` adds no listener, and only sets this property, which newer releases of Node declare in advance. */
function isLinked(signal: AbortSignal): boolean {
  const key = Object.getOwnPropertySymbols(signal).find(({ description }) => description === "kDependantSignals");
  return key !== undefined && Reflect.get(signal, key) !== undefined;
}

/** Node doesn't promise that property, and other runtimes lack it. Without it, every abort has to count as seen. */
function showsLinks(): boolean {
  const { signal } = new AbortController();
  AbortSignal.any?.([signal]);
  return isLinked(signal);
}

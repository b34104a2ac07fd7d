// A timer, a connection or a process keeps the values that every AsyncLocalStorage had when it was created, such as a tenant
// or a trace. Ours serve all callers, so they must not get those of the one that happened to need them first.

import { AsyncLocalStorage } from "node:async_hooks";

/** Calls a function in the context in which this package was loaded. */
export const inSharedContext = AsyncLocalStorage.snapshot();

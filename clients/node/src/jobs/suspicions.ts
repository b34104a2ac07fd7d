// Warns of two uses of `schedule` and `lead` that are probably mistakes, although a program can mean them.

import { warn } from "../errors.js";
import { isInMemory, type Service } from "../service/service.js";

export class Suspicions {
  /** The calls that have not ended. */
  readonly #calls = new Set<{ name: string; signal: AbortSignal | undefined }>();
  #hasWarnedOfMemory = false;

  /** Counts the call as running until its `signal` aborts or the result is disposed. */
  watch(call: "schedule" | "lead", name: string, signal: AbortSignal | undefined, service: Service): Disposable {
    if (isInMemory(service) && process.env.NODE_ENV === "production" && !this.#hasWarnedOfMemory) {
      this.#hasWarnedOfMemory = true;
      warn(
        `${call} was called for ${name} on a memory: store, which no other process sees, so each process will do the ` +
          "work; if you run more than one, open a store that they share, such as Redis or PostgreSQL",
      );
    }
    if (this.#calls.values().some((other) => other.name === name && !other.signal?.aborted)) {
      warn(
        `${call} was called for ${name} while an earlier call for that name still runs on this client, so either one ` +
          "may do the work; after a hot reload, abort the signal of the earlier call, or its old code goes on",
      );
    }
    const entry = { name, signal };
    this.#calls.add(entry);
    return { [Symbol.dispose]: () => this.#calls.delete(entry) };
  }
}

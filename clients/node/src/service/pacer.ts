// Spreads a burst of HTTP requests out. Thousands at once would each open a connection, and a renewal would then wait
// behind them all until its lease is lost (R1). A fixed limit on connections would not do, since waiters keep theirs.

import { AsyncLocalStorage } from "node:async_hooks";
import { Alarm } from "../runtime/alarm.js";
import type { Exchange, RawResponse } from "./exchange.js";

/** At most this many requests are young at a time. Most end while they are, and pass their connection to the next. */
const MAX_YOUNG = 100;
/**
 * A request is young for this long, after which it probably waits for a lock. With a shorter time, slow replies would
 * count as waits, and an overloaded service would get ever more connections.
 */
const YOUNG_MS = 200;

export class Pacer {
  readonly #waiting = new Set<() => void>();
  #young = 0;

  /** Calls `start` as soon as there is room. A request that is cancelled before then is never sent. */
  send(start: () => Exchange): Exchange {
    if (this.#young < MAX_YOUNG) return this.#count(start());

    const { promise: response, resolve, reject } = Promise.withResolvers<RawResponse>();
    const { promise: untilSent, resolve: noteSent } = Promise.withResolvers<void>();
    let started: Exchange | undefined;
    // Another caller's request makes the room, and tracing would count ours as that caller's.
    const begin = AsyncLocalStorage.bind(() => {
      started = this.#count(start());
      noteSent();
      resolve(started.response);
    });
    const drop = (reason: Error) => {
      this.#waiting.delete(begin);
      reject(reason);
    };
    this.#waiting.add(begin);
    return {
      response,
      untilSent,
      cancel: () => (started ? started.cancel() : drop(new Error("cancelled"))),
      destroy: (reason) => (started ? started.destroy(reason) : drop(reason)),
    };
  }

  #count(exchange: Exchange): Exchange {
    this.#young++;
    const { promise: grownUp, resolve } = Promise.withResolvers<unknown>();
    const alarm = new Alarm("request", YOUNG_MS, () => resolve(undefined));
    exchange.response.then(resolve, resolve);
    void grownUp.then(() => {
      alarm.cancel();
      this.#young--;
      this.#startNext();
    });
    return exchange;
  }

  #startNext(): void {
    const [begin] = this.#waiting;
    if (!begin) return;
    this.#waiting.delete(begin);
    begin();
  }
}

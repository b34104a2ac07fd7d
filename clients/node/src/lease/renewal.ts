// Renews leases in batches. The renewals that a client asks for at the same moment go to their service in one request,
// and each gets its own outcome. The watchdogs' alarms see to it that they ask at the same moment.

import type { Endpoint } from "../service/endpoint.js";
import { RENEWALS } from "../service/exchange.js";
import { noLease, type Validity } from "../service/grant.js";
import { errorOf } from "../service/problems.js";
import type { Reply, Transport } from "../service/transport.js";

/** The service's limit for one request. */
const MAX_NAMES = 1000;
/** In characters of JSON. A proxy that lets the largest result of `once` pass also accepts such a batch. */
const MAX_LENGTH = 80_000;
/** The service replies after this share of the timeout, so that one slow lease cannot fail the others (R1). */
const WITHIN_SHARE = 7 / 8;

/** How a batch names a lease. */
interface Entry {
  locks?: readonly string[];
}

interface Waiter {
  renewal: Renewal;
  resolve(validity: Validity): void;
  reject(error: unknown): void;
}

/** The batches that are still collecting renewals, by their client and their key. */
const collecting = new WeakMap<Transport, Map<string, Batch>>();

/** The renewals of one lease. */
export class Renewal {
  readonly endpoint: Endpoint;
  readonly entry: Entry;
  readonly names: number;
  readonly length: number;

  /** `identity` has the fields by which the lease's other requests name it. */
  constructor(endpoint: Endpoint, identity: object) {
    this.endpoint = endpoint;
    this.entry = entryOf(endpoint, identity);
    this.names = this.entry.locks?.length ?? 1;
    this.length = JSON.stringify(this.entry).length + 1;
  }

  request(timeoutMs: number): Promise<Validity> {
    const { transport, index } = this.endpoint;
    const batches = collecting.get(transport) ?? new Map<string, Batch>();
    collecting.set(transport, batches);
    // A batch has the shortest timeout of its leases, so only those with similar ones share it.
    const key = `${index} ${Math.floor(Math.log2(timeoutMs))}`;
    let batch = batches.get(key);
    if (!batch?.hasRoomFor(this)) {
      const fresh = new Batch(this.endpoint);
      void Promise.resolve().then(() => {
        batches.delete(key);
        return fresh.send();
      });
      batches.set(key, fresh);
      batch = fresh;
    }
    return batch.add(this, timeoutMs);
  }
}

class Batch {
  readonly #endpoint: Pick<Endpoint, "transport" | "service" | "index">;
  readonly #waiters: Waiter[] = [];
  #names = 0;
  #length = 0;
  #timeoutMs = Infinity;

  constructor({ transport, service, index }: Endpoint) {
    this.#endpoint = { transport, service, index };
  }

  hasRoomFor(renewal: Renewal): boolean {
    return this.#names + renewal.names <= MAX_NAMES && this.#length + renewal.length <= MAX_LENGTH;
  }

  add(renewal: Renewal, timeoutMs: number): Promise<Validity> {
    this.#names += renewal.names;
    this.#length += renewal.length;
    this.#timeoutMs = Math.min(this.#timeoutMs, timeoutMs);
    return new Promise((resolve, reject) => this.#waiters.push({ renewal, resolve, reject }));
  }

  async send(): Promise<void> {
    const { transport, service } = this.#endpoint;
    const timeoutMs = this.#timeoutMs;
    const leases = this.#waiters.map(({ renewal }) => renewal.entry);
    const fields = { within: `${Math.ceil(timeoutMs * WITHIN_SHARE)}ms`, leases };
    try {
      const { body, sent } = await transport.send(service, { path: RENEWALS, fields, isBatch: true, timeoutMs });
      if (!Array.isArray(body.leases) || body.leases.length !== leases.length) throw noLease();
      for (const [index, waiter] of this.#waiters.entries()) this.#settle(waiter, body.leases[index], sent);
    } catch (error) {
      for (const waiter of this.#waiters) this.#fail(waiter, error);
    }
  }

  #settle(waiter: Waiter, { remaining_ms, problem }: Reply["body"], sent: Reply["sent"]): void {
    const { endpoint } = waiter.renewal;
    if (typeof remaining_ms === "number") {
      endpoint.noteSuccess();
      waiter.resolve({ validityMs: remaining_ms, sent });
    } else {
      this.#fail(waiter, errorOf({ ...(problem as object) }, endpoint.name) ?? noLease());
    }
  }

  #fail({ renewal, reject }: Waiter, error: unknown): void {
    reject(renewal.endpoint.noteFailure(error, this.#endpoint.index));
  }
}

function entryOf({ collection, name }: Endpoint, identity: object): Entry {
  switch (collection) {
    case "leases":
      return identity;
    case "once":
      return { ...identity, once: name } as Entry;
    case "elections":
      return { ...identity, election: name } as Entry;
    // A job's lease is that of its lock.
    case "jobs":
    case "locks":
      return { ...identity, locks: [name] };
  }
}

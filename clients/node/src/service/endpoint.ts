import { FencepostError, failure, hasCode, invalidName, messageOf, UnavailableError } from "../errors.js";
import type { Service } from "./service.js";
import { hasTimedOut, isLongerThan, type Reply, type Request, type Sender, type Transport } from "./transport.js";

/** The service's limit. It closes the connection for a much longer name, which would look like an outage. */
const MAX_NAME_BYTES = 512;

/**
 * Requests about one lock, election, key or job, or about several locks, for which `name` is only a description. They go
 * to one service until it fails, and then to the next.
 */
export class Endpoint implements Sender {
  readonly transport: Transport;
  readonly name: string;
  readonly collection: Collection;
  #index: number;
  #query: string | undefined;
  /** Why the store has failed, if that was the latest reply. */
  #storeProblem: string | undefined;

  constructor(transport: Transport, collection: Collection, name: string) {
    if (collection !== "leases") checkName(name);
    this.transport = transport;
    this.name = name;
    this.collection = collection;
    this.#index = transport.preferred;
  }

  /** The name of the lock behind this endpoint. */
  get lock(): string {
    return this.collection === "once" ? `once/${this.name}` : this.name;
  }

  /** The index of the service that gets the next request. */
  get index(): number {
    return this.#index;
  }

  get service(): Service {
    return this.transport.services[this.#index] as Service;
  }

  get(): Promise<Reply> {
    return this.failOver(() => this.transport.send(this.service, { path: this.#path("") }, this));
  }

  post(operation: string, fields: object, options: Partial<Request> = {}): Promise<Reply> {
    const { timeoutMs, stop, needsProtocol, isInBackground, fieldsAfterStart } = options;
    const isBatch = this.collection === "leases";
    const path = this.#path(`/${operation}`);
    const request = { path, fields, isBatch, timeoutMs, stop, needsProtocol, isInBackground, fieldsAfterStart };
    return this.transport.send(this.service, request, this);
  }

  noteSuccess(): void {
    this.#storeProblem = undefined;
  }

  /** Moves on from the service at `index`, if another may help. Returns the error to report. */
  noteFailure(error: unknown, index: number): unknown {
    if (anotherServiceMayHelp(error)) {
      this.#index = (index + 1) % this.transport.services.length;
      if (error instanceof UnavailableError) this.transport.preferred = this.#index;
    }
    return this.#withStoreProblem(error);
  }

  /** Repeats `attempt` at once with each other service. */
  async failOver<T>(attempt: () => Promise<T>, options: { waitsForStore?: boolean } = {}): Promise<T> {
    for (let count = 1; ; count++) {
      try {
        return await attempt();
      } catch (error) {
        if (!this.hasServiceLeft(error, count, options)) throw error;
      }
    }
  }

  /** Whether to ask the next service, after `asked` of them have failed. */
  hasServiceLeft(error: unknown, asked: number, options: { waitsForStore?: boolean }): boolean {
    return anotherServiceMayHelp(error) && asked < this.servicesToTry(error, options);
  }

  /**
   * Returns how many of the services are worth an attempt. A private one is listed twice, which also outlasts a brief
   * stall of its store. For `once` and for a release, which wait for the store anyway, that would double the wait.
   */
  servicesToTry(error: unknown, { waitsForStore = this.collection === "once" } = {}): number {
    const hasWaited = hasTimedOut(error) || (waitsForStore && hasCode(error, "unavailable"));
    return hasWaited && this.service.isPrivate ? 1 : this.transport.services.length;
  }

  /** The last attempt of a series often ends before a store that hangs has failed again, and would blame the service. */
  #withStoreProblem(error: unknown): unknown {
    if (hasTimedOut(error)) {
      return this.#storeProblem ? failure(error.code, `${this.#storeProblem}; a retry timed out`, error.cause) : error;
    }
    this.#storeProblem = hasCode(error, "unavailable") ? messageOf(error) : undefined;
    return error;
  }

  #path(suffix: string): string {
    if (this.collection === "leases") return `leases${suffix}`;
    // In the path, a proxy could change the name.
    this.#query ??= `?name=${encodeURIComponent(this.name)}`;
    return `${this.collection}/-${suffix}${this.#query}`;
  }
}

export type Collection = "locks" | "elections" | "once" | "jobs" | "leases";

/** Refuses a name that no request can carry. The service checks the rest. */
export function checkName(name: string): void {
  if (typeof name !== "string" || !name.isWellFormed()) {
    throw invalidName("a name must be a string of valid Unicode");
  }
  if (isLongerThan(name, MAX_NAME_BYTES)) {
    throw invalidName(`the name has ${Buffer.byteLength(name)} bytes; the limit is ${MAX_NAME_BYTES}`);
  }
}

/** On ZooKeeper, only the granting service renews a lease, and the others answer `unsupported`. */
function anotherServiceMayHelp(error: unknown): boolean {
  return error instanceof UnavailableError || (error instanceof FencepostError && error.code === "unsupported");
}

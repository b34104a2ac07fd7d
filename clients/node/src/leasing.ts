import { type Acquisition, acquire, type Extras } from "./acquire.js";
import { Activities } from "./activities.js";
import type { Endpoint } from "./endpoint.js";
import { warn } from "./errors.js";
import { type Grant, parseGrant } from "./grant.js";
import { RenewedLease } from "./lease.js";
import { NestingCheck } from "./nesting.js";
import { type AcquireOptions, type LockOptions, toFields } from "./options.js";
import type { ReleaseOperation } from "./release.js";
import type { Reply } from "./transport.js";
import type { Part } from "./watchdog-group.js";

/** The steps that all calls of one client share: wait for a grant, and start its lease. */
export class Leasing {
  readonly activities = new Activities();
  readonly nesting = new NestingCheck();
  /** How listings name the client. */
  readonly label: string;
  #hasWarnedOfServiceDeath = false;

  constructor(label: string) {
    this.label = label;
  }

  /** Waits for a lease. */
  acquire<T, Options extends AcquireOptions>(
    endpoint: Endpoint,
    operation: Acquisition<T>["operation"],
    { waitMs, signal, ...others }: Options,
    accept: Acquisition<T>["accept"],
    extras: Extras = {},
  ): Promise<T> {
    const { names } = extras;
    const fields = Object.assign(
      toFields(others),
      { client: this.label },
      names && { names },
      names && waitMs && { queue: false },
    );
    const discard = (result: T) => (result instanceof RenewedLease ? result.release() : undefined);
    const activities = this.activities;
    const wait = acquire({ activities, endpoint, operation, fields, accept, discard, ...extras }, waitMs, signal);
    const { permits = Infinity, of = 0 }: LockOptions = others as object;
    // A nested call is no deadlock if it doesn't wait, or if the semaphore has room for its permits a second time.
    const fitsTwice = 2 * permits <= of;
    return waitMs === 0 || names || fitsTwice ? wait : this.nesting.watch(endpoint.lock, wait);
  }

  /** Starts the lease that a reply grants. */
  hold(endpoint: Endpoint, reply: Reply, releaseOperation: ReleaseOperation, fields = {}): Promise<RenewedLease> {
    const grant = parseGrant(reply);
    return this.start(endpoint, grant, releaseOperation, { owner: grant.owner, ...fields });
  }

  start(
    endpoint: Endpoint,
    grant: Grant,
    releaseOperation: ReleaseOperation,
    identity: object,
    parts?: Part[],
  ): Promise<RenewedLease> {
    if (grant.endsWithService && !this.#hasWarnedOfServiceDeath) {
      this.#hasWarnedOfServiceDeath = true;
      warn(
        "if the service dies, its store frees all locks before their holders notice; " +
          "check fences at the resource, or use a store with TTLs",
      );
    }
    return new RenewedLease(endpoint, grant, releaseOperation, identity, parts).start(this.activities);
  }
}

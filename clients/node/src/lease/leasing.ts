import { warn } from "../errors.js";
import { type AcquireOptions, type LockOptions, toFields } from "../options.js";
import { Activities } from "../runtime/activities.js";
import type { Endpoint } from "../service/endpoint.js";
import { type Grant, parseGrant } from "../service/grant.js";
import type { Reply } from "../service/transport.js";
import { NestingCheck } from "../work/nesting.js";
import { type Acquisition, acquire, type Extras } from "./acquire.js";
import { RenewedLease } from "./lease.js";
import type { ReleaseOperation } from "./release.js";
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
    options: Options,
    accept: Acquisition<T>["accept"],
    extras: Extras = {},
  ): Promise<T> {
    const { waitMs = Infinity, signal, permits = Infinity, of = 0 }: LockOptions = options;
    const fields = toFields(options, { wait: "", client: this.label });
    if (extras.names) fields.names = extras.names;
    if (extras.names && waitMs > 0) fields.queue = false;
    const wait = acquire({ activities: this.activities, endpoint, operation, fields, waitMs, extras, accept }, signal);
    // A nested call is no deadlock if it doesn't wait, or if the semaphore has room for its permits a second time.
    const fitsTwice = 2 * permits <= of;
    return waitMs === 0 || extras.names || fitsTwice ? wait : this.nesting.watch(endpoint.lock, wait);
  }

  /** Returns the lease that a reply grants. */
  leaseOf(endpoint: Endpoint, reply: Reply, releaseOperation: ReleaseOperation, fields?: object): RenewedLease {
    const grant = parseGrant(reply);
    const { owner } = grant;
    return this.newLease(endpoint, grant, releaseOperation, fields ? { owner, ...fields } : { owner });
  }

  newLease(
    endpoint: Endpoint,
    grant: Grant,
    releaseOperation: ReleaseOperation,
    identity: object,
    parts?: Part[],
  ): RenewedLease {
    if (grant.endsWithService && !this.#hasWarnedOfServiceDeath) {
      this.#hasWarnedOfServiceDeath = true;
      warn(
        "if the service dies, its store frees all locks before their holders notice; " +
          "check fences at the resource, or use a store with TTLs",
      );
    }
    return new RenewedLease(endpoint, grant, releaseOperation, identity, parts);
  }
}

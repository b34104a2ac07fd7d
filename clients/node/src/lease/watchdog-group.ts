import { type LeaseLostError, reasonOf } from "../errors.js";
import type { Endpoint } from "../service/endpoint.js";
import type { Grant } from "../service/grant.js";
import type { Hold } from "../service/meter.js";
import { type Watch, Watchdog } from "./watchdog.js";

/** One of the leases behind several locks. It has all of them if the store can grant them in one step, and else one. */
export interface Part {
  grant: Grant;
  identity: { owner: string; locks: [string, ...string[]] };
}

/**
 * Watches the leases of several locks. The holder learns of the first loss, but each lease has a watchdog of its own, so
 * the others stay held until the work has ended. Each also counts by itself in the metrics.
 */
export class WatchdogGroup implements Watch {
  /** Called when the last lease is lost. */
  onLoss: Watch["onLoss"];
  hasGivenUp = false;
  readonly #watchdogs: Watchdog[];
  readonly #holds: (Hold | undefined)[];
  readonly #aborter = new AbortController();
  #loss: LeaseLostError | undefined;

  constructor(endpoint: Endpoint, parts: readonly Part[]) {
    this.#watchdogs = parts.map(({ grant, identity }) => new Watchdog(endpoint, identity, grant));
    this.#holds = parts.map(({ grant, identity }) => endpoint.service.meter?.begin(identity.locks[0], grant, "lock"));
  }

  get needsConfirmation(): boolean {
    return this.#watchdogs.some((watchdog) => watchdog.needsConfirmation);
  }

  async confirm(): Promise<void> {
    await Promise.all(this.#watchdogs.map((watchdog) => watchdog.confirm()));
  }

  start(): void {
    let intact = this.#watchdogs.length;
    for (const [index, watchdog] of this.#watchdogs.entries()) {
      watchdog.start();
      watchdog.onLoss = (loss) => {
        this.#loss ??= loss;
        this.#holds[index]?.end(this.hasGivenUp ? undefined : reasonOf(loss));
        if (--intact === 0) this.onLoss?.(loss);
        this.abort(loss);
      };
    }
  }

  mute(): void {
    for (const watchdog of this.#watchdogs) watchdog.mute();
  }

  stop(): void {
    for (const watchdog of this.#watchdogs) watchdog.stop();
  }

  giveUp(): void {
    this.hasGivenUp = true;
    for (const watchdog of this.#watchdogs) watchdog.giveUp();
  }

  abort(reason: unknown): void {
    this.#aborter.abort(reason);
  }

  poll(): LeaseLostError | undefined {
    for (const watchdog of this.#watchdogs) this.#loss ??= watchdog.poll();
    return this.#loss;
  }

  /** How long any of the locks is still held. */
  get remainingMs(): number {
    return Math.max(...this.#watchdogs.map((watchdog) => watchdog.remainingMs));
  }

  get longestValidityMs(): number {
    return Math.max(...this.#watchdogs.map((watchdog) => watchdog.longestValidityMs));
  }

  get signal(): AbortSignal {
    this.poll();
    return this.#aborter.signal;
  }

  async renewNow(): Promise<void> {
    await Promise.all(this.#watchdogs.map((watchdog) => watchdog.renewNow()));
  }

  /** Ends the leases in the metrics. A release reports one loss at most, and not of which lease. */
  endHolds(reason?: string): void {
    this.#holds[0]?.end(reason);
    for (const hold of this.#holds) hold?.end();
  }
}

import { AsyncResource } from "node:async_hooks";
import { FencepostError, LeaseLostError, markCausedByClose, messageOf } from "../errors.js";
import { Alarm } from "../runtime/alarm.js";
import { RETRY_MS } from "../runtime/stopwatch.js";
import type { Endpoint } from "../service/endpoint.js";
import { type Grant, noticeMsOf, type Validity } from "../service/grant.js";
import { TIMEOUT_MS } from "../service/transport.js";
import { Renewal } from "./renewal.js";

/** Near `maxHoldMs` each renewal grants less, and the pauses would shrink to nothing. */
const MIN_PAUSE_MS = 10;
/** A renewal can come up to this share of its pause early, to join a batch. */
const EARLY_SHARE = 1 / 8;

/** What a lease needs of its watchdog, or of a group of them: all its public members. */
export type Watch = Pick<Watchdog, keyof Watchdog>;

/**
 * Renews one lease, and reports its loss at the deadline at the latest, whatever the network does. A single alarm calls
 * `#tick` at the next renewal or at the deadline, whichever comes first. `#tick` never awaits a renewal, so a request
 * that hangs cannot delay the report.
 */
export class Watchdog {
  /** Called at the loss, before the signal aborts. */
  onLoss: ((loss: LeaseLostError) => void) | undefined;
  /** Whether the client has closed and stopped waiting for the holder. */
  hasGivenUp = false;
  /** The most that the service has granted at a time, which is about the TTL. */
  longestValidityMs: number;
  readonly #endpoint: Endpoint;
  readonly #identity: object;
  readonly #noticeMs: number;
  readonly #endsWithService: boolean;
  /** The signal's listeners belong to the holder, whereas a shared timer or another caller causes the abort. */
  readonly #context = new AsyncResource("FencepostLease");
  /** Created at its first use, because most leases are released before. */
  #renewal: Renewal | undefined;
  /** Created at its first use, because most work never reads the signal. */
  #aborter: AbortController | undefined;
  #grant: Validity;
  /** When the next renewal is due, counted from `#grant.sent`. Infinite during a renewal. */
  #renewAtMs = Infinity;
  /** How much earlier it may come. It is a power of two, so that leases with similar pauses have the same. */
  #gridMs = 1;
  #lastError: unknown;
  #loss: LeaseLostError | undefined;
  #alarm: Alarm | undefined;
  #running = false;
  #isMuted = false;

  /** `identity` has the fields by which requests name the lease. */
  constructor(endpoint: Endpoint, identity: object, grant: Grant) {
    this.#endpoint = endpoint;
    this.#identity = identity;
    this.#noticeMs = noticeMsOf(grant);
    this.#endsWithService = grant.endsWithService;
    this.#grant = grant;
    this.longestValidityMs = grant.validityMs;
  }

  /** After a wait, the client does not know when the lease began. Then it must `confirm` the lease before `start`. */
  get needsConfirmation(): boolean {
    return this.#grant.sent.elapsedMs > this.#grant.validityMs / 3;
  }

  async confirm(): Promise<void> {
    this.#grant = await this.#endpoint.failOver(() => this.#requestRenewal(TIMEOUT_MS));
  }

  start(): void {
    this.#accept(this.#grant);
    this.#running = true;
    this.#tick();
    if (this.#loss) throw this.#loss;
  }

  /** The renewals go on, but a loss no longer aborts the signal. */
  mute(): void {
    this.#isMuted = true;
  }

  /** Ends the renewals. A deadline that passes from now on is no loss. */
  stop(): void {
    this.poll();
    this.#running = false;
    this.#alarm?.cancel();
  }

  /** Ends the renewals, and reports a loss, because the client has closed. */
  giveUp(): void {
    this.hasGivenUp = true;
    this.#lose(markCausedByClose(this.#lossBecause("its client was closed")));
    this.stop();
  }

  /** Aborts the signal, which tells the holder to stop. The renewals go on, because its work may take a while to end. */
  abort(reason: unknown): void {
    this.#aborter ??= new AbortController();
    this.#context.runInAsyncScope(this.#aborter.abort, this.#aborter, reason);
  }

  /** Returns the loss, if any. It reads the clocks, since no timer has run yet just after a pause. */
  poll(): LeaseLostError | undefined {
    if (this.#running && this.remainingMs === 0) this.#expire();
    return this.#loss;
  }

  get remainingMs(): number {
    return this.#loss ? 0 : Math.max(0, this.#grant.validityMs - this.#noticeMs - this.#grant.sent.elapsedMs);
  }

  get signal(): AbortSignal {
    this.poll();
    this.#aborter ??= new AbortController();
    return this.#aborter.signal;
  }

  #tick(): void {
    this.#alarm?.cancel();
    const { elapsedMs } = this.#grant.sent;
    const untilLossMs = this.#grant.validityMs - this.#noticeMs - elapsedMs;
    if (untilLossMs <= 0) this.#expire();
    if (!this.#running) return;
    if (elapsedMs >= this.#renewAtMs - this.#gridMs) void this.#renew();
    const untilRenewalMs = this.#renewAtMs - elapsedMs;
    const gridMs = untilRenewalMs < untilLossMs ? this.#gridMs : 1;
    this.#alarm = new Alarm("lease", Math.min(untilRenewalMs, untilLossMs), () => this.#tick(), gridMs);
  }

  /** Renews the lease before its time. */
  async renewNow(): Promise<void> {
    if (this.#running) await this.#renew();
  }

  async #renew(): Promise<void> {
    this.#renewAtMs = Infinity;
    try {
      // If this connection is dead, there is time left to try another one.
      const grant = await this.#requestRenewal(Math.ceil(Math.min(this.remainingMs / 2 + RETRY_MS, TIMEOUT_MS)));
      if (!this.poll()) this.#accept(grant);
    } catch (error) {
      this.#lastError = error;
      this.#planRenewal(this.#grant.sent.elapsedMs, RETRY_MS);
      if (error instanceof LeaseLostError) {
        this.#lose(error);
      } else if (this.#endsWithService && error instanceof FencepostError && error.code === "unreachable") {
        this.#lose(this.#lossBecause(`it ends with the service (${error.message})`));
      }
    }
    this.#tick();
  }

  #requestRenewal(timeoutMs: number): Promise<Validity> {
    this.#renewal ??= new Renewal(this.#endpoint, this.#identity);
    return this.#renewal.request(timeoutMs);
  }

  #accept(grant: Validity): void {
    const pauseMs = Math.max(grant.validityMs / 3, MIN_PAUSE_MS);
    this.#grant = grant;
    this.longestValidityMs = Math.max(this.longestValidityMs, grant.validityMs);
    this.#lastError = undefined;
    this.#planRenewal(0, this.#endsWithService ? Math.min(pauseMs, RETRY_MS) : pauseMs);
  }

  #planRenewal(fromMs: number, pauseMs: number): void {
    this.#renewAtMs = fromMs + pauseMs;
    this.#gridMs = (2 ** 31) >>> Math.clz32(pauseMs * EARLY_SHARE); // rounds down to a power of two
  }

  #expire(): void {
    const reason = this.#lastError
      ? messageOf(this.#lastError)
      : "a reply was slow, the event loop was blocked, the process was paused, or maxHoldMs has passed";
    this.#lose(this.#lossBecause(`it was not extended in time (${reason})`));
  }

  #lossBecause(reason: string): LeaseLostError {
    const message = `the lease of ${this.#endpoint.name} is lost: ${reason}; stop the work that the lock protects`;
    return new LeaseLostError("lost", message, { cause: this.#lastError });
  }

  #lose(loss: LeaseLostError): void {
    if (!this.#running) return;
    this.#running = false;
    this.#loss = loss;
    this.onLoss?.(loss);
    if (!this.#isMuted) this.abort(loss);
  }
}

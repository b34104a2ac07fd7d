import { Alarm } from "./alarm.js";
import { FencepostError, LeaseLostError, messageOf } from "./errors.js";
import { type Grant, parseGrant } from "./grant.js";
import { RETRY_MS } from "./stopwatch.js";
import { type Endpoint, TIMEOUT_MS } from "./transport.js";

/** The holder learns of a loss this long before the store can free the lock, or a fifth of the TTL if that is less. */
const MAX_NOTICE_MS = 2000;
/** Near `maxHoldMs` each renewal grants less, and the pauses would shrink to nothing. */
const MIN_PAUSE_MS = 10;

/**
 * Renews one lease, and reports its loss at the deadline at the latest, whatever the network does. A single alarm calls
 * `#tick` at the next renewal or at the deadline, whichever comes first. `#tick` never awaits a renewal, so a request
 * that hangs cannot delay the report.
 */
export class Watchdog {
  /** Called at the loss, before the signal aborts. */
  onLoss: (() => void) | undefined;
  /** Whether the client has closed and stopped waiting for the holder. */
  hasGivenUp = false;
  readonly #endpoint: Endpoint;
  readonly #identity: object;
  readonly #noticeMs: number;
  /** Created at its first use, because most work never reads the signal. */
  #aborter: AbortController | undefined;
  #grant: Grant;
  /** When the next renewal is due, counted from `#grant.sent`. Infinite during a renewal. */
  #renewAtMs = Infinity;
  #lastError: unknown;
  #loss: LeaseLostError | undefined;
  #alarm: Alarm | undefined;
  #running = false;
  #isMuted = false;

  /** `identity` has the fields by which requests name the lease. */
  constructor(endpoint: Endpoint, identity: object, grant: Grant) {
    this.#endpoint = endpoint;
    this.#identity = identity;
    this.#noticeMs = Math.min(grant.validityMs / 5, MAX_NOTICE_MS);
    this.#grant = grant;
  }

  /** After a wait, the client does not know when the lease began. Then a renewal must confirm it first. */
  async start(): Promise<void> {
    const isOld = this.#grant.sent.elapsedMs > this.#grant.validityMs / 3;
    this.#accept(isOld ? await this.#endpoint.failOver(() => this.#requestRenewal(TIMEOUT_MS)) : this.#grant);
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
    this.#lose(this.#lossBecause("its client was closed"));
    this.stop();
  }

  /** Aborts the signal, which tells the holder to stop. The renewals go on, because its work may take a while to end. */
  abort(reason: unknown): void {
    this.#aborter ??= new AbortController();
    this.#aborter.abort(reason);
  }

  /** Returns the loss, if any. It reads the clocks, since no timer has run yet just after a pause. */
  poll(): LeaseLostError | undefined {
    if (this.remainingMs === 0) {
      const reason = this.#lastError
        ? messageOf(this.#lastError)
        : "a reply was slow, the event loop was blocked, the process was paused, or maxHoldMs has passed";
      this.#lose(this.#lossBecause(`it was not extended in time (${reason})`));
    }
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
    if (this.poll() || !this.#running) return;
    if (this.#grant.sent.elapsedMs >= this.#renewAtMs) this.#enqueueOrOvertake();
    const pauseMs = Math.min(this.#renewAtMs - this.#grant.sent.elapsedMs, this.remainingMs);
    this.#alarm = new Alarm(pauseMs, () => this.#tick());
  }

  /**
   * A renewal waits for its turn for a quarter of the time that is left, so that others which hang cannot cost it its
   * lease (R1). It never waits if it is how the holder learns that the service has died.
   */
  #enqueueOrOvertake(): void {
    if (!this.#grant.endsWithService && this.#endpoint.transport.renewals.enqueueIfFull(this.#atTurn)) {
      this.#renewAtMs = this.#grant.sent.elapsedMs + this.remainingMs / 4;
    } else {
      void this.#renew();
    }
  }

  readonly #atTurn = (): void => {
    if (this.#running && !this.poll()) void this.#renew();
  };

  async #renew(): Promise<void> {
    const { renewals } = this.#endpoint.transport;
    renewals.begin(this.#atTurn);
    this.#renewAtMs = Infinity;
    try {
      // If this connection is dead, there is time left to try another one.
      const grant = await this.#requestRenewal(Math.ceil(Math.min(this.remainingMs / 2 + RETRY_MS, TIMEOUT_MS)));
      if (!this.poll()) this.#accept(grant);
    } catch (error) {
      this.#lastError = error;
      this.#renewAtMs = this.#grant.sent.elapsedMs + RETRY_MS;
      if (error instanceof LeaseLostError) {
        this.#lose(error);
      } else if (this.#grant.endsWithService && error instanceof FencepostError && error.code === "unreachable") {
        this.#lose(this.#lossBecause(`it ends with the service (${error.message})`));
      }
    }
    renewals.end();
    this.#tick();
  }

  async #requestRenewal(timeoutMs: number): Promise<Grant> {
    return parseGrant(await this.#endpoint.post("renew", this.#identity, { timeoutMs }));
  }

  #accept(grant: Grant): void {
    const pauseMs = Math.max(grant.validityMs / 3, MIN_PAUSE_MS);
    this.#grant = grant;
    this.#lastError = undefined;
    this.#renewAtMs = grant.endsWithService ? Math.min(pauseMs, RETRY_MS) : pauseMs;
  }

  #lossBecause(reason: string): LeaseLostError {
    const message = `the lease of ${this.#endpoint.name} is lost: ${reason}; stop the work that the lock protects`;
    return new LeaseLostError("lost", message, { cause: this.#lastError });
  }

  #lose(loss: LeaseLostError): void {
    if (!this.#running) return;
    this.#running = false;
    this.#loss = loss;
    this.onLoss?.();
    if (!this.#isMuted) this.abort(loss);
  }
}

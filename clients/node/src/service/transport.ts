import { FencepostError, failure, hasCode, messageOf } from "../errors.js";
import type { Stop } from "../runtime/activities.js";
import { Alarm } from "../runtime/alarm.js";
import { Stopwatch } from "../runtime/stopwatch.js";
import type { Channel, Exchange, RawResponse } from "./exchange.js";
import { errorOf, foreignReply } from "./problems.js";
import { isFromOlderService, outdated } from "./protocol.js";
import type { Service } from "./service.js";

/** How long the service has for a reply, beyond the wait timeout. */
export const TIMEOUT_MS = 10_000;
/**
 * The service tries its store for 10 s when it reads or writes a result of `once`, or ends a run. Its last attempt can
 * take 3 s more, and only then does the reply tell what is wrong with the store.
 */
export const STORE_TIMEOUT_MS = 13_000;
/** The service's limits. It closes the connection of a much longer request, which would look like an outage. */
const MAX_BODY_BYTES = 260 * 1024;
const MAX_BATCH_BYTES = 2 * 1024 * 1024;
/** After a cancellation, the client awaits the reply for this long, to release a grant. */
const CANCEL_TIMEOUT_MS = 5000;
/** The system errors that come before any byte is sent. */
const NEVER_CONNECTED = new Set(["ECONNREFUSED", "ENOENT", "ENOTFOUND", "EAI_AGAIN"]);

export interface Reply {
  body: Record<string, unknown>;
  /** The body before it was parsed, for a result of `once`, whose numbers must not be rounded. */
  text: string;
  /** Started before the request was sent. */
  sent: Stopwatch;
}

export interface Request {
  /** The part after `/v1/`. */
  path: string;
  /** The body. Without it, the method is GET. */
  fields?: object;
  /** Whether it is about many leases, and may therefore be longer. */
  isBatch?: boolean;
  timeoutMs?: number | undefined;
  /** Cancels the request, which still gets its reply. */
  stop?: Stop | undefined;
  /** Whether it can begin a lease or a job, so that an older service must refuse it. */
  needsProtocol?: boolean | undefined;
  /** Whether the process may exit while the request is open. */
  isInBackground?: boolean | undefined;
  /** Returns the body anew, if the request has had to wait for the start of a private service. */
  fieldsAfterStart?: (() => object) | undefined;
}

/** The caller that has chosen a request's service. It learns the outcome, so that it can fail over to another one. */
export interface Sender {
  /** The name that the request is about, for a `BusyError`. */
  readonly name: string;
  /** The index of its current service in `Transport.services`. */
  readonly index: number;
  noteSuccess(): void;
  /** Returns the error to report. */
  noteFailure(error: unknown, index: number): unknown;
}

/** The cause of an error whose request the client has stopped waiting for. */
class TimedOut extends Error {}
/** The same for a request that was never sent. */
class StillStarting extends TimedOut {}

/** Sends JSON to the services, and turns their problem documents into errors. */
export class Transport {
  readonly services: readonly Service[];
  /** The index of the service that new calls try first. */
  preferred = 0;
  /** Whether a service or a proxy has ever accepted a connection. Until then, the URL may be wrong. */
  hasConnected = false;
  /** Whether one of them has ever replied. A server of another kind accepts connections too, but speaks no HTTP. */
  hasReplied = false;
  /** The time since a release gave up on the service, unless a request has succeeded since then. */
  sinceReleaseGaveUp: Stopwatch | undefined;

  constructor(services: readonly Service[]) {
    if (services.length === 0) throw failure("invalid", "the list of URLs is empty; name at least one service");
    this.services = services;
  }

  async send(service: Service, request: Request, sender?: Sender): Promise<Reply> {
    const { path, fields, isBatch, stop, needsProtocol = false, isInBackground = false } = request;
    let { timeoutMs = TIMEOUT_MS } = request;
    const index = sender?.index ?? 0; // the sender can move on before this request ends
    try {
      const maxBytes = isBatch ? MAX_BATCH_BYTES : MAX_BODY_BYTES;
      let body = fields && encode(fields, maxBytes);
      let channel = service.locate();
      if (!("send" in channel)) {
        const began = new Stopwatch();
        channel = await awaitStart(service, channel, timeoutMs);
        // The service counts the wait for a lease only from now on.
        if (!stop) timeoutMs = Math.max(timeoutMs - Math.floor(began.elapsedMs), 1);
        if (request.fieldsAfterStart) body = encode(request.fieldsAfterStart(), maxBytes);
      }
      if (stop?.isStopped) throw stop.reason;

      const sent = new Stopwatch();
      const method = fields ? "POST" : "GET";
      const exchange = channel.send({
        method,
        path: `/v1/${path}`,
        body,
        isCancellable: !!stop,
        needsProtocol,
        isInBackground,
      });
      const limit = new TimeLimit(exchange, timeoutMs, stop);
      let response: RawResponse;
      try {
        response = await exchange.response;
      } catch (cause) {
        limit.end();
        this.hasConnected ||= (cause as NodeJS.ErrnoException).code === "ECONNRESET";
        await service.recover?.();
        throw failure("unreachable", `no reply from ${service.name}: ${messageOf(cause)}`, cause);
      }
      limit.end();

      this.hasConnected = this.hasReplied = true;
      const { status, text } = response;
      const reply = status === 204 ? {} : parseObject(text);
      if (!reply || status >= 300) {
        if (reply && isFromOlderService(reply)) throw outdated(service);
        throw (reply && errorOf(reply, sender?.name ?? "")) ?? foreignReply(service.name, path, status);
      }
      this.sinceReleaseGaveUp = undefined;
      sender?.noteSuccess();
      return { body: reply, text, sent };
    } catch (error) {
      throw sender ? sender.noteFailure(error, index) : error;
    }
  }
}

/** Ends a request at its timeout, or a while after its cancellation. */
class TimeLimit {
  readonly #stop: Stop | undefined;
  #alarm: Alarm | undefined;

  constructor(exchange: Exchange, timeoutMs: number, stop: Stop | undefined) {
    this.#stop = stop;
    const start = () => {
      this.#alarm ??= new Alarm("request", timeoutMs, () =>
        exchange.destroy(new TimedOut(`timed out after ${timeoutMs} ms; it may be waiting for its store`)),
      );
    };
    // The service counts the wait for a lease only from the request's arrival.
    if (stop && exchange.untilSent) void exchange.untilSent.then(start);
    else start();
    if (stop) {
      stop.onStop = () => {
        exchange.cancel();
        this.#alarm?.cancel();
        this.#alarm = new Alarm("request", CANCEL_TIMEOUT_MS, () => exchange.destroy(new Error("cancelled")));
      };
    }
  }

  end(): void {
    this.#alarm?.cancel();
    if (this.#stop) this.#stop.onStop = undefined;
  }
}

/** Each unit of a string takes three bytes at most, so a short one needs no count. */
export function isLongerThan(text: string, bytes: number): boolean {
  return 3 * text.length > bytes && Buffer.byteLength(text) > bytes;
}

/** Whether a request that has failed may have taken effect all the same. One that was refused has not. */
export function hasUnknownOutcome(error: unknown): boolean {
  if (!hasCode(error, "unreachable", "unavailable")) return false;
  const cause = (error as FencepostError).cause as NodeJS.ErrnoException | undefined;
  return !(cause instanceof StillStarting || NEVER_CONNECTED.has(cause?.code ?? ""));
}

export function hasTimedOut(error: unknown): error is FencepostError {
  return error instanceof FencepostError && error.cause instanceof TimedOut;
}

/** A private service that has died can take a minute to start again. */
function awaitStart(service: Service, channel: Promise<Channel>, timeoutMs: number): Promise<Channel> {
  return new Promise((resolve, reject) => {
    const alarm = new Alarm("request", timeoutMs, () => {
      const cause = new StillStarting("it is still starting");
      reject(failure("unreachable", `no reply from ${service.name}: ${cause.message}`, cause));
    });
    void channel.then(resolve, reject).then(() => alarm.cancel());
  });
}

function encode(fields: object, limit: number): string {
  let body: string;
  try {
    body = JSON.stringify(fields);
  } catch (error) {
    throw failure("invalid", `JSON cannot represent a value of this call: ${messageOf(error)}`, error);
  }

  if (!isLongerThan(body, limit)) return body;
  const bytes = Buffer.byteLength(body);
  throw failure("too-large", `the request has ${bytes} bytes, and the limit is ${limit}; use a shorter value`);
}

function parseObject(text: string): Reply["body"] | undefined {
  try {
    const value = JSON.parse(text);
    return value && typeof value === "object" ? value : undefined;
  } catch {
    return undefined;
  }
}

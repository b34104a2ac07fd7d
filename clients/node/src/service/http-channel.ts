// Sends requests to a shared service. Each has a connection to itself, which the agent keeps for later ones.

import { randomUUID } from "node:crypto";
import http from "node:http";
import https from "node:https";
import { Alarm } from "../runtime/alarm.js";
import { pause, RETRY_MS } from "../runtime/stopwatch.js";
import { type Channel, type Exchange, type RawRequest, type RawResponse, RENEWALS_PATH } from "./exchange.js";
import { Pacer } from "./pacer.js";
import { withProtocol } from "./protocol.js";

const CANCEL_REQUEST_TIMEOUT_MS = 1000;

export class HttpChannel implements Channel {
  readonly #target: http.RequestOptions;
  /** Requests for locks have a pacer of their own, so that no release or cancellation waits behind them. */
  readonly #acquisitions = new Pacer();
  readonly #others = new Pacer();

  /** The paths of the requests follow that of `target`. */
  constructor(target: http.RequestOptions) {
    this.#target = target;
  }

  send(request: RawRequest): Exchange {
    // A request in the background would keep no process alive for those that wait behind it.
    if (request.path === RENEWALS_PATH || request.isInBackground) return this.#sendNow(request);
    return (request.isCancellable ? this.#acquisitions : this.#others).send(() => this.#sendNow(request));
  }

  #sendNow({ method, path, body, isCancellable, needsProtocol, isInBackground }: RawRequest): Exchange {
    const target = this.#target;
    const id = isCancellable ? randomUUID() : undefined;
    const request = (target.protocol === "https:" ? https : http).request({
      ...target,
      method,
      path: `${target.path}${needsProtocol ? withProtocol(path) : path}`,
      headers: { ...target.headers, "content-type": "application/json", ...(id && { "fencepost-request": id }) },
    });
    // The agent's timeout. A host that has vanished must not use up a long wait.
    request.on("timeout", () => request.socket?.connecting && request.destroy(new Error("cannot connect in time")));
    if (isInBackground) request.on("socket", (socket) => socket.unref());
    const response = receive(request.end(body));
    return { response, cancel: () => void this.#cancel(id, response), destroy: (reason) => request.destroy(reason) };
  }

  /** The cancellation can overtake its request, and a load balancer can send it to another service, so it is repeated. */
  async #cancel(id: string | undefined, response: Promise<RawResponse>): Promise<void> {
    const answered = new AbortController();
    void response.catch(ignore).then(() => answered.abort());
    const body = JSON.stringify({ request: id });
    for (let pauseMs = 10; !answered.signal.aborted; pauseMs = Math.min(2 * pauseMs, RETRY_MS)) {
      const exchange = this.send({
        method: "POST",
        path: "/v1/cancel",
        body,
        isCancellable: false,
        needsProtocol: false,
        isInBackground: false,
      });
      const alarm = new Alarm("request", CANCEL_REQUEST_TIMEOUT_MS, () => exchange.destroy(new Error("timed out")));
      await exchange.response.catch(ignore);
      alarm.cancel();
      await pause(pauseMs, answered.signal);
    }
  }
}

function ignore(): void {}

function receive(request: http.ClientRequest): Promise<RawResponse> {
  // After an early reply, a write can fail while Node has no listener on the socket. That would end the process.
  request.on("socket", (socket) => socket.off("error", ignore).on("error", ignore));
  return new Promise((resolve, reject) => {
    request.on("error", reject).on("response", (response) => {
      const chunks: Buffer[] = [];
      response.on("error", reject).on("data", (chunk) => chunks.push(chunk));
      response.on("end", () => resolve({ status: response.statusCode ?? 0, text: Buffer.concat(chunks).toString() }));
    });
  });
}

// One HTTP request and its reply, and how they travel to a shared service.

import http from "node:http";
import https from "node:https";

export interface RawRequest {
  method: "GET" | "POST";
  path: string;
  /** For the header `Fencepost-Request`. */
  id: string | undefined;
  body: string | undefined;
}

export interface RawResponse {
  status: number;
  text: string;
}

/** A request on its way. */
export interface Exchange {
  response: Promise<RawResponse>;
  /** Closes the connection, unless the reply has come. */
  destroy(reason: Error): void;
  /** Lets the process exit before the reply. Call it at once. */
  unref(): void;
}

export function sendByHttp(target: http.RequestOptions, { method, path, id, body }: RawRequest): Exchange {
  const request = (target.protocol === "https:" ? https : http).request({
    ...target,
    method,
    path: `${target.path}${path}`,
    headers: { ...target.headers, "content-type": "application/json", ...(id && { "fencepost-request": id }) },
  });
  // The agent's timeout. A host that has vanished must not use up a long wait.
  request.on("timeout", () => request.socket?.connecting && request.destroy(new Error("cannot connect in time")));
  const unref = () => request.on("socket", (socket) => socket.unref());
  return { response: receive(request.end(body)), destroy: (reason) => request.destroy(reason), unref };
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

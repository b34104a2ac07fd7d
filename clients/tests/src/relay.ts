import { once } from "node:events";
import { type AddressInfo, connect, createServer, type Socket } from "node:net";
import type { TestContext } from "node:test";
import type { Target } from "./protocol.js";
import { type Server, TOKEN } from "./servers.js";

/** What a relay does with a reply. `request` is the first line of its request. */
export type Fault = (request: string, reply: Buffer, client: Socket) => void;

function problem(kind: string, detail: string): string {
  const body = JSON.stringify({ type: `/problems/${kind}`, detail });
  return `HTTP/1.1 503 Service Unavailable\r\ncontent-length: ${body.length}\r\n\r\n${body}`;
}

/** The reply of a service that is stopping, and has not carried out the request. */
export const STOPPING = problem("stopping", "the service is stopping");
/** The reply of a service that has waited for its store in vain. */
export const UNAVAILABLE = problem("unavailable", "the store is down");
/** The reply of a proxy that cannot reach the service. */
export const BAD_GATEWAY = "HTTP/1.1 502 Bad Gateway\r\ncontent-length: 0\r\n\r\n";

/**
 * Turns a request to one about another name, so that it has no effect. A path that doesn't exist would not do, because
 * the service would close the connection behind the reply that the relay has replaced.
 */
export function misdirect(request: string): string {
  return request.replace("?name=", "?name=elsewhere/");
}

/** Passes requests on at once, through `edit`, and lets `fault` deliver, delay or damage each reply. */
export async function relay(
  test: TestContext,
  service: Server,
  fault: Fault,
  edit = (request: string) => request,
): Promise<Target> {
  const server = createServer((client) => {
    const upstream = connect(service.port, "127.0.0.1");
    let request = "";
    client.on("data", (data) => {
      request = /^POST .*/.exec(data.toString())?.[0] ?? request;
      upstream.write(edit(data.toString("latin1")), "latin1");
    });
    upstream.on("data", (reply: Buffer) => fault(request, reply, client));
    const close = () => {
      client.destroy();
      upstream.destroy();
    };
    for (const socket of [client, upstream]) socket.on("error", close).on("close", close);
  });
  test.after(() => server.close());
  await once(server.listen(0, "127.0.0.1"), "listening");
  return { url: `http://127.0.0.1:${(server.address() as AddressInfo).port}`, token: TOKEN };
}

/** Returns a port that leads to `server`, and delays each of its replies. */
export async function distant(test: TestContext, server: Server, delayMs: number): Promise<number> {
  const listener = createServer({ noDelay: true }, (client) => {
    const upstream = connect({ port: server.port, host: "127.0.0.1", noDelay: true });
    client.pipe(upstream).on("data", (reply) => setTimeout(() => client.write(reply), delayMs));
    const close = () => {
      client.destroy();
      upstream.destroy();
    };
    for (const socket of [client, upstream]) socket.on("error", close).on("close", close);
  });
  test.after(() => listener.close());
  await once(listener.listen(0, "127.0.0.1"), "listening");
  return (listener.address() as AddressInfo).port;
}

/** Applies `fault` to the first reply to `operation`, and delivers all others. */
export function atFirst(operation: string, fault: Fault): Fault {
  let seen = 0;
  return (request, reply, client) => {
    if (new RegExp(`/${operation}[? ]`).test(request) && seen++ === 0) fault(request, reply, client);
    else client.write(reply);
  };
}

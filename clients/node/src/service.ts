import http, { type RequestOptions } from "node:http";
import https from "node:https";
import { urlToHttpOptions } from "node:url";
import { failure } from "./errors.js";
import type { ClientOptions } from "./options.js";

/** The client closes idle connections before a load balancer does, so that no request meets a closing one. */
export const AGENT_OPTIONS = { keepAlive: true, timeout: 30_000 };

/** What a private service does with the remaining leases when it ends. */
export type AtEnd = "release" | "keep";

/** One `fencepost serve`, or a proxy in front of several. */
export interface Service {
  /** How messages name it. */
  readonly name: string;
  /** Whether it is a private service whose store is in its own memory. */
  readonly isInMemory?: boolean;
  /** Returns where requests go. Their paths follow `path`. */
  locate(): RequestOptions | Promise<RequestOptions>;
  /** Called after a request got no reply, before the next attempt. */
  recover?(): Promise<void>;
  /** Frees what this client has opened. Call it once. With `keep`, work still runs, and its locks must stay. */
  close(leases: AtEnd): void | Promise<void>;
}

/** A service that somebody else runs. */
export function serviceAt(url: string | URL, { token, agent }: ClientOptions): Service {
  const parsed = URL.canParse(String(url)) ? new URL(url) : undefined;
  if (!parsed || !["http:", "https:"].includes(parsed.protocol)) {
    throw failure(
      "invalid",
      "new Fencepost needs the URL of a service, such as http://127.0.0.1:7171; to connect to a store, call Fencepost.open",
    );
  }
  const { protocol, hostname, port } = urlToHttpOptions(parsed);
  const options = {
    protocol,
    hostname,
    port,
    path: parsed.pathname.replace(/\/+$/, ""),
    agent: agent ?? new (protocol === "https:" ? https : http).Agent(AGENT_OPTIONS),
    headers: token ? { authorization: `Bearer ${token.trim()}` } : {},
  };
  const close = () => (agent ? undefined : options.agent.destroy());
  return { name: `the service at ${parsed.origin}`, locate: () => options, close };
}

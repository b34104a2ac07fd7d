import http from "node:http";
import https from "node:https";
import { urlToHttpOptions } from "node:url";
import { failure } from "../errors.js";
import type { ClientOptions } from "../options.js";
import type { Channel } from "./exchange.js";
import { HttpChannel } from "./http-channel.js";
import type { Meter } from "./meter.js";
import type { StoreClock } from "./store-clock.js";

/** The client closes idle connections before a load balancer does, so that no request meets a closing one. */
const AGENT_OPTIONS = { keepAlive: true, timeout: 30_000 };

/** What a private service does with the remaining leases when it ends. */
export type AtEnd = "release" | "keep";

/** One `fencepost serve`, or a proxy in front of several. */
export interface Service {
  /** How messages name it. */
  readonly name: string;
  readonly isPrivate: boolean;
  /** Only a private service whose store is in its own memory has one. */
  readonly clock?: StoreClock | undefined;
  /** Only a private service has one. */
  readonly meter?: Meter;
  /** Returns where requests go. It is a promise only while a private service starts or connects. */
  locate(): Channel | Promise<Channel>;
  /** Called after a request got no reply, before the next attempt. */
  recover?(): Promise<void>;
  /** Frees what this client has opened. Call it once. With `keep`, work still runs, and its locks must stay. */
  close(leases: AtEnd): void | Promise<void>;
}

/** Whether this is the private service of a `memory:` store, which usually means that a test is running. */
export function isInMemory(service: Service): boolean {
  return service.clock !== undefined;
}

/** Under `node --permission`, a refused connection would look like an outage, which calls wait out. */
export function checkNetworkPermission(): void {
  if (process.permission?.has("net") === false)
    throw failure("forbidden", "Node does not allow this process to connect to the service; start it with --allow-net");
}

/** A service that somebody else runs. */
export function serviceAt(url: string | URL, { token, agent }: ClientOptions): Service {
  const parsed = URL.parse(String(url));
  if (!parsed || !["http:", "https:"].includes(parsed.protocol)) {
    throw failure(
      "invalid",
      "new Fencepost needs the URL of a service, such as http://127.0.0.1:7171; to connect to a store, call Fencepost.open",
    );
  }
  checkNetworkPermission();
  const { protocol, hostname, port } = urlToHttpOptions(new URL(parsed.origin));
  const options = {
    protocol,
    hostname,
    port,
    path: parsed.pathname.replace(/\/+$/, ""),
    agent: agent ?? new (protocol === "https:" ? https : http).Agent(AGENT_OPTIONS),
    headers: token ? { authorization: `Bearer ${token.trim()}` } : {},
  };
  const close = () => (agent ? undefined : options.agent.destroy());
  const channel = new HttpChannel(options);
  return { name: `the service at ${parsed.origin}`, isPrivate: false, locate: () => channel, close };
}

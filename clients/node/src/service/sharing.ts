// Lets the clients of one process share private services, and ends those that nobody uses any more.

import { channel, subscribe, unsubscribe } from "node:diagnostics_channel";
import { type FencepostError, failure } from "../errors.js";
import type { OpenOptions } from "../options.js";
import { closed } from "../runtime/activities.js";
import { Meter } from "./meter.js";
import { PrivateService } from "./private-service.js";
import { findProgram } from "./program.js";
import { type AtEnd, checkNetworkPermission, type Service } from "./service.js";
import { StoreClock } from "./store-clock.js";

interface Entry {
  service: PrivateService;
  clients: number;
  meter: Meter;
  clock: StoreClock | undefined;
}

/** The services by their settings. */
type Services = Map<string, Entry>;

/** Development servers load this module again after each change, so the table is global. The number is its format. */
const SERVICES = Symbol.for("fencepost.services.2");
/** On this channel, a test file publishes a list, to which earlier files add the ends of their services. */
const TEST_FILES = "fencepost.test-files.1";

/** Returns one client's share of the running `fencepost serve --private` for a store. */
export async function privateService(store: string, options: OpenOptions): Promise<Service> {
  // An unset variable must not select the default store, which excludes no other host.
  if (typeof store !== "string" || /^$|^https?:|\0/.test(store)) {
    throw failure(
      "invalid",
      "Fencepost.open needs you to name a store in a string, such as redis://10.0.0.5; to connect to a service, call new Fencepost(url)",
    );
  }
  checkNetworkPermission();
  const { namespace, program, takeover, metricGroups = [] } = options;
  if (takeover !== undefined && typeof takeover !== "boolean")
    throw failure("invalid", "takeover must be true or false");
  if (!Array.isArray(metricGroups) || metricGroups.some((prefix) => typeof prefix !== "string"))
    throw failure("invalid", 'metricGroups must be a list of prefixes, such as ["orders/"]');
  // As in the other languages, the variable comes before the configuration's default.
  const chosen = store === "default" ? (process.env.FENCEPOST_STORE ?? store) : store;
  const variables = { FENCEPOST_STORE: chosen, FENCEPOST_NAMESPACE: namespace ?? process.env.FENCEPOST_NAMESPACE };
  const settings = { program: program ?? findProgram(), variables, cwd: process.cwd(), takeover, metricGroups };
  const key = JSON.stringify(settings);
  const services = await sharedServices();
  const entry = services.get(key) ?? {
    service: new PrivateService(settings),
    clients: 0,
    meter: new Meter(metricGroups),
    clock: chosen.startsWith("memory:") ? new StoreClock() : undefined,
  };
  services.set(key, entry);
  entry.clients++;
  let isClosed = false;
  // Another copy of this module may have started the service, and has other classes of errors.
  const asOwn = (error: FencepostError) => Promise.reject(failure(error.code, error.message, error.cause));
  const connect = () => entry.service.connect().catch(asOwn);
  const share = {
    name: "the private service",
    isPrivate: true,
    clock: entry.clock,
    meter: entry.meter,
    locate: () => (isClosed ? Promise.reject(closed()) : (entry.service.connection ?? connect())),
    recover: () => entry.service.recover(),
    async close(leases: AtEnd) {
      isClosed = true;
      if (leases === "keep") entry.service.keepLeasesAtEnd();
      if (--entry.clients > 0) return;
      services.delete(key);
      await entry.service.end();
    },
  };
  try {
    await entry.service.start().catch(asOwn);
  } catch (error) {
    await share.close("release");
    throw error;
  }
  return share;
}

/** Returns the private services of this process, for requests that belong to no client. */
export async function openServices(): Promise<(Service & { meter: Meter })[]> {
  return [...(await sharedServices()).values()].map(({ service, meter }) => ({
    name: "the private service",
    isPrivate: true,
    meter,
    locate: () => service.connect(),
    recover: () => service.recover(),
    close: () => {},
  }));
}

function sharedServices(): Promise<Services> {
  const globals = globalThis as { [SERVICES]?: Promise<Services> };
  globals[SERVICES] ??= endEarlierTestFiles(new Map());
  return globals[SERVICES];
}

/**
 * Jest runs one test file after the other in the same process, each with globals of its own, and announces no file's
 * end. So the first `open` of a file ends the services that earlier files have not closed.
 */
async function endEarlierTestFiles(services: Services): Promise<Services> {
  // Node's own functions come from outside a test file's context. A global setup has no such context, and goes on.
  const hasOwnContext = Object.getPrototypeOf(channel) !== Function.prototype;
  if (process.env.JEST_WORKER_ID === undefined || !hasOwnContext) return services;
  const ends: Promise<void>[] = [];
  channel(TEST_FILES).publish(ends);
  const endOurs = (list: unknown) => {
    unsubscribe(TEST_FILES, endOurs);
    for (const { service } of services.values()) (list as Promise<void>[]).push(service.end());
  };
  subscribe(TEST_FILES, endOurs);
  await Promise.all(ends);
  return services;
}

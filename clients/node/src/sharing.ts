// Lets the clients of one process share private services, and ends those that nobody uses any more.

import { channel, subscribe, unsubscribe } from "node:diagnostics_channel";
import { closed } from "./activities.js";
import { type FencepostError, failure } from "./errors.js";
import type { OpenOptions } from "./options.js";
import { PrivateService } from "./private-service.js";
import { packagedProgram } from "./program.js";
import type { AtEnd, Service } from "./service.js";

/** The services by their settings. */
type Services = Map<string, { service: PrivateService; clients: number }>;

/** Development servers load this module again after each change, so the table is global. The number is its format. */
const SERVICES = Symbol.for("fencepost.services.1");
/** On this channel, a test file publishes a list, to which earlier files add the ends of their services. */
const TEST_FILES = "fencepost.test-files.1";

/** Returns one client's share of the running `fencepost serve --private` for a store. */
export async function privateService(store: string, options: OpenOptions): Promise<Service> {
  // An unset variable must not select the default store, which excludes no other host.
  if (typeof store !== "string" || /^$|^https?:|\0/.test(store)) {
    throw failure(
      "invalid",
      "Fencepost.open needs you to name a store, such as redis://10.0.0.5; to connect to a service, call new Fencepost(url)",
    );
  }
  const { namespace, program, takeover } = options;
  if (takeover !== undefined && typeof takeover !== "boolean")
    throw failure("invalid", "takeover must be true or false");
  // As in the other languages, the variable comes before the configuration's default.
  const chosen = store === "default" ? (process.env.FENCEPOST_STORE ?? store) : store;
  const variables = { FENCEPOST_STORE: chosen, FENCEPOST_NAMESPACE: namespace ?? process.env.FENCEPOST_NAMESPACE };
  const settings = { program: program ?? packagedProgram(), variables, cwd: process.cwd(), takeover };
  const key = JSON.stringify(settings);
  const services = await sharedServices();
  const entry = services.get(key) ?? { service: new PrivateService(settings), clients: 0 };
  services.set(key, entry);
  entry.clients++;
  let isClosed = false;
  const share = {
    name: "the private service",
    isInMemory: chosen.startsWith("memory:"),
    // Another copy of this module may have started the service, and has other classes of errors.
    locate: () =>
      (isClosed ? Promise.reject(closed()) : entry.service.locate()).catch((error: FencepostError) => {
        throw failure(error.code, error.message, error.cause);
      }),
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
    await share.locate();
  } catch (error) {
    await share.close("release");
    throw error;
  }
  return share;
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

import type { Meter, Sample } from "./service/meter.js";
import type { Service } from "./service/service.js";
import { openServices } from "./service/sharing.js";
import { Transport } from "./service/transport.js";

/** Half of Prometheus's default timeout, so that it gets the client's own series while the service hangs. */
const TIMEOUT_MS = 5000;
const READABLE = "fencepost_jobs_readable";

/**
 * Returns the metrics of all stores that this process has open through {@link Fencepost.open}, in Prometheus's text
 * format. Append them to the response of your `/metrics`. The call never throws, and it asks the store only about the
 * jobs of {@link Fencepost.schedule}, for at most 3 s.
 *
 * A shared service reports for its clients itself, so those from `new Fencepost(url)` add nothing here.
 */
export async function metrics(): Promise<string> {
  const families = new Map<string, Map<string, number>>();
  for (const [series, value] of (await Promise.all((await openServices()).map(samplesOf))).flat()) {
    const name = series.replace(/(_bucket|_sum|_count)?\{.*/s, "");
    const family = families.get(name) ?? new Map<string, number>();
    const before = family.get(series);
    family.set(series, before === undefined ? value : combined(name, before, value));
    families.set(name, family);
  }

  let text = "";
  for (const [name, family] of families) {
    text += `# TYPE ${name} ${typeOf(name)}\n`;
    for (const [series, value] of family) text += `${series} ${value}\n`;
  }
  return text;
}

async function samplesOf(service: Service & { meter: Meter }): Promise<Sample[]> {
  const { meter } = service;
  const request = { path: "private/metrics", fields: { jobs: [...meter.jobs] }, timeoutMs: TIMEOUT_MS };
  let lines: string[] = [];
  try {
    const { store, text } = (await new Transport([service]).send(service, request)).body;
    meter.store = String(store);
    lines = String(text).split("\n");
  } catch {
    meter.failedScrapes++;
    if (meter.jobs.size > 0) lines = [`${READABLE}{store="${meter.store}"} 0`];
  }

  const toSample = (line: string, space = line.lastIndexOf(" ")): Sample => [line.slice(0, space), +line.slice(space)];
  return [...lines.filter((line) => line.startsWith("fencepost_")).map((line) => toSample(line)), ...meter.samples()];
}

/** Two stores of one kind have the same series. Their counts add up, and of their states the worse one shows. */
function combined(name: string, one: number, other: number): number {
  if (name === READABLE) return Math.min(one, other);
  return isState(name) ? Math.max(one, other) : one + other;
}

function isState(name: string): boolean {
  return name.startsWith("fencepost_job_") || name.endsWith("_timestamp_seconds");
}

function typeOf(name: string): string {
  if (name.endsWith("_total")) return "counter";
  return name.endsWith("_seconds") && !isState(name) ? "histogram" : "gauge";
}

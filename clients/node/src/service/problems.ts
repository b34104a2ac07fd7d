// Turns the replies that are no success into errors.

import { BusyError, type FencepostError, failure, type Holder, invalidName, lossBecause } from "../errors.js";

/** Returns the error for a problem document about `name`, or nothing if this is no such document. */
export function errorOf(problem: Record<string, unknown>, name: string): FencepostError | undefined {
  if (typeof problem.type !== "string" || !problem.type.startsWith("/problems/")) return undefined;
  const [code, detail] = [problem.type.slice("/problems/".length), String(problem.detail)];
  if (code === "busy") {
    const lock = typeof problem.lock === "string" ? problem.lock : name;
    return new BusyError(code, detail, {
      lock,
      holder: problem.holder ? holderOf(problem.holder as Party) : undefined,
    });
  }
  if (code === "lost" && typeof problem.reason === "string") return lossBecause(problem.reason, detail);
  return code === "invalid" && problem.field === "name" ? invalidName(detail) : failure(code, detail);
}

/** A holder, as the service describes it. */
export interface Party {
  host: string;
  pid: number;
  labels?: Holder["labels"];
  masked_labels?: Holder["labels"];
  since_unix_ms?: number;
}

export function holderOf(party: Party): Holder {
  const labels = party.masked_labels ?? party.labels ?? {};
  const since = party.since_unix_ms === undefined ? undefined : new Date(party.since_unix_ms);
  return { client: labels.client ?? `${party.host} pid ${party.pid}`, labels, since };
}

export function foreignReply(service: string, path: string, status: number): FencepostError {
  // A caller can repeat other calls after a proxy's timeout or rate limit, but the result of `once` would be lost.
  const isTemporary = status >= 500 || ([408, 429].includes(status) && /\/keep(-late)?\?/.test(path));
  const message = `the reply from ${service} has status ${status} and does not come from Fencepost`;
  return failure(isTemporary ? "unreachable" : "unexpected", `${message}; check the URL, the proxy and the service`);
}

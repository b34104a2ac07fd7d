// Keeps the client from using a service that is older than itself. Such a service refuses the parameter below like any
// unknown one, before it grants anything, so the check holds for each request and needs none of its own.

import { type FencepostError, failure } from "./errors.js";
import type { Service } from "./service.js";

const PARAMETER = "protocol";

/** Returns the path for a request that can begin a lease or a job. */
export function withProtocol(path: string): string {
  return `${path}${path.includes("?") ? "&" : "?"}${PARAMETER}=2`;
}

/** Whether the problem means that the service lacks a parameter or a route that this client needs. */
export function isFromOlderService(problem: Record<string, unknown>, path: string): boolean {
  if (problem.type === "/problems/invalid") return problem.field === PARAMETER;
  return problem.type === "/problems/not-found" && path.startsWith("leases/");
}

export function outdated({ name, isPrivate }: Service): FencepostError {
  const advice = isPrivate
    ? "set the option `program` to one of this package's version, or leave that option out"
    : "upgrade the service first, and roll it back last";
  return failure("outdated", `${name} is older than this client, and has refused its request; ${advice}`);
}

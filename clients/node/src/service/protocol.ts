// Keeps the client from using a shared service with an older protocol. Such a service refuses the parameter below like
// any unknown one, before it grants anything, so the check holds for each request and needs none of its own.

import { type FencepostError, failure } from "../errors.js";
import type { Service } from "./service.js";

const PARAMETER = "protocol";

/** Returns the path for a request that can begin a lease or a job. */
export function withProtocol(path: string): string {
  return `${path}${path.includes("?") ? "&" : "?"}${PARAMETER}=2`;
}

/** Whether the problem means that the service doesn't know this client's protocol. */
export function isFromOlderService(problem: Record<string, unknown>): boolean {
  return problem.type === "/problems/invalid" && problem.field === PARAMETER;
}

export function outdated({ name }: Service): FencepostError {
  const advice = "upgrade the service first, and roll it back last";
  return failure("outdated", `${name} is older than this client, and has refused its request; ${advice}`);
}

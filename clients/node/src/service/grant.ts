import { type FencepostError, failure } from "../errors.js";
import type { Stopwatch } from "../runtime/stopwatch.js";
import type { Reply } from "./transport.js";

const MAX_NOTICE_MS = 2000;

/** What the service promises when it renews a lease. */
export interface Validity {
  /** The lease lasts this long, counted from `sent`. */
  validityMs: number;
  sent: Stopwatch;
}

/** What it promises when it grants one. */
export interface Grant extends Validity {
  owner: string;
  fence: bigint | undefined;
  slots: readonly number[];
  /** Whether the store frees the lock as soon as the service dies. */
  endsWithService: boolean;
  /** How much longer `maxHoldMs` allows the lease to be held. */
  maxHoldMs: number;
}

export function parseGrant({ body, sent }: Pick<Reply, "body" | "sent">): Grant {
  if (typeof body.owner !== "string" || typeof body.remaining_ms !== "number") throw noLease();
  return {
    owner: body.owner,
    fence: typeof body.fence_str === "string" ? BigInt(body.fence_str) : undefined,
    slots: Array.isArray(body.slots) ? body.slots : [],
    validityMs: body.remaining_ms,
    sent,
    endsWithService: body.ends_with_service === true,
    maxHoldMs: typeof body.max_hold_ms === "number" ? body.max_hold_ms : Infinity,
  };
}

/** The holder learns of a loss this long before the store can free the lock. */
export function noticeMsOf({ validityMs }: Grant): number {
  return Math.min(validityMs / 5, MAX_NOTICE_MS);
}

export function noLease(): FencepostError {
  return failure(
    "unexpected",
    "the reply does not come from Fencepost, since it contains no lease; check the URL and the proxy",
  );
}

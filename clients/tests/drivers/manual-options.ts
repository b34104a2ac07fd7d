// What the examples for the options of `fenced` take for granted. scripts/testing/test-clients inserts them.
// biome-ignore-all lint/correctness/noUnusedFunctionParameters: the examples use them

import type { FencedRow, Fencepost } from "fencepost";
import type pg from "pg";

export async function writeAsTenant(locks: Fencepost, pool: pg.Pool, order: FencedRow, tenant: string): Promise<void> {
  // example: Set a tenant
}

export async function writeAsLeader(locks: Fencepost, pool: pg.Pool, stop: AbortController): Promise<void> {
  // example: Write as a leader or a job
}

// scripts/testing/test-clients appends the section on node-cron of docs/guides/migrate-from-other-locks.md, with a tick
// every second. The argument is a store.

import { Fencepost } from "fencepost";

export const locks = await Fencepost.open(process.argv[2] ?? "");

export async function cleanUp(tick: Date, _signal: AbortSignal): Promise<void> {
  console.log(String(tick.getTime()));
}

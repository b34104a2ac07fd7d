// scripts/testing/test-clients appends the section on redis-semaphore of docs/guides/migrate-from-other-locks.md. The
// argument is a Redis. The work lasts until stdin ends.

import { text } from "node:stream/consumers";
import { Fencepost } from "fencepost";
import { Redis } from "ioredis";

const [url = ""] = process.argv.slice(2);
export const locks = await Fencepost.open(url);
export const redis = new Redis(url);

export async function makeReport(_signal: AbortSignal): Promise<void> {
  console.log("reporting");
  await text(process.stdin);
}

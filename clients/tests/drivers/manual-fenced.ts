// What the database writes of the manual for Node take for granted. scripts/testing/test-clients appends a recipe
// to a copy of this file for each library. The argument is a store.

import { readFileSync } from "node:fs";
import { text } from "node:stream/consumers";
import { sql as fragment } from "drizzle-orm";
import { bigint, integer, pgTable } from "drizzle-orm/pg-core";
import { transactionLock } from "fencepost";

export { transactionLock };

export type Shop = { orders: { id: number; total: number } };

export const orders = pgTable("orders", {
  id: integer().primaryKey(),
  total: integer().notNull(),
  fence: bigint({ mode: "bigint" }).notNull().default(fragment`0`),
});

/** Blocks the event loop until the standard input ends. That has the new total, and for how long the clock then jumps. */
export async function reprice(total: number): Promise<number> {
  console.log(`read ${total}`);
  const [price = 0, blockedMs = 0] = readFileSync(0, "utf8").split(" ").map(Number);
  const { now } = Date;
  Date.now = () => now() + blockedMs;
  return price;
}

/** Returns when the standard input ends. */
export async function book(_transaction: unknown, room: number): Promise<void> {
  console.log(`booking ${room}`);
  await text(process.stdin);
}

// A consumer of webhooks or messages.

import { transactionOnce } from "fencepost";
import type { TransactionSql } from "postgres";
import { sql } from "./database.ts";

type Apply<Event> = (tx: TransactionSql, event: Event) => Promise<void>;

/** Applies each event once. Acknowledge the batch only if this returns. */
export async function consume<Event extends { id: string }>(sender: string, events: Event[], apply: Apply<Event>) {
  // A sender retries for days, and a person can replay an event at any time.
  const options = { waitMs: 10_000, keepForMs: Infinity };
  for (const event of events) {
    const key = `event/${encodeURIComponent(sender)}/${event.id}`;
    // Each event has its own transaction, so batches that overlap cannot deadlock.
    await sql.begin((tx) => transactionOnce(tx, key, options, (tx) => apply(tx, event)));
  }
}

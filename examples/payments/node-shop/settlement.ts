// Charges for an order and records the outcome, for the endpoint and for the job that finishes what it has left.

import type { Fencepost } from "fencepost";
import { sql } from "./database.ts";

const PROVIDER_URL = String(process.env.PROVIDER_URL);

type State = "pending" | "paid" | "declined";

/** Charges for an order if it is pending, and returns its state. This is safe to repeat, even concurrently. */
export async function settle(id: string): Promise<State> {
  // The provider forgets a key after 24 hours, and would then charge again.
  const [order] = await sql`
    SELECT *, created_at < now() - interval '20 hours' AS is_too_old FROM orders WHERE id = ${id}`;
  if (order.state !== "pending") return order.state;
  if (order.is_too_old) {
    console.error(`order ${id} is too old to charge; look it up at the provider`);
    return "pending";
  }

  const state = await charge(order.account, order.amount, id);
  if (state === "pending") return state;
  // Of all who settle an order, only the first one changes it and writes the ledger.
  await sql`
    WITH finished AS (UPDATE orders SET state = ${state} WHERE id = ${id} AND state = 'pending' RETURNING *)
    INSERT INTO ledger SELECT id, amount FROM finished WHERE state = 'paid'`;
  return state;
}

/** Asks the provider. Only its refusal declines an order, since after any other error the money may have moved. */
export async function charge(account: string, amount: number, key: string): Promise<State> {
  try {
    const response = await fetch(`${PROVIDER_URL}/charges`, {
      method: "POST",
      headers: { "Content-Type": "application/json", "Idempotency-Key": key },
      body: JSON.stringify({ account, amount }),
      signal: AbortSignal.timeout(30_000),
    });
    await response.body?.cancel();
    if (response.status === 402) return "declined";
    if (response.ok) return "paid";
    throw new Error(`the provider has answered ${response.status}`);
  } catch (error) {
    console.warn(`the charge for order ${key} has no outcome yet: ${error}`);
    return "pending";
  }
}

/** Finishes the orders that are left behind. Call it in every replica. It returns after `locks.close()`. */
export async function settleOnSchedule(locks: Fencepost, cron = "* * * * *"): Promise<void> {
  await locks.schedule("settle-orders", { cron, ttlMs: 10_000 }, async () => {
    // A younger order probably still has its request.
    const orders = await sql`
      SELECT id FROM orders WHERE state = 'pending' AND created_at < now() - interval '1 minute'`;
    let stillPending = 0;
    for (const { id } of orders) {
      if ((await settle(id)) === "pending") stillPending++;
    }
    // A failed run raises the job's alert.
    if (stillPending > 0) throw new Error(`orders that are still pending: ${stillPending}; the log names them`);
  });
}

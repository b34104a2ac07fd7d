// The endpoint, which commits an order before it charges for it.

import { FencepostError, transactionOnce } from "fencepost";
import { sql } from "./database.ts";
import { PRICES } from "./prices.ts";
import { settle } from "./settlement.ts";

export const STATUSES = { paid: 200, pending: 202, declined: 402 };

/** Commits a pending order, once for each key, and only then charges for it. */
export async function placeOrder(account: string, request: Request): Promise<Response> {
  const sent = request.headers.get("Idempotency-Key") ?? "";
  const form = await request.formData().catch(() => new FormData());
  const item = String(form.get("item"));
  const amount = PRICES.get(item);
  if (!/^[!-~]{1,100}$/.test(sent) || amount === undefined) {
    return new Response("Send an Idempotency-Key, and a form with an item that we sell", { status: 400 });
  }

  const key = `order/${encodeURIComponent(account)}/${sent}`; // two customers may send the same key
  const payload = { item }; // not the raw body, because a form gets a new boundary at each retry
  let isReplay = true;

  try {
    const id = await sql.begin((tx) =>
      transactionOnce(tx, key, { payload, waitMs: 10_000, keepForMs: Infinity }, async (tx) => {
        isReplay = false;
        const [order] = await tx`INSERT INTO orders ${tx({ account, item, amount })} RETURNING id`;
        return String(order.id);
      }),
    );
    const state = await settle(id);
    const headers = new Headers(isReplay ? { "Idempotent-Replayed": "true" } : {});
    return Response.json({ order: id, state }, { status: STATUSES[state], headers });
  } catch (error) {
    if (!(error instanceof FencepostError && error.httpStatus)) throw error;
    return new Response(null, { status: error.httpStatus });
  }
}

// The wrong way, for the trial to catch. It charges first, so a crash leaves a charge that only a retry would book.

import { type Fencepost, FencepostError, transactionOnce } from "fencepost";
import { sql } from "./database.ts";
import { STATUSES } from "./orders.ts";
import { PRICES } from "./prices.ts";
import { charge } from "./settlement.ts";

/** Charges once, and then records the order once. Don't copy this. */
export async function chargeFirst(locks: Fencepost, account: string, request: Request): Promise<Response> {
  const sent = request.headers.get("Idempotency-Key") ?? "";
  const item = String((await request.formData()).get("item"));
  const amount = PRICES.get(item);
  if (!/^[!-~]{1,100}$/.test(sent) || amount === undefined) return new Response(null, { status: 400 });
  const key = `payment/${encodeURIComponent(account)}/${sent}`;
  const headers = new Headers({ "Idempotent-Replayed": "true" });
  const options = { payload: item, waitMs: 10_000 };

  try {
    const state = await locks.once(key, { ...options, ttlMs: 10_000 }, async () => {
      headers.delete("Idempotent-Replayed");
      const state = await charge(account, amount, key);
      if (state === "pending") throw new Error("the provider has not answered");
      return state;
    });
    await sql.begin((tx) =>
      transactionOnce(tx, key, options, async (tx) => {
        const [order] = await tx`INSERT INTO orders ${tx({ account, item, amount, state })} RETURNING id`;
        if (state === "paid") await tx`INSERT INTO ledger VALUES (${order.id}, ${amount})`;
      }),
    );
    return Response.json({ state }, { status: STATUSES[state], headers });
  } catch (error) {
    if (!(error instanceof FencepostError && error.httpStatus)) throw error;
    return new Response(null, { status: error.httpStatus });
  }
}

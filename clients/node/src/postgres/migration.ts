// Runs a change of the schema on whatever a migration has at hand.

import { hasCode } from "../errors.js";
import type { SendStatement } from "./adapters/adapter.js";
import { adapterOf, lockTargetOf } from "./adapters/libraries.js";
import type { PgClient } from "./adapters/pg-client.js";

/** `db` is an open transaction, which `change` joins, or else a library's main object, on which it gets one of its own. */
export async function changeSchema(
  db: unknown,
  call: string,
  change: (send: SendStatement, client: PgClient | undefined) => Promise<void>,
): Promise<void> {
  try {
    await adapterOf(db, call).runTransaction(
      (_, send, client) => change(send, client),
      () => {},
    );
  } catch (error) {
    // The adapters refuse an open transaction as invalid, so we join it below. A URL is a mistake for which their error
    // has the better advice.
    if (!hasCode(error, "invalid") || typeof db === "string") throw error;
    const { send, client } = await lockTargetOf(db, call);
    await change(send, client);
  }
}

// The table in which `transactionOnce` keeps its keys.

import { type FencepostError, failure, warn } from "../../errors.js";
import { settingsOf } from "../../options.js";
import { firstRow } from "../adapters/adapter.js";
import type { Database, OpenTransaction } from "../adapters/libraries.js";
import { changeSchema } from "../migration.js";
import { ONCE_CREATE, ONCE_MISSING_INDEX } from "../sql.js";

/** The options of `createOnceTable`. */
export interface OnceTableOptions {
  /** The table of the keys, as `TABLE` or `SCHEMA.TABLE`. The default is `fencepost_requests`. */
  table?: string | undefined;
}

const DEFAULT_TABLE = "fencepost_requests";
const TABLE = /^([\w-]{1,63}\.)?[\w-]{1,63}$/;

/**
 * Creates the table for {@link transactionOnce}, unless it exists. `db` is your library's main object, or a transaction.
 *
 * Call it in a migration, and never at each start. If a schema tool ever drops the table, your calls then fail, whereas a
 * new, empty table would let them repeat their work. It warns if an existing table lacks its index.
 */
export async function createOnceTable(db: Database | OpenTransaction, options: OnceTableOptions = {}): Promise<void> {
  const table = quotedTable(settingsOf("createOnceTable", options, ["table"]));
  await changeSchema(db, "createOnceTable", async (send) => {
    await send(ONCE_CREATE.replaceAll("{table}", table));
    const [warning] = firstRow(await send(ONCE_MISSING_INDEX.replaceAll("{table}", table)));
    if (warning) warn(String(warning));
  });
}

export function quotedTable({ table = DEFAULT_TABLE }: OnceTableOptions): string {
  if (typeof table === "string" && TABLE.test(table)) return `"${table.replace(".", '"."')}"`;
  throw failure("invalid", "table must be TABLE or SCHEMA.TABLE, each with 1 to 63 ASCII letters, digits, _ or -");
}

export function missingTable({ table }: OnceTableOptions, cause: unknown): FencepostError {
  const call = table ? `createOnceTable(db, { table: "${table}" })` : "createOnceTable(db)";
  const problem = `the table ${table ?? DEFAULT_TABLE} is missing, so the work has not run`;
  const advice = `call ${call} in a migration, or restore the table if a schema tool has dropped it with its keys`;
  return failure("invalid", `${problem}; ${advice}`, cause);
}

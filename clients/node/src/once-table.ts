// The table in which `transactionOnce` keeps its keys.

import { type FencepostError, failure, hasCode } from "./errors.js";
import { adapterOf, type Database, lockTargetOf, type OpenTransaction } from "./libraries.js";
import { settingsOf } from "./options.js";
import { ONCE_CREATE } from "./sql.js";

/** The options of `createOnceTable`. */
export interface OnceTableOptions {
  /** The table of the keys, as `TABLE` or `SCHEMA.TABLE`. The default is `fencepost_requests`. */
  table?: string | undefined;
}

const DEFAULT_TABLE = "fencepost_requests";
const TABLE = /^([\w-]{1,63}\.)?[\w-]{1,63}$/;

/**
 * Creates the table for {@link transactionOnce}, unless it exists. `db` is your library's main object, or the transaction
 * of a migration. You can make the call at every start, and from several hosts at the same time.
 */
export async function createOnceTable(db: Database | OpenTransaction, options: OnceTableOptions = {}): Promise<void> {
  const create = ONCE_CREATE.replaceAll("{table}", quotedTable(settingsOf("createOnceTable", options, ["table"])));
  try {
    await adapterOf(db, "createOnceTable").runTransaction(
      async (_, send) => void (await send(create)),
      () => {},
    );
  } catch (error) {
    // `migrate` and `fenceTable` take a URL, so whoever passes one here has no transaction in mind.
    if (!hasCode(error, "invalid") || typeof db === "string") throw error;
    await (await lockTargetOf(db, "createOnceTable")).send(create);
  }
}

export function quotedTable({ table = DEFAULT_TABLE }: OnceTableOptions): string {
  if (typeof table === "string" && TABLE.test(table)) return `"${table.replace(".", '"."')}"`;
  throw failure("invalid", "table must be TABLE or SCHEMA.TABLE, each with 1 to 63 ASCII letters, digits, _ or -");
}

export function missingTable({ table }: OnceTableOptions, cause: unknown): FencepostError {
  const call = table ? `createOnceTable(db, { table: "${table}" })` : "createOnceTable(db)";
  const problem = `the table ${table ?? DEFAULT_TABLE} is missing, so the work has not run`;
  return failure("invalid", `${problem}; call ${call} when your program starts`, cause);
}

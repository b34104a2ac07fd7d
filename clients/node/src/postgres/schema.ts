// Changes a database's schema by running the program's own subcommands. No service does this, because the owner of the
// tables is often another role than the application's, and a fenced table need not be in the store. Inside a migration, the
// program only prints its SQL, since a second connection would neither see the migration's tables nor get their locks.

import { execFile } from "node:child_process";
import { failure, messageOf, warn } from "../errors.js";
import { settingsOf } from "../options.js";
import { PROBLEMS } from "../service/private-service.js";
import { findProgram } from "../service/program.js";
import type { Database, OpenTransaction } from "./adapters/libraries.js";
import { changeSchema } from "./migration.js";
import { findServerError } from "./server-errors.js";

/** The options of `migrate`. */
export interface MigrateOptions {
  /** The path of the `fencepost` program. Set it if you ship a bundle without this platform's npm package. */
  program?: string | undefined;
}

/** The options of `unfenceTable`. */
export interface TableOptions extends MigrateOptions {
  /** The column in which each row keeps its fence. The default is `fence`. */
  column?: string | undefined;
}

/** The options of `fenceTable`. */
export interface FenceTableOptions extends TableOptions {
  /**
   * Names each row's lock by its columns, as in `orders/{id}`, so that the table also rejects a write under any other
   * lock. Set it wherever you can, since otherwise a holder of any lock can write a row that it has not named. The
   * table keeps its pattern until you pass another one, or `false`.
   */
  lock?: string | false | undefined;
}

/** How the program refuses a store without tables. Only it knows all schemes and their other spellings. */
const WITHOUT_TABLES = "store does not need this subcommand";
/** With `--print`, the program doesn't connect, and the URL only selects the dialect. */
const ANY_POSTGRES = "postgres://localhost/unused";
const WARNING = /^(WARN (warning: )?|warning: )/;

/**
 * Creates the tables that a PostgreSQL or MySQL store needs, or upgrades them. Other stores need nothing, so the call
 * then does nothing. You can make it at every start, and from several hosts at the same time.
 *
 * @throws AccessDeniedError if the role in the URL may not create the tables.
 */
export async function migrate(store: string, options: MigrateOptions = {}): Promise<void> {
  const { program } = settingsOf("migrate", options, ["program"]);
  await run(program, urlOf("migrate", store), ["migrate"]).catch((error) => {
    if (!messageOf(error).includes(WITHOUT_TABLES)) throw error;
  });
}

/**
 * Makes a table of PostgreSQL or MySQL strict: it gets a fence column, and from then on rejects every write with a stale
 * fence or with none. In a live system, change all its writers to `fenced` first.
 *
 * On PostgreSQL, `database` can be your migration's own transaction, or your library's main object. Otherwise it is the URL
 * of the table's database. Either way, the role must own the table. `table` is `TABLE` or `SCHEMA.TABLE`.
 *
 * Repeat the call after each change of the table and each upgrade of Fencepost. It neither changes nor locks a table that
 * is up to date.
 */
export async function fenceTable(
  database: string | Database | OpenTransaction,
  table: string,
  options: FenceTableOptions = {},
): Promise<void> {
  const { program, column = "fence", lock } = settingsOf("fenceTable", options, ["lock", "column", "program"]);
  const flags = lock === undefined ? [] : [lock === false ? "--no-lock" : `--lock=${lock}`];
  await changeTable("fenceTable", database, program, table, [`--column=${column}`, ...flags]);
}

/**
 * Undoes `fenceTable`, as you must before you drop or rename the table, or change its key. The fence column stays, but
 * the table accepts stale writes until you fence it again.
 */
export async function unfenceTable(
  database: string | Database | OpenTransaction,
  table: string,
  options: TableOptions = {},
): Promise<void> {
  const { program, column = "fence" } = settingsOf("unfenceTable", options, ["column", "program"]);
  await changeTable("unfenceTable", database, program, table, [`--column=${column}`, "--remove"]);
}

async function changeTable(
  call: string,
  database: unknown,
  program: string | undefined,
  table: string,
  flags: string[],
): Promise<void> {
  if (typeof table !== "string") throw failure("invalid", 'name the table by a string, such as "orders"');
  const command = ["fence-table", "--strict", ...flags];
  if (Object(database) !== database) return void (await run(program, urlOf(call, database), [...command, "--", table]));

  const statement = await run(program, ANY_POSTGRES, [...command, "--print", "--", table]);
  try {
    await changeSchema(database, call, async (send, client) => {
      client?.on("notice", repeatWarning);
      await send(statement).finally(() => client?.off("notice", repeatWarning));
    });
  } catch (error) {
    const refusal = findServerError(error, "42P16");
    if (!refusal) throw error;
    throw failure(
      "invalid",
      `${call} has failed: ${[refusal.message, refusal.hint].filter(Boolean).join("; ")}`,
      error,
    );
  }
}

/** The SQLSTATEs of warnings begin with 01. */
function repeatWarning({ code, message }: { code?: string; message: string }): void {
  if (code?.startsWith("01")) warn(message);
}

function urlOf(call: string, url: unknown): string {
  // An unset variable must not select the default store, which may be another database.
  if (typeof url !== "string" || /^$|^https?:|\0/.test(url)) {
    throw failure(
      "invalid",
      `${call} needs the URL of a database, such as postgres://admin@10.0.0.5/shop; a service never changes a schema`,
    );
  }
  return url === "default" ? (process.env.FENCEPOST_STORE ?? url) : url;
}

/** Returns what the program prints. */
function run(program: string | undefined, url: string, args: string[]): Promise<string> {
  // Other users can read the arguments of a process, but not its environment.
  const env = { ...process.env, FENCEPOST_STORE: url };
  return new Promise((resolve, reject) => {
    execFile(/* turbopackIgnore: true */ program ?? findProgram(), args, { env }, (error, output, log) => {
      const lines = log.split("\n").map((line) => line.trim().replace(/^fencepost: /, ""));
      if (!error) {
        for (const line of lines.filter((each) => WARNING.test(each))) warn(line.replace(WARNING, ""));
        return resolve(output);
      }
      const reason = lines.filter((line) => line && !WARNING.test(line)).join("; ") || messageOf(error);
      const code = typeof error.code === "number" ? (PROBLEMS.get(error.code) ?? "store") : "unreachable";
      reject(failure(code, `${args[0]} has failed: ${reason}`));
    });
  });
}

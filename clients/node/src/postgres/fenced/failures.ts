// Turns the failure of a fenced transaction into the error for its caller. docs/reference/fenced-transactions.md lists the
// SQLSTATEs that begin with FP.

import {
  CommitUnknownError,
  FencepostError,
  failure,
  hasCode,
  LeaseLostError,
  messageOf,
  StaleError,
} from "../../errors.js";
import { findServerError } from "../server-errors.js";

/** The classes of errors with which a server or a pooler can end a session after the commit has taken effect. */
const ENDS_SESSION = /^(08|53|57P|58|XX)/;

/** Explains a failure before the work. If the store still has the leases, a higher fence is no newer holder's. */
export async function explainAdvance(error: unknown, table: string, confirm: () => Promise<void>): Promise<unknown> {
  const { code, message = "", hint } = findServerError(error) ?? {};
  const refusal = (kind: string, problem: string, advice = hint) =>
    failure(kind, `${problem}, so the work has not run; ${advice}`, error);

  if (code === "FP013") {
    const advice =
      "set missingOk if the work may create it, and with row-level security, set the tenant in the option setup";
    return refusal("missing-row", message, advice);
  }
  if (code === "FP015") return refusal("invalid", message);
  if (code === "3F000") return refusal("invalid", message, "name the table as the database spells it");
  if (code === "42883" && message.includes("fencepost_advance_rows")) {
    const advice = `call fenceTable(url, "${table}") or run \`fencepost fence-table --strict ${table}\`, also after an upgrade`;
    return refusal(
      "invalid",
      `${table} is not a strict table of this release, or its schema is not in the search_path`,
      advice,
    );
  }
  if (code !== "FP002") return error;
  const [confirmation] = await Promise.allSettled([confirm()]);
  if (confirmation.status === "rejected") return error;
  return failure(
    "foreign-fence",
    `${message}; the lease is still valid, so that fence comes from another store, such as an earlier ` +
      "memory: store, or from before a restore, and a retry will not help; make all writers use one store, and reset " +
      "the fence as docs/reference/strict-tables.md#reset-a-fence says",
    error,
  );
}

export function explainCheck(error: unknown): unknown {
  if (!findServerError(error, "25P02")) return error;
  const advice = "let the error pass, or put a savepoint around the statement";
  return failure("aborted", `the work caught a database error, which has rolled it all back; ${advice}`, error);
}

export function explainCommit(error: unknown, lock: string): unknown {
  const code = findServerError(error)?.code;
  if (hasCode(error, "aborted") || (code !== undefined && !ENDS_SESSION.test(code))) return error;
  return new CommitUnknownError(
    "commit-unknown",
    `the connection failed during the commit (${messageOf(error)}), so the work under ${lock} may or may not be ` +
      "committed; look at your data before you repeat it",
    { cause: error },
  );
}

/** Returns the error for the caller. A late holder can fail in many ways, such as by a constraint or a missing row. */
export function explain(error: unknown, loss: unknown): unknown {
  if (error instanceof CommitUnknownError || error instanceof StaleError || hasCode(error, "foreign-fence"))
    return error;
  const rejection = findServerError(error, "FP002");
  if (rejection) return stale("stale", rejection, error);
  if (loss instanceof LeaseLostError) return stale("lost", loss, error);
  if (error instanceof FencepostError) return error;

  const { code, message, hint } = findServerError(error, "FP010", "FP011", "FP014", "FP016") ?? {};
  if (code === "FP010") {
    const problem = "a table has rejected a write from outside the fenced transaction, which was rolled back";
    const advice =
      "send all statements of the work through its first argument, and not through the pool or db; in Sequelize, " +
      "pass { transaction } to each query";
    return failure("invalid", `${problem}; ${advice}`, error);
  }
  if (code === "FP011") {
    const advice = "name each row that the work changes, with its own lock";
    return failure("wrong-lock", `${message}, so nothing was committed; ${advice}`, error);
  }
  if (code === "FP014")
    return failure("invalid", `${message}, and nothing was committed; ${hint}, or call fenceTable`, error);
  if (code === "FP016") return failure("aborted", `${message}; leave COMMIT and ROLLBACK to fenced`, error);
  return error;
}

export function rethrowAs(code: "stale" | "lost"): (error: unknown) => never {
  return (error) => {
    throw error instanceof LeaseLostError ? stale(code, error) : error;
  };
}

function stale(code: "stale" | "lost", reason: unknown, cause = reason): StaleError {
  const what = messageOf(reason).replace(/; stop the work.*/, "");
  return new StaleError(code, `${what}; nothing was committed, so you can repeat the call with a new lease`, { cause });
}

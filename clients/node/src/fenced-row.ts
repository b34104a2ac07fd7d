// The two steps that a fenced transaction takes for each named row: the advance before the work, and the check before
// the commit. The server writes the row's statements, in prepare.sql.

import { type Query, serverErrors } from "./drivers.js";
import { type FencepostError, failure, StaleError } from "./errors.js";
import { settingsOf } from "./options.js";
import type { Several } from "./several.js";
import { PREPARE } from "./sql.js";

/** A row that a fenced transaction reads or writes, and the lock that protects it. */
export interface FencedRow {
  /** The name of the lock, such as `orders/1001`. Always protect a row with the same lock. */
  lock: string;
  /** The table, as `TABLE` or `SCHEMA.TABLE`. Make it strict with `fenceTable` first. */
  table: string;
  /** The row's primary key or another unique key, by the names that its columns have in the database: `{ id: 1001 }`. */
  key: Readonly<Record<string, string | number | bigint | boolean | Date | Uint8Array>>;
  /** The table's fence column. The default is `fence`. */
  column?: string | undefined;
  /**
   * Allows the row to be missing, for work that may have to create it. A missing row cannot record your fence, so create
   * it with a plain `INSERT`, which fails if an older holder has done so too, and never with an upsert. Don't use this
   * for a row that row-level security hides, which would then go unprotected.
   */
  missingOk?: boolean | undefined;
}

/** What `read` of prepare.sql returns. */
interface Reading {
  fence: bigint;
  /** The transaction that wrote the row last, unless a view or a column grant hides that. */
  version: string | undefined;
  isWrittenByUs: boolean;
}

/** Programs often tell `pg` to parse a bigint as a number, which would round a fence. */
const AS_TEXT = "SELECT fence::text, version::text, is_own::text FROM named";

export class NamedRow {
  readonly lock: string;
  readonly table: string;
  /** Node's holders advance their rows in this order. After a deadlock with another language, they repeat that. */
  readonly order: string;
  readonly #column: string;
  readonly #key: string[];
  readonly #values: unknown[];
  readonly #missingOk: boolean;
  #read = "";
  #touch = "";
  #version: string | undefined;

  constructor(row: FencedRow) {
    const known: (keyof FencedRow)[] = ["lock", "table", "key", "column", "missingOk"];
    const { lock, table, key, column = "fence", missingOk = false } = settingsOf("a row of fenced", row, known);
    this.#key = typeof key === "object" ? Object.keys(key ?? {}) : [];
    this.#values = this.#key.map((name) => key[name]);
    const hasKey = this.#values.length > 0 && this.#values.every((value) => value !== undefined && value !== null);
    if (typeof lock !== "string" || typeof table !== "string" || !hasKey) {
      const example = '{ lock: "orders/1001", table: "orders", key: { id: 1001 } }';
      throw failure("invalid", `each row needs a lock, a table and a key without null or undefined, as in ${example}`);
    }
    if (this.#values.some((value) => typeof value === "number" && Math.abs(value) > Number.MAX_SAFE_INTEGER)) {
      const problem = `the key of ${table} is too large for a number, so it may be rounded to that of another row`;
      throw failure("invalid", `${problem}; keep it as a string or a bigint, also in the lock's name`);
    }
    if (typeof missingOk !== "boolean") throw failure("invalid", "missingOk must be true or false");
    this.lock = lock;
    this.table = table;
    this.order = [lock, table, ...this.#values].join("\0");
    this.#column = column;
    this.#missingOk = missingOk;
  }

  /** Gives the row our fence, which shuts out all earlier holders. `wait` replaces the session's `lock_timeout`. */
  async advance(query: Query, held: Several, wait: string | undefined): Promise<void> {
    const shape = { table: this.table, column: this.#column, key: this.#key, marker: "$%s", wait };
    const given = JSON.stringify({ ...shape, declaration: declaration("advance", [this.lock], held) });
    const [{ advance, read, touch }] = (await query(PREPARE, [given])) as [
      Record<"advance" | "read" | "touch", string>,
    ];
    this.#read = `WITH named AS (${read}) ${AS_TEXT}`;
    this.#touch = touch;

    const returnsRow = advance !== touch;
    const statement = returnsRow ? `WITH named AS (${advance}) ${AS_TEXT}` : touch;
    const advanced = await this.#readWith(query, statement).catch((error) => {
      // A misspelt column of the key has the same code.
      const lacksColumn = serverErrors(error).some(
        ({ code, message }) => code === "42703" && message.split(/[^\p{L}\p{N}_]/u).includes(this.#column),
      );
      if (lacksColumn) throw this.#notStrict(error);
      const unknown = serverErrors(error).find(({ code }) => code === "42703" || code === "42P01");
      const advice = "name the table and the key's columns as the database spells them, and not as your ORM does";
      throw unknown ? failure("invalid", `${unknown.message}, so the work has not run; ${advice}`, error) : error;
    });
    const row = advanced ?? (await this.#readWith(query, this.#read));

    if (!row && !this.#missingOk) {
      throw failure(
        "missing-row",
        `the row of ${this.table} under ${this.lock} does not exist or is hidden, so the work has not run; set ` +
          "missingOk if the work may create it, and with row-level security, set the tenant on the connection",
      );
    }
    if (row && row.fence < held.fence(this.lock)) throw this.#notStrict();
    if (row && row.fence > held.fence(this.lock)) {
      throw new StaleError(
        "stale",
        `a row of ${this.table} has seen the newer fence ${row.fence}, so the work has not run`,
      );
    }
    this.#version = row?.version;
  }

  /**
   * Checks that no other holder has reached the row, which then stays locked until the commit. Returns false if the row
   * cannot prove that, so the store must confirm the lease. An inserted row has the fence of `firstLock`.
   */
  async provesLease(query: Query, held: Several, firstLock: string): Promise<boolean> {
    const row = await this.#readWith(query, this.#read);
    if (!row) return false;
    if (this.#missingOk && row.fence === 0n) throw this.#notStrict();

    const hasOurFence = [this.lock, firstLock].some((lock) => held.fence(lock) === row.fence);
    if (row.version === undefined && hasOurFence) return false; // another lock can issue the same number
    const isUnchanged = row.version !== undefined && row.version === this.#version;
    // If the writer was another holder, the table rejects an update and names the reason.
    if (!isUnchanged && !(row.isWrittenByUs && hasOurFence)) await query(this.#touch, this.#values);
    return !this.#missingOk; // such a row may have had no fence during the work
  }

  async #readWith(query: Query, statement: string): Promise<Reading | undefined> {
    const [row, another] = (await query(statement, this.#values)) as Record<string, string | null>[];
    if (another) throw failure("invalid", `several rows of ${this.table} have this key; name a unique one`);
    return (
      row && { fence: BigInt(row.fence ?? 0), version: row.version ?? undefined, isWrittenByUs: row.is_own === "1" }
    );
  }

  #notStrict(cause?: unknown): FencepostError {
    const advice = `call fenceTable(url, "${this.table}", { lock }) first, with a pattern such as "orders/{id}"`;
    return failure("invalid", `${this.table} is not a strict table, so nothing was committed; ${advice}`, cause);
  }
}

/** The text that shows leases to a table's triggers. New rows get the first. */
export function declaration(mode: "advance" | "write", locks: readonly string[], held: Several): string {
  const head = locks.length === 1 ? held.fence(locks[0] as string) : "several";
  return `:${head}:${mode}${locks.map((lock) => `\n${lock}\t${held.fence(lock)}`).join("")}`;
}

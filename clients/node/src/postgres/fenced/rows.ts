// The rows that a call of `fenced` names, in the form that the database's functions take.

import { types } from "node:util";
import { failure } from "../../errors.js";
import { settingsOf } from "../../options.js";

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

/** A row of a call with the option `lease`. If that is the lease of a single lock, you can leave out `lock`. */
export type LeasedRow = Omit<FencedRow, "lock"> & { lock?: string | undefined };

export interface NamedRow {
  lock: string;
  table: string;
  key: Record<string, string>;
  column: string;
  missing_ok: boolean;
}

export function namedRow(row: LeasedRow, onlyLock: string | undefined, timeZone?: string): NamedRow {
  const known: (keyof FencedRow)[] = ["lock", "table", "key", "column", "missingOk"];
  const {
    lock = onlyLock,
    table,
    key,
    column = "fence",
    missingOk = false,
  } = settingsOf("a row of fenced", row, known);
  const parts = typeof key === "object" ? Object.entries(key ?? {}) : [];
  const hasKey = parts.length > 0 && parts.every(([, value]) => value !== undefined && value !== null);
  if (typeof lock !== "string" || typeof table !== "string" || !hasKey) {
    const example = '{ lock: "orders/1001", table: "orders", key: { id: 1001 } }';
    throw failure("invalid", `each row needs a lock, a table and a key without null or undefined, as in ${example}`);
  }
  if (typeof missingOk !== "boolean") throw failure("invalid", "missingOk must be true or false");
  const texts = parts.map(([name, value]) => [name, toText(value, table, timeZone)]);
  return { lock, table, key: Object.fromEntries(texts), column, missing_ok: missingOk };
}

function toText(value: unknown, table: string, timeZone: string | undefined): string {
  if (typeof value === "number" && Math.abs(value) > Number.MAX_SAFE_INTEGER) {
    const problem = `the key of ${table} is too large for a number, so it may be rounded to that of another row`;
    throw failure("invalid", `${problem}; keep it as a string or a bigint, also in the lock's name`);
  }
  if (typeof value !== "object") return String(value).toWellFormed(); // as the drivers encode it
  if (types.isUint8Array(value)) return `\\x${Buffer.from(value).toString("hex")}`;
  if (types.isDate(value) && !Number.isNaN(value.getTime())) return dateText(value, timeZone);
  throw failure("invalid", `the key of ${table} has an object that is neither a valid Date nor bytes; pass a string`);
}

/** A column without a time zone ignores the offset, so the text must show the same clock time as the library's own. */
function dateText(date: Date, timeZone: string | undefined): string {
  const offset = timeZone ? offsetIn(timeZone, date) : -Math.trunc(date.getTimezoneOffset());
  const shifted = new Date(date.getTime() + offset * 60_000);
  const year = shifted.getUTCFullYear();
  const time = String(year > 0 ? year : 1 - year).padStart(4, "0") + shifted.toISOString().slice(-20, -1);
  const zone = new Date(Math.abs(offset) * 60_000).toISOString().slice(11, 16);
  return `${time}${offset < 0 ? "-" : "+"}${zone}${year > 0 ? "" : " BC"}`;
}

/** Returns the minutes by which the zone is ahead of UTC at that time. */
function offsetIn(timeZone: string, date: Date): number {
  const text = date.toLocaleString("en", { timeZone, timeZoneName: "longOffset" });
  const [, sign = "+", hours = 0, minutes = 0] = /GMT([+-])(\d+):(\d+)/.exec(text) ?? [];
  return Number(`${sign}1`) * (Number(hours) * 60 + Number(minutes));
}

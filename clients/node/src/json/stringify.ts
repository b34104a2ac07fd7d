// Converts the results and payloads of `once`. `JSON.stringify` changes or empties some values without an error,
// so these functions refuse or preserve such values.

import { types } from "node:util";
import { warn } from "../errors.js";
import { isSubscribable, whatHasNotRun } from "../work/unfinished.js";
import { isUnsafeInteger, markedAsDouble } from "./numbers.js";

/** Returns the JSON of a result. Throws if that would lose some of its data. */
export function resultToJson(result: unknown): string {
  if (typeof result === "function") throw unfit("a function");
  return JSON.stringify(result, isPlain(result) ? undefined : keepData) ?? "null";
}

/** No larger value fits a request. A cycle reaches this size too, and is then left to `JSON.stringify`. */
const MAX_PLAIN_SIZE = 256 * 1024;

/** Whether a value has nothing to convert or refuse. `JSON.stringify` is several times faster without a replacer. */
export function isPlain(value: unknown): boolean {
  const parts = [value];
  let size = 0;
  for (const part of parts) {
    const members = plainMembersOf(part);
    if (!members) return false;
    size += typeof part === "string" ? part.length : members.length;
    if (size > MAX_PLAIN_SIZE) return false;
    for (const member of members) parts.push(member);
  }
  return true;
}

/** Returns nothing unless `value` is a literal, an array, a valid date, or a primitive that JSON can hold. */
function plainMembersOf(value: unknown): readonly unknown[] | undefined {
  if (typeof value === "string" || typeof value === "boolean" || value === null || value === undefined) return [];
  if (typeof value !== "object") return Number.isFinite(value) && !isUnsafeInteger(value) ? [] : undefined;
  if (types.isProxy(value) || Object.hasOwn(value, "toJSON")) return undefined;

  const prototype = Object.getPrototypeOf(value);
  if (prototype === Date.prototype) return Number.isFinite(Number(value)) ? [] : undefined;
  if (prototype === Array.prototype) return value as unknown[];
  return prototype === Object.prototype ? Object.values(value) : undefined;
}

/** Converts what the row of an ORM can have. It is a replacer, so `value` is what `toJSON` has returned, if there is one. */
function keepData(this: Record<string, unknown>, key: string, value: unknown): unknown {
  const original = this[key];
  if (typeof value === "bigint") return String(value);
  if (isUnsafeInteger(value)) return markedAsDouble(value);
  if (whatHasNotRun(original) || isSubscribable(value)) throw unfit("work that has not run", "run it inside the work");
  if (key === "" && isTask(value)) throw unfitInstance(value);
  const bytes = bytesOf(value);
  if (bytes) return bytes.toJSON();

  refuseEmptied(value, original);
  if (typeof value === "object" && value !== null) warnOfGetters(value);
  return value;
}

/** The prototypes whose getters we have looked for. */
const EXAMINED = new WeakSet<object>();

/** We never call a getter, since it may show what the class keeps private, or send a query. */
function warnOfGetters(value: object): void {
  const [prototype] = classesOf(value);
  if (!prototype || EXAMINED.has(prototype)) return;
  EXAMINED.add(prototype);
  const names = gettersOf(value);
  if (names.length === 0) return;
  warn(
    `a stored result has only the own fields of ${nameOf(value)}, and leaves out its getters (${names.join(", ")}); ` +
      "give the class the method toJSON() { return { ...this }; }, and include any getters that callers need",
  );
}

/** An instance whose fields are all functions probably stands for work that has not run. */
function isTask(value: unknown): value is object {
  if (typeof value !== "object" || value === null || classesOf(value).length === 0) return false;
  const fields = Object.values(value);
  return fields.length > 0 && fields.every((field) => typeof field === "function");
}

/**
 * Returns a part of a payload, unless JSON would lose some of its data, which could make two payloads look the same.
 * `original` is what it was before its `toJSON`.
 */
export function refuseLoss(value: unknown, original: unknown): unknown {
  refuseEmptied(value, original);
  if (typeof value === "object" && value !== null && gettersOf(value).length > 0) throw unfitInstance(value);
  return value;
}

/** Throws if JSON would keep nothing of what `value` stands for. */
function refuseEmptied(value: unknown, original: unknown): void {
  if (typeof value === "number" && !Number.isFinite(value)) throw unfit(`${value}`);
  if (typeof value === "bigint" || typeof value === "symbol") throw unfit(`a ${typeof value}`);
  if (value === null && types.isDate(original)) throw unfit("an invalid Date");
  if (typeof value === "object" && value !== null && hasOnlyHiddenData(value)) throw unfitInstance(value);
}

export function bytesOf(value: unknown): Buffer | undefined {
  if (types.isUint8Array(value)) return Buffer.from(value.buffer, value.byteOffset, value.byteLength);
  return types.isArrayBuffer(value) ? Buffer.from(value) : undefined;
}

/** JSON writes only an object's own fields. */
function hasOnlyHiddenData(value: object): boolean {
  return classesOf(value).length > 0 && (isBuiltIn(value) || Object.keys(value).length === 0);
}

/** A literal and an array have none. */
function classesOf(value: object): object[] {
  if (Array.isArray(value)) return [];
  // Jest runs tests with globals of their own, so a comparison with `Object.prototype` would fail there.
  const classes: object[] = [];
  for (let each = Object.getPrototypeOf(value); each && Object.getPrototypeOf(each); each = Object.getPrototypeOf(each))
    classes.push(each);
  return classes;
}

function gettersOf(value: object): string[] {
  const members = classesOf(value).flatMap((each) => Object.entries(Object.getOwnPropertyDescriptors(each)));
  return members.filter(([name, { get }]) => get && !Object.hasOwn(value, name)).map(([name]) => name);
}

function isBuiltIn(value: object): boolean {
  return Object.prototype.toString.call(value) !== "[object Object]" || value instanceof Error;
}

function unfitInstance(value: object): TypeError {
  return unfit(`an instance of ${nameOf(value)}`, conversionOf(value));
}

/** Returns the line to write for the usual cases. */
function conversionOf(value: object): string | undefined {
  if (types.isMap(value)) return "write Object.fromEntries(map)";
  if (types.isSet(value)) return "write [...set]";
  if (value instanceof Error) return "write { error: error.message }";
  if (nameOf(value) === "Response") return "write await response.json()";
  if (isBuiltIn(value) || gettersOf(value).length === 0) return undefined;
  return "give the class a method such as toJSON() { return { id: this.id }; }";
}

function nameOf(value: object): string {
  return value.constructor?.name || value.toString();
}

function unfit(what: string, advice = "convert it to plain objects, arrays, strings and finite numbers"): TypeError {
  return new TypeError(`JSON cannot hold ${what}; ${advice}`);
}

// Converts the results and payloads of `once`. `JSON.stringify` and `JSON.parse` change some values without an error,
// so these functions refuse or preserve such values.

import { types } from "node:util";
import { whatHasNotRun } from "./unfinished.js";

type Json = string | number | boolean | null | readonly Json[] | { readonly [key: string]: Json };

/** JSON omits these from objects, and writes null for them elsewhere. */
// biome-ignore lint/suspicious/noConfusingVoidType: work without a result has this type
type Omitted = undefined | void | ((...args: never[]) => unknown);

/** These keep their contents where JSON doesn't look. `arrayBuffer` stands for a `Response` and its relatives. */
type Opaque =
  | symbol
  | RegExp
  | Iterable<unknown>
  | AsyncIterable<unknown>
  | { readonly [Symbol.toStringTag]: string }
  | { arrayBuffer(): unknown };

/**
 * The type of a result of `once`, which has been through JSON. For example, a `Date` and a `bigint` become strings, and methods
 * are left out. A value that JSON cannot hold, such as a `Map` or an `Error`, becomes {@link NotStored}.
 */
export type Jsonified<T> = unknown extends T ? T : T extends Omitted ? null : Value<T>;

/** Takes the place of a `T` that `once` cannot store, so that code which uses it doesn't compile. Return plain data. */
export interface NotStored<T> {
  readonly "once cannot store this value; return plain data instead": T;
}

type Value<T> = T extends Json
  ? T
  : T extends { toJSON(): infer Written }
    ? Jsonified<Written>
    : T extends bigint
      ? string
      : T extends Uint8Array | ArrayBuffer
        ? { type: "Buffer"; data: number[] }
        : T extends readonly unknown[]
          ? { [Index in keyof T]: Jsonified<T[Index]> }
          : T extends Opaque
            ? NotStored<T>
            : keyof Error extends keyof T
              ? NotStored<T>
              : { [Key in keyof T as KeptKey<Key, T[Key]>]: Member<T[Key]> };

/** `never` for a property that JSON leaves out. In this file, `unknown extends T` tests for `any` and `unknown`. */
type KeptKey<Key, T> = Key extends symbol ? never : unknown extends T ? Key : [T] extends [Omitted] ? never : Key;

/** Like `Jsonified`, for a property. If JSON omits its value, it reads as `undefined` rather than `null`. */
type Member<T> = unknown extends T ? T : T extends Omitted ? undefined : Value<T>;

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
  if (typeof value !== "object") return Number.isFinite(value) ? [] : undefined;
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
  if (whatHasNotRun(original)) throw unfit("work that has not run");
  if (key === "" && isTask(value)) throw unfitInstance(value);
  return bytesOf(value)?.toJSON() ?? refuseLoss(withGetters(value), original);
}

/** Returns an instance of the user's class as a plain object, with the values of its getters. */
function withGetters(value: unknown): unknown {
  if (typeof value !== "object" || value === null || classesOf(value).length === 0 || isBuiltIn(value)) return value;
  const data: Record<string, unknown> = { ...value };
  // Only a getter that a class declares has such a name. One that an ORM has added may send a query.
  for (const [name] of gettersOf(value).filter(([name, { get }]) => get?.name === `get ${name}`)) {
    try {
      data[name] = Reflect.get(value, name);
    } catch {
      // It has no value either, usually because it needs a relation that was not loaded.
    }
  }
  return Object.keys(data).length > 0 ? data : value;
}

/** An instance whose fields are all functions probably stands for work that has not run. */
function isTask(value: unknown): value is object {
  if (typeof value !== "object" || value === null || classesOf(value).length === 0) return false;
  const fields = Object.values(value);
  return fields.length > 0 && fields.every((field) => typeof field === "function");
}

/** Returns `value`, unless JSON would lose some of its data. `original` is what it was before its `toJSON`. */
export function refuseLoss(value: unknown, original: unknown): unknown {
  if (typeof value === "number" && !Number.isFinite(value)) throw unfit(`${value}`);
  if (typeof value === "bigint" || typeof value === "symbol") throw unfit(`a ${typeof value}`);
  if (value === null && types.isDate(original)) throw unfit("an invalid Date");
  if (typeof value === "object" && value !== null && hasHiddenData(value)) throw unfitInstance(value);
  return value;
}

export function bytesOf(value: unknown): Buffer | undefined {
  if (types.isUint8Array(value)) return Buffer.from(value.buffer, value.byteOffset, value.byteLength);
  return types.isArrayBuffer(value) ? Buffer.from(value) : undefined;
}

/** JSON writes only an object's own fields, which is enough for a literal, and for a class that just holds data. */
function hasHiddenData(value: object): boolean {
  if (classesOf(value).length === 0) return false;
  return isBuiltIn(value) || gettersOf(value).length > 0 || Object.keys(value).length === 0;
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

function gettersOf(value: object): [string, PropertyDescriptor][] {
  const members = classesOf(value).flatMap((each) => Object.entries(Object.getOwnPropertyDescriptors(each)));
  return members.filter(([name, { get }]) => get && !Object.hasOwn(value, name));
}

function isBuiltIn(value: object): boolean {
  return Object.prototype.toString.call(value) !== "[object Object]" || value instanceof Error;
}

function unfitInstance(value: object): TypeError {
  return unfit(`an instance of ${value.constructor?.name || value.toString()}`);
}

function unfit(what: string): TypeError {
  return new TypeError(`JSON cannot hold ${what}; convert it to plain objects, arrays, strings and finite numbers`);
}

const STRING_OR_NUMBER = /"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.eE+-]*/g;
/** A number can only be rounded if it has an exponent or over 15 digits. Text in a string can match too. */
const LONG_NUMBER = /(?<![\w".-])-?\d(?:[\d.]{15}|[\d.]*[eE])[\d.eE+-]*/g;

/** Like `JSON.parse`, but a number that JavaScript would round, which another language can store, becomes a string. */
export function parseExactly(text: string): unknown {
  if ((text.match(LONG_NUMBER) ?? []).every(fits)) return JSON.parse(text);
  return JSON.parse(
    text.replace(STRING_OR_NUMBER, (token) => (token[0] === '"' || fits(token) ? token : `"${token}"`)),
  );
}

function fits(token: string): boolean {
  const number = Number(token);
  if (String(number) === token) return true;
  const digitsOf = (text: string) => text.replace(/[eE].*|[-.]/g, "").replace(/^0+|(?<!0)0+$/g, "");
  // Some languages write a double with 17 digits, and not with as few as they can.
  const spellings = token.includes(".") ? [String(number), number.toPrecision(17)] : [String(number)];
  return spellings.map(digitsOf).includes(digitsOf(token));
}

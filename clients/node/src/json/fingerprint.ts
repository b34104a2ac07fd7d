// Hashes the payload of `transactionOnce` in the form that crates/fencepost/src/once/json/canonical.rs defines, so that a
// retry matches it on any host and in any language.
//
// The value is walked once, and its text goes to the hash in pieces. Converting it whole would block the event loop for
// seconds, and an upload inside an object could use up the heap.

import { createHash } from "node:crypto";
import { types } from "node:util";
import { failure, hasCode, messageOf } from "../errors.js";
import { bytesOf, refuseLoss } from "./stringify.js";

/** No UTF-8 begins with this byte, so the number 1 and the string "1" are different payloads. */
const NOT_TEXT = Buffer.of(0xff);
const MAX_JSON_BYTES = 16 * 1024 * 1024;
/** Long enough to make the cost of a call to the hash negligible. */
const PIECE_LENGTH = 16 * 1024;
/** JSON writes such a string as it is, with one byte for each character. */
const PLAIN_ASCII = /^[ !#-[\]-~]*$/;
const SURROGATE = /[\ud800-\udfff]/;
const BYTE_TEXTS = Array.from({ length: 256 }, (_, byte) => numberText(byte));

/** Returns the SHA-256 hash of a payload, or nothing if there is none. */
export function fingerprintOf(payload: unknown): Buffer | undefined {
  if (payload === undefined) return undefined;
  try {
    if (typeof payload === "function") throw new TypeError("JSON cannot hold a function");
    const value = jsonValueOf(payload, "");
    if (value === undefined || value === null) return undefined;

    const hash = createHash("sha256");
    if (typeof value === "string" && !value.isWellFormed())
      throw new TypeError("it has half of a surrogate pair; pass its .toWellFormed()");
    if (typeof value === "string" || Buffer.isBuffer(value)) return hash.update(value).digest();
    hash.update(NOT_TEXT);
    new CanonicalWriter().send(value, (piece) => hash.update(piece));
    return hash.digest();
  } catch (error) {
    if (hasCode(error, "too-large")) throw error;
    throw failure("invalid", `the payload is not valid: ${messageOf(error)}`, error);
  }
}

/** Returns parsed JSON values in the order in which they stand for a set. */
export function inSetOrder(items: unknown[]): unknown[] {
  const writer = new CanonicalWriter();
  const texts = items.map((item) => ({ item, text: writer.textOf(item) }));
  return texts.sort((one, other) => byBytes(one.text, other.text)).map(({ item }) => item);
}

/** Returns what JSON writes in place of a member, except that bytes and sets stay. `undefined` means that it writes nothing. */
function jsonValueOf(original: unknown, key: string | number): unknown {
  if (isOrdinary(original)) return original;
  const bytes = typeof original === "object" && bytesOf(original);
  if (bytes) return bytes;
  const toJSON = (original as { toJSON?: unknown } | undefined)?.toJSON;
  const value = typeof toJSON === "function" ? toJSON.call(original, String(key)) : original;
  if (typeof value === "function") return undefined;
  if (typeof value === "object" && types.isSet(value)) return value;
  return isRawJson(value) ? JSON.parse(value.rawJSON) : refuseLoss(value, original);
}

/** Nearly all of a large payload needs no conversion and no further check. */
function isOrdinary(value: unknown): boolean {
  if (typeof value !== "object")
    return typeof value === "string" || typeof value === "boolean" || Number.isFinite(value);
  if (value === null) return true;
  const prototype = Object.getPrototypeOf(value);
  return (prototype === Object.prototype || prototype === Array.prototype) && Object(value).toJSON === undefined;
}

function isRawJson(value: unknown): value is { rawJSON: string } {
  return typeof value === "object" && Object(JSON).isRawJSON(value);
}

/** Writes the values of `jsonValueOf`, and counts the bytes that they would take as ordinary JSON. */
class CanonicalWriter {
  #sink: (piece: string) => void = () => {};
  #unsent = "";
  #jsonBytes = 0;
  readonly #ancestors: object[] = [];

  send(value: unknown, sink: (piece: string) => void): void {
    const [outerSink, outerUnsent] = [this.#sink, this.#unsent];
    this.#sink = sink;
    this.#unsent = "";
    this.#write(value);
    sink(this.#unsent);
    this.#sink = outerSink;
    this.#unsent = outerUnsent;
  }

  textOf(value: unknown): string {
    const pieces: string[] = [];
    this.send(value, (piece) => pieces.push(piece));
    return pieces.join("");
  }

  #write(value: unknown): void {
    if (typeof value === "string") this.#writeString(value);
    else if (typeof value === "number") this.#append(numberText(value), String(value).length);
    else if (typeof value !== "object" || value === null) this.#append(String(value ?? null));
    else {
      if (this.#ancestors.includes(value)) throw new TypeError("JSON cannot hold a circular structure");
      this.#ancestors.push(value);
      if (Array.isArray(value)) this.#writeArray(value);
      else if (Object.getPrototypeOf(value) === Object.prototype) this.#writeObject(value);
      else if (Buffer.isBuffer(value)) this.#writeBytes(value);
      else if (types.isSet(value)) this.#writeSet(value);
      else this.#writeObject(value);
      this.#ancestors.pop();
    }
  }

  #writeString(value: string): void {
    this.#needRoom(value.length);
    if (PLAIN_ASCII.test(value)) this.#append(`"${value}"`);
    else {
      const text = JSON.stringify(value);
      this.#append(text, Buffer.byteLength(text));
    }
  }

  #writeArray(items: unknown[]): void {
    this.#append("[");
    for (let index = 0; index < items.length; index++) {
      if (index > 0) this.#append(",");
      this.#write(jsonValueOf(items[index], index));
    }
    this.#append("]");
  }

  /** This is the form of a `Buffer`'s `toJSON`, in which each byte takes a digit and a comma at least. */
  #writeBytes(bytes: Buffer): void {
    this.#needRoom(2 * bytes.length);
    this.#append('{"data":[');
    for (let start = 0; start < bytes.length; start += PIECE_LENGTH) {
      const texts = start > 0 ? [""] : [];
      let digits = 0;
      for (const byte of bytes.subarray(start, start + PIECE_LENGTH)) {
        texts.push(BYTE_TEXTS[byte] as string);
        digits += 1 + Number(byte >= 10) + Number(byte >= 100);
      }
      this.#append(texts.join(), digits + texts.length - 1);
    }
    this.#append('],"type":"Buffer"}');
  }

  #writeSet(set: Set<unknown>): void {
    this.#needRoom(2 * set.size);
    const texts = Array.from(set, (item, index) => this.textOf(jsonValueOf(item, index)));
    this.#append(`[${sortByBytes(texts)}]`, Math.max(texts.length + 1, 2));
  }

  #writeObject(members: object): void {
    this.#append("{");
    let isFirst = true;
    for (const key of sortByBytes(Object.keys(members))) {
      const value = jsonValueOf(members[key as keyof object], key);
      if (value === undefined) continue;
      if (!isFirst) this.#append(",");
      isFirst = false;
      this.#writeString(key);
      this.#append(":");
      this.#write(value);
    }
    this.#append("}");
  }

  #append(text: string, jsonBytes = text.length): void {
    this.#needRoom(jsonBytes);
    this.#jsonBytes += jsonBytes;
    this.#unsent += text;
    if (this.#unsent.length < PIECE_LENGTH) return;
    this.#sink(this.#unsent);
    this.#unsent = "";
  }

  #needRoom(jsonBytes: number): void {
    if (this.#jsonBytes + jsonBytes <= MAX_JSON_BYTES) return;
    const advice = "replace each file or other large part with its hash";
    throw failure("too-large", `the payload takes more than 16 MiB as JSON, so the work has not run; ${advice}`);
  }
}

/** Returns a number's significant digits and its power of ten. */
function numberText(value: number): string {
  if (value === 0) return "0";
  if (Number.isSafeInteger(value) && value % 10 !== 0) return `${value}e0`;
  const text = value.toExponential();
  const end = text.indexOf("e");
  const point = text.indexOf(".");
  const exponent = Number(text.slice(end + 1));
  if (point < 0) return `${text.slice(0, end)}e${exponent}`;
  return `${text.slice(0, point)}${text.slice(point + 1, end)}e${exponent - (end - point - 1)}`;
}

/** JavaScript's own order is much faster, and differs from that of UTF-8 only for surrogates. */
function sortByBytes(texts: string[]): string[] {
  if (texts.length < 2) return texts;
  return texts.sort(texts.some((text) => SURROGATE.test(text)) ? byBytes : undefined);
}

function byBytes(one: string, other: string): number {
  return Buffer.compare(Buffer.from(one), Buffer.from(other));
}

// Gives each payload one form, so that a retry matches it on any host and in any language.

import { isUtf8 } from "node:buffer";
import { createHash } from "node:crypto";
import { types } from "node:util";
import { failure, hasCode, messageOf } from "./errors.js";
import { bytesOf, isPlain, refuseLoss } from "./json.js";

/** No UTF-8 begins with this byte, so the number 1 and the string "1" are different payloads. */
const NOT_TEXT = Buffer.of(0xff);
/** A request takes 260 KiB. */
const MAX_JSON_BYTES = 259 * 1024;
/** With more values and characters than this, a payload cannot fit a request, even once its bytes are shortened. */
const MAX_SIZE = 3 * MAX_JSON_BYTES;

/**
 * Returns what `once` sends to the service, which takes only JSON. Hosts of 0.2.0 send a `Buffer` as a list of numbers,
 * and must match ours, so bytes have a shorter form only where that list would not fit a request.
 */
export function payloadJson(payload: unknown): unknown {
  if (payload === undefined) return undefined;
  let count = 0;
  const listed = toJson(payload, MAX_SIZE, (bytes) => {
    count += bytes.length;
    return count > MAX_JSON_BYTES ? null : bytes.toJSON();
  });
  if (count === 0 || (count <= MAX_JSON_BYTES && Buffer.byteLength(listed) <= MAX_JSON_BYTES))
    return JSON.parse(listed);
  const digest = (bytes: Buffer) => ({ type: "Buffer", sha256: createHash("sha256").update(bytes).digest("hex") });
  return asText(payload) ?? JSON.parse(toJson(payload, MAX_SIZE, digest));
}

/** A string counts as its bytes, but the service knows only the form that the first call has sent. Returns the other one. */
export function otherForm(payload: unknown): unknown {
  return typeof payload === "string" ? payloadJson(Buffer.from(payload)) : asText(payload);
}

/** Returns the bytes whose hash `transactionOnce` stores, as crates/fencepost/src/once/json/canonical.rs defines them. */
export function payloadBytes(payload: unknown): Buffer | undefined {
  const bytes = bytesOf(payload);
  if (bytes) return bytes;
  const value = JSON.parse(toJson(payload, Infinity, (each) => each.toJSON()));
  if (value === null) return undefined;
  if (typeof value !== "string") return Buffer.concat([NOT_TEXT, Buffer.from(canonical(value))]);
  if (value.isWellFormed()) return Buffer.from(value);
  throw failure("invalid", "the payload is not valid: it has half of a surrogate pair; pass its .toWellFormed()");
}

function asText(payload: unknown): string | undefined {
  const bytes = bytesOf(payload);
  return bytes && isUtf8(bytes) ? bytes.toString() : undefined;
}

/** Refuses what JSON would empty, since two such payloads would count as the same. A set becomes a sorted list. */
function toJson(payload: unknown, maxSize: number, writeBytes: (bytes: Buffer) => unknown): string {
  let size = 0;
  function replace(this: Record<string, unknown>, key: string, value: unknown): unknown {
    // Converting a huge payload whole would block the event loop, and so cost the process its leases.
    if (value !== undefined) size += typeof value === "string" ? value.length : 1;
    if (size > maxSize) throw failure("too-large", "the payload takes more than 260 KiB as JSON; pass a hash of it");
    if (typeof this[key] !== "object" && typeof value !== "object") return refuseLoss(value, value);
    const bytes = bytesOf(this[key]);
    if (bytes) return writeBytes(bytes);
    if (!types.isSet(value)) return refuseLoss(value, this[key]);
    const sizeBefore = size;
    const items: unknown[] = JSON.parse(JSON.stringify([...value], replace));
    size = sizeBefore; // the sorted list comes through here again
    const sorted = items
      .map((item) => ({ item, text: canonical(item) }))
      .sort((one, other) => byBytes(one.text, other.text));
    return sorted.map(({ item }) => item);
  }
  try {
    if (typeof payload === "function") throw new TypeError("JSON cannot hold a function");
    return JSON.stringify(payload, isPlain(payload) ? undefined : replace) ?? "null";
  } catch (error) {
    if (hasCode(error, "too-large")) throw error;
    throw failure("invalid", `the payload is not valid: ${messageOf(error)}`, error);
  }
}

function canonical(value: unknown): string {
  if (Array.isArray(value)) return `[${value.map(canonical)}]`;
  if (typeof value === "number") {
    if (value === 0) return "0";
    const [mantissa = "", exponent] = value.toExponential().split("e");
    const [whole, fraction = ""] = mantissa.split(".");
    return `${whole}${fraction}e${Number(exponent) - fraction.length}`;
  }
  if (typeof value !== "object" || value === null) return JSON.stringify(value);
  const members = Object.entries(value).sort(([one], [other]) => byBytes(one, other));
  return `{${members.map(([key, member]) => `${JSON.stringify(key)}:${canonical(member)}`)}}`;
}

function byBytes(one: string, other: string): number {
  return Buffer.compare(Buffer.from(one), Buffer.from(other));
}

// Gives each payload of `once` one form, so that a retry matches it on any host and in any language.

import { isUtf8 } from "node:buffer";
import { createHash } from "node:crypto";
import { types } from "node:util";
import { failure, hasCode, messageOf } from "../errors.js";
import { inSetOrder } from "../json/fingerprint.js";
import { bytesOf, isPlain, refuseLoss } from "../json/stringify.js";

/** A request takes 260 KiB. */
const MAX_JSON_BYTES = 259 * 1024;
/** With more values and characters than this, a payload cannot fit a request, even once its bytes are shortened. */
const MAX_SIZE = 3 * MAX_JSON_BYTES;

/**
 * Returns what `once` sends to the service, which takes only JSON. Stored digests have a `Buffer` as a list of numbers,
 * and a retry must match them, so bytes have a shorter form only where that list would not fit a request.
 */
export function payloadJson(payload: unknown): unknown {
  if (payload === undefined) return undefined;
  let count = 0;
  const listed = toJson(payload, (bytes) => {
    count += bytes.length;
    return count > MAX_JSON_BYTES ? null : bytes.toJSON();
  });
  if (count === 0 || (count <= MAX_JSON_BYTES && Buffer.byteLength(listed) <= MAX_JSON_BYTES))
    return JSON.parse(listed);
  const digest = (bytes: Buffer) => ({ type: "Buffer", sha256: createHash("sha256").update(bytes).digest("hex") });
  return asText(payload) ?? JSON.parse(toJson(payload, digest));
}

/** A string counts as its bytes, but the service knows only the form that the first call has sent. Returns the other one. */
export function otherForm(payload: unknown): unknown {
  return typeof payload === "string" ? payloadJson(Buffer.from(payload)) : asText(payload);
}

function asText(payload: unknown): string | undefined {
  const bytes = bytesOf(payload);
  return bytes && isUtf8(bytes) ? bytes.toString() : undefined;
}

/** Refuses what JSON would empty, since two such payloads would count as the same. A set becomes a sorted list. */
function toJson(payload: unknown, writeBytes: (bytes: Buffer) => unknown): string {
  let size = 0;
  function replace(this: Record<string, unknown>, key: string, value: unknown): unknown {
    // Converting a huge payload whole would block the event loop, and so cost the process its leases.
    if (value !== undefined) size += typeof value === "string" ? value.length : 1;
    if (size > MAX_SIZE) throw failure("too-large", "the payload takes more than 260 KiB as JSON; pass a hash of it");
    if (typeof this[key] !== "object" && typeof value !== "object") return refuseLoss(value, value);
    const bytes = bytesOf(this[key]);
    if (bytes) return writeBytes(bytes);
    if (!types.isSet(value)) return refuseLoss(value, this[key]);
    const sizeBefore = size;
    const items: unknown[] = JSON.parse(JSON.stringify([...value], replace));
    size = sizeBefore; // the sorted list comes through here again
    return inSetOrder(items);
  }
  try {
    if (typeof payload === "function") throw new TypeError("JSON cannot hold a function");
    return JSON.stringify(payload, isPlain(payload) ? undefined : replace) ?? "null";
  } catch (error) {
    if (hasCode(error, "too-large")) throw error;
    throw failure("invalid", `the payload is not valid: ${messageOf(error)}`, error);
  }
}

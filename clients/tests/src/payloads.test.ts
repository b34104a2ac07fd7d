// The fingerprints of Node's `transactionOnce`, which stored keys depend on, and what they cost.

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { after, before, describe, it } from "node:test";
import { PGlite } from "@electric-sql/pglite";
import { drizzle } from "drizzle-orm/pglite";
import { createOnceTable, transactionOnce } from "fencepost";

const MAX_BYTES = 16 * 1024 * 1024;
const TOO_LARGE = { code: "too-large", httpStatus: 413, message: /16 MiB.*its hash/ };

describe("the payloads of transactionOnce in Node", { timeout: 600_000 }, () => {
  const lite = new PGlite();
  before(() => createOnceTable(drizzle(lite)));
  after(() => lite.close());

  async function fingerprintOf(payload: unknown): Promise<string | null> {
    await lite.query("TRUNCATE fencepost_requests");
    await drizzle(lite).transaction((tx) => transactionOnce(tx, "a", { payload }, () => {}));
    return Object((await lite.query("SELECT encode(fingerprint, 'hex') AS hex FROM fencepost_requests")).rows[0]).hex;
  }

  it("node: each kind of value keeps the fingerprint that stored keys have", async () => {
    class Item {
      sku = "a";
      run = () => {};
    }
    const shared = { a: 1 };
    const keyed = { toJSON: (key: unknown) => `${typeof key} ${key}` };
    const forms: [unknown, string][] = [
      [
        [0, -0, 7, -10, 1200, 12.5, -0.001, 2 ** 60, 1e21, 5e-324],
        "[0,0,7e0,-1e1,12e2,125e-1,-1e-3,1152921504606847e3,1e21,5e-324]",
      ],
      [['"\\\n\u007f', "é😀\ud800", true], '["\\"\\\\\\n\u007f","é😀\\ud800",true]'],
      [{ "😀": 1, "\uffff": 2, b: 3, 10: 4, 9: 5 }, '{"10":4e0,"9":5e0,"b":3e0,"\uffff":2e0,"😀":1e0}'],
      [JSON.parse('{"__proto__": {}, "toJSON": 1}'), '{"__proto__":{},"toJSON":1e0}'],
      [
        { a: undefined, b: [undefined, String], c: new Item(), d: Array(1) },
        '{"b":[null,null],"c":{"sku":"a"},"d":[null]}',
      ],
      [
        { at: new Date(0), keyed, list: [keyed] },
        '{"at":"1970-01-01T00:00:00.000Z","keyed":"string keyed","list":["string 0"]}',
      ],
      [[shared, shared, Object(JSON).rawJSON("1.50")], '[{"a":1e0},{"a":1e0},15e-1]'],
      [
        { set: new Set([9, 10, "😀", "\uffff", undefined, new Set([2, 1]), new Set()]) },
        '{"set":["\uffff","😀",1e1,9e0,[1e0,2e0],[],null]}',
      ],
      [
        [new Uint8Array([1, 0, 20, 255]).subarray(1), new ArrayBuffer(0)],
        '[{"data":[0,2e1,255e0],"type":"Buffer"},{"data":[],"type":"Buffer"}]',
      ],
      [[Buffer.alloc(40_000, 7)], `[{"data":[${Array(40_000).fill("7e0")}],"type":"Buffer"}]`],
      [JSON.parse(`${"[".repeat(1000)}${"]".repeat(1000)}`), `${"[".repeat(1000)}${"]".repeat(1000)}`],
    ];
    for (const [payload, text] of forms)
      assert.equal(await fingerprintOf(payload), sha256(Buffer.of(0xff), text), text);
    assert.equal(await fingerprintOf(new Date(0)), sha256("1970-01-01T00:00:00.000Z"));
    for (const none of [null, { toJSON() {} }]) assert.equal(await fingerprintOf(none), null);

    const cycle: unknown[] = [];
    cycle.push(new Set([cycle]));
    for (const payload of [cycle, String, 1n, [Symbol()], [NaN], [new Date(NaN)], [new Map()], [Object(1)]]) {
      await assert.rejects(fingerprintOf(payload), { code: "invalid" });
    }
  });

  it("node: a string or bytes have no limit, and another payload can take exactly 16 MiB", async () => {
    const text = "é".repeat(MAX_BYTES);
    for (const payload of [text, Buffer.from(text)]) assert.equal(await fingerprintOf(payload), sha256(text));

    const file = Buffer.from(Array.from({ length: 40_000 }, (_, index) => index));
    const others = [file, "é\n", 1200, -0.5, 1e21, { no: undefined, a: null, b: [] }];
    const room = MAX_BYTES - Buffer.byteLength(JSON.stringify([others, [1, 2], [], ""]));
    const payload = (letters: number) => [others, new Set([1, 2]), new Set(), "x".repeat(letters)];
    await fingerprintOf(payload(room));
    await assert.rejects(fingerprintOf(payload(room + 1)), TOO_LARGE);
  });

  it("node: a large payload is hashed or refused quickly", async () => {
    const rows = Array.from({ length: 1_000_000 }, (_, id) => ({ id }));
    const upload = { name: "a.png", file: Buffer.alloc(4_000_000, 200) };
    // The yardstick grows with the load on the machine too.
    const usual = await cpuTimeOf(() => JSON.parse(JSON.stringify([rows, upload])));
    for (const payload of [rows, upload]) {
      const spent = await cpuTimeOf(() => fingerprintOf(payload));
      assert(spent < 3 * usual, `${spent} µs, against ${usual} for JSON`);
    }
    for (const part of [Buffer.alloc(100_000_000), "x".repeat(100_000_000), Array(4_000_000_000), [rows, rows, rows]]) {
      const spent = await cpuTimeOf(() => assert.rejects(fingerprintOf({ part }), TOO_LARGE));
      assert(spent < 3 * usual, `${spent} µs, against ${usual} for JSON`);
    }
  });
});

function sha256(...parts: (string | Buffer)[]): string {
  return parts.reduce((hash, part) => hash.update(part), createHash("sha256")).digest("hex");
}

async function cpuTimeOf(work: () => unknown): Promise<number> {
  const before = process.threadCpuUsage();
  await work();
  return process.threadCpuUsage(before).user;
}

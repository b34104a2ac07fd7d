// The README's programs for Node and Java, and the first of Java's page, as they are printed.
// scripts/testing/test-clients has saved them.

import assert from "node:assert/strict";
import { readdirSync } from "node:fs";
import { it } from "node:test";
import { run } from "./servers.js";

const PRINTED = /^holding orders\/42 with fence \d+\n$/;

it("node: the README's program takes a lock without a server or a warning", async () => {
  const { stdout, stderr } = await run(process.execPath, ["readme.mjs"]);
  assert.match(stdout + stderr, PRINTED);
});

for (const [page, file] of Object.entries({ README: "Shop.java", manual: "FirstExample.java" })) {
  it(`java: the ${page}'s program takes a lock without a server or a warning`, async () => {
    const platformJar = `platform/${readdirSync("platform").find((file) => file.endsWith(".jar"))}`;
    const { stdout, stderr } = await run("java", ["-cp", `lib/*:${platformJar}`, file]);
    assert.match(stdout + stderr, PRINTED);
  });
}

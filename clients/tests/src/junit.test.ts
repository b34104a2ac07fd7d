// No JUnit test of ../drivers may be left out unnoticed.

import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import { parse } from "node:path";
import { it } from "node:test";
import { junit } from "./junit.js";

it("java: each JUnit test has a case that starts it", () => {
  const cases = readdirSync("src").map((file) => readFileSync(`src/${file}`, "utf8"));
  const checks = readdirSync("drivers")
    .filter((file) => file.endsWith(".java"))
    .flatMap((file) => {
      const methods = readFileSync(`drivers/${file}`, "utf8").matchAll(/@Test\s+void (\w+)/g);
      return [...methods].map(([, method]) => `${parse(file).name}.${method}`);
    });
  assert(checks.length > 0);
  const unused = checks.filter((check) => !cases.some((source) => source.includes(`"${check}"`)));
  assert.deepEqual(unused, []);
});

it("java: a selection without a JUnit test fails (ClientChecks.missing, ClientChecks.startLongRun)", async (test) => {
  await assert.rejects(junit(test, "ClientChecks.missing"), { code: 1, stderr: /Could not find method/ });
  await assert.rejects(junit(test, "ClientChecks.startLongRun"), { code: 1, stderr: /is no test/ });
});

// The README's programs for Node and Java with their commands, and the first program of Java's page, as they are printed.
// scripts/testing/test-clients has saved them.

import assert from "node:assert/strict";
import { mkdirSync, mkdtempSync, readdirSync, readFileSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { resolve } from "node:path";
import { it, type TestContext } from "node:test";
import { run, Servers } from "./servers.js";

const CHECKOUT = readFileSync("checkout.txt", "utf8").trim();
const README = readFileSync(`${CHECKOUT}/README.md`, "utf8");
const TURNS = "start\nend\nstart\nend\n";

/** An empty project beside a clone. */
function newProject(test: TestContext): string {
  const folder = mkdtempSync(`${tmpdir()}/readme-`);
  test.after(() => rmSync(folder, { recursive: true }));
  symlinkSync(CHECKOUT, `${folder}/fencepost`);
  mkdirSync(`${folder}/shop`);
  return `${folder}/shop`;
}

for (const [language, file, block] of [
  ["node", "shop.mjs", "js"],
  ["java", "Shop.java", "java"],
]) {
  it(`${language}: the README's commands install the packages, and two programs take turns`, async (test) => {
    const printed = README.match(new RegExp(`\`\`\`${block}\n([^]*?)\`\`\`\n\n\`\`\`sh\n(.*)\n(.*)\n`));
    const [, program = "", install = "", start = ""] = printed ?? assert.fail("the README has lost the example");
    const cwd = newProject(test);
    const env = { ...process.env, FENCEPOST: resolve("../fencepost"), MAVEN_REPOSITORY: `${cwd}/maven` };
    await run("sh", ["-c", install], { cwd, env });

    const redis = await new Servers(test).redis();
    for (const url of [`file:${cwd}/locks`, redis.url]) {
      writeFileSync(`${cwd}/${file}`, program.replace("file:/var/tmp/shop-locks", url));
      const { stdout, stderr } = await run("sh", ["-c", start], { cwd });
      assert.equal(stdout, TURNS, stderr);
      assert.equal(stderr !== "", url !== redis.url, stderr);
    }
  });
}

it("node: without the platform's package, the client takes the same release from the PATH", async (test) => {
  const cwd = newProject(test);
  const client = readdirSync("packed").find((file) => /^fencepost-\d/.test(file));
  await run("npm", ["install", "--prefix", ".", "--offline", resolve(`packed/${client}`)], { cwd });
  const program = `const locks = await (await import("fencepost")).Fencepost.open("memory:path");
    await locks.withLock("a", {}, () => console.log("held"));`;
  const runWith = (...folders: string[]) => {
    const PATH = [`${cwd}/node_modules/.bin`, `${cwd}/old`, ...folders].join(":");
    return run(process.execPath, ["--input-type=module", "--eval", program], { cwd, env: { PATH } });
  };
  mkdirSync(`${cwd}/old`);
  writeFileSync(`${cwd}/old/fencepost`, "#!/bin/sh\necho fencepost 0.3.0", { mode: 0o755 });
  symlinkSync(process.execPath, `${cwd}/old/node`);

  await assert.rejects(runWith(), { stderr: /is missing; .* put fencepost \d\S+ on the PATH/ });
  assert.equal((await runWith(resolve(".."))).stdout, "held\n");
});

it("java: the manual's program takes a lock without a server or a warning", async () => {
  const platformJar = `platform/${readdirSync("platform").find((file) => file.endsWith(".jar"))}`;
  const { stdout, stderr } = await run("java", ["-cp", `lib/*:${platformJar}`, "FirstExample.java"]);
  assert.match(stdout + stderr, /^holding orders\/42 with fence \d+\n$/);
});

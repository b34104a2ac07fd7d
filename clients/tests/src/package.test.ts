// The packed files in a new project, with the tools that projects use.

import assert from "node:assert/strict";
import { mkdtempSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { resolve } from "node:path";
import { before, describe, it } from "node:test";
import webpack from "webpack";
import { run, Servers } from "./servers.js";

const LOCK = `Fencepost.open("file:" + process.cwd() + "/locks").then((locks) => locks.withLock("a", {}, (lease) => lease.name))`;
const IMPORT = `import { Fencepost } from "fencepost";`;
const REQUIRE = `const { Fencepost } = require("fencepost");`;
const TYPESCRIPT_5 = resolve("node_modules/typescript/bin/tsc");

describe("the npm packages", { concurrency: 2, timeout: 600_000 }, () => {
  // Beside the tests, so that it cannot find their packages.
  const cwd = mkdtempSync(resolve("../project-"));
  const output = async (program: string, ...args: string[]) => (await run(program, args, { cwd })).stdout.trim();
  const write = (name: string, text: string) => {
    writeFileSync(`${cwd}/${name}`, text);
    return name;
  };

  before(async () => {
    write("package.json", "{}");
    await output("npm", "install", "--offline", ...readdirSync("packed").map((file) => resolve("packed", file)));
  });

  it("package: the manual's first example takes a lock and exits, without any other program", async () => {
    const example = write("first.mjs", readFileSync("first-example.mjs", "utf8"));
    const { stdout, stderr } = await run(process.execPath, [example], { cwd, env: { PATH: "/nowhere" } });
    assert.match(stdout + stderr, /^holding orders\/42 with fence \d+\n$/);
  });

  it("package: both have the program's version, and no scripts", async () => {
    const printed = await output("node_modules/.bin/fencepost", "--version");
    await assert.rejects(output("node_modules/.bin/fencepost", "--wrong"), { code: 64 });
    for (const name of ["fencepost", `fencepost-${process.platform}-${process.arch}`]) {
      const { version, scripts } = JSON.parse(readFileSync(`${cwd}/node_modules/${name}/package.json`, "utf8"));
      assert.deepEqual([`fencepost ${version}`, scripts], [printed, undefined]);
    }
  });

  it("package: no process keeps the password of the command's store", async (test) => {
    const { url } = await new Servers(test).redis();
    await run("redis-cli", ["-u", url, "config", "set", "requirepass", "tulip77"]);
    const store = url.replace("//", "//:tulip77@");
    const list = await output(
      "node_modules/.bin/fencepost",
      "--store",
      store,
      "run",
      "a",
      "--",
      "pgrep",
      "-af",
      "fencepost",
    );
    assert.match(list, /run a -- pgrep/);
    assert.doesNotMatch(list, /tulip77/);
  });

  it("package: a job of the command ignores the same signals as without it", async () => {
    const job = ["grep", "^Sig[IB]", "/proc/self/status"];
    const locked = await output(
      "node_modules/.bin/fencepost",
      "--store",
      `file:${cwd}/locks`,
      "run",
      "a",
      "--",
      ...job,
    );
    assert.equal(locked, await output("env", ...job));
  });

  it("package: CommonJS loads it, and gets the same classes as an ES module", async () => {
    const same = `import("fencepost").then((module) => console.log(name, module.Fencepost === Fencepost))`;
    const program = write("required.cjs", `${REQUIRE} ${LOCK}.then((name) => ${same});`);
    assert.equal(await output(process.execPath, "--no-experimental-require-module", program), "a true");
  });

  const files = process.env.ALL_CLIENT_TESTS ? 100 : 4;
  it(`package: Jest runs ${files} files with its default settings, and only one service at a time`, async () => {
    const children = `require("fs").readFileSync("/proc/self/task/" + process.pid + "/children", "utf8").match(/\\d+/g)`;
    const forgetful = `test("locks", async () => {
      await (await require("fencepost").Fencepost.open("memory:tests")).lock("a", { waitMs: 0 });
      jest.resetModules();
      const { Fencepost, BusyError } = require("fencepost");
      await expect((await Fencepost.open("memory:tests")).lock("a", { waitMs: 0 })).rejects.toThrow(BusyError);
      expect(${children}).toHaveLength(1);
    }, 60_000);`;
    for (let file = 2; file < files; file++) write(`${file}.test.js`, forgetful);
    // Jest runs the smallest file last, and it would not exit while a forgotten lock is held.
    write("last.test.js", `test("ends", async () => (await require("fencepost").Fencepost.open("memory:a")).close());`);
    write("manual.test.js", readFileSync("jest-example.js", "utf8"));
    await output("jest", "--runInBand", "--testTimeout", "60000", "--cacheDirectory", "jest-cache");
  });

  it("package: webpack bundles it without a warning, and the bundle finds the program", async () => {
    const entry = `./${write("entry.mjs", `${IMPORT} console.log(await ${LOCK});`)}`;
    const config = { context: cwd, entry, target: "node", mode: "none", output: { path: `${cwd}/webpack` } } as const;
    const stats = await new Promise<webpack.Stats | undefined>((resolve, reject) => {
      webpack(config, (error, result) => (error ? reject(error) : resolve(result)));
    });
    assert.equal(stats?.toString("errors-warnings").trim(), "webpack compiled successfully");
    assert.equal(await output(process.execPath, "webpack/main.js"), "a");
  });

  it("package: a bundle that is an ES module finds the program", async () => {
    const program = write("bundled.mjs", `${IMPORT} console.log(await ${LOCK});`);
    await output("esbuild", program, "--bundle", "--platform=node", "--format=esm", "--outfile=bundle.mjs");
    assert.equal(await output(process.execPath, "bundle.mjs"), "a");
  });

  for (const settings of ["commonjs", "node16", "nodenext", "esnext --moduleResolution bundler", "preserve"]) {
    it(`package: TypeScript finds its types with --module ${settings}`, async () => {
      const text = `${IMPORT} export const name: Promise<string> = ${LOCK};`;
      const files = ["cts", "mts"].map((ending) => write(`${settings.split(" ")[0]}.${ending}`, text));
      const flags = `--noEmit --strict --target es2020 --lib es2020 --types node --module ${settings}`.split(" ");
      flags.push("--typeRoots", resolve("node_modules/@types"));
      await output("tsc", "--skipDefaultLibCheck", ...flags, ...files);
      // With these settings, TypeScript 5 ignores the package's `exports`, and later versions don't.
      if (settings === "commonjs") await output(TYPESCRIPT_5, "--skipDefaultLibCheck", ...flags, ...files);
    });
  }
});

// The manual's route in a Next.js project. Each build takes long, so only `scripts/testing/test-clients --all` has these.

import assert from "node:assert/strict";
import { cpSync, existsSync, mkdirSync, mkdtempSync, readdirSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { resolve } from "node:path";
import { describe, it } from "node:test";
import { Fencepost } from "fencepost";
import { eventually, run, Servers, TOKEN, who } from "./servers.js";

const skip = !process.env.ALL_CLIENT_TESTS && "needs scripts/testing/test-clients --all";

describe("Next.js", { skip }, () => {
  // Beside the tests, so that it cannot find their packages.
  const cwd = resolve("../next-project");
  const store = `file:${resolve("../next-locks")}`;
  const env = { ...process.env, NEXT_TELEMETRY_DISABLED: "1", FENCEPOST_STORE: store };
  const next = `${cwd}/node_modules/.bin/next`;
  let installed: Promise<unknown> | undefined;
  const install = async () => {
    cpSync("next", cwd, { recursive: true, dereference: true });
    mkdirSync(`${cwd}/app/report`, { recursive: true });
    cpSync("next-route.js", `${cwd}/app/report/route.js`);
    const packed = readdirSync("packed").map((file) => resolve("packed", file));
    await run("npm", ["install", "--prefer-offline", "--ignore-scripts", ...packed], { cwd });
  };

  for (const [bundler, config] of [
    ["turbopack", {}],
    ["webpack", {}],
    ["turbopack", { serverExternalPackages: ["fencepost"] }],
  ] as const) {
    it(`next: the route locks, also standalone, with ${bundler} and ${JSON.stringify(config)}`, async (test) => {
      installed ??= install();
      await installed;
      rmSync(`${cwd}/.next`, { recursive: true, force: true });
      writeFileSync(
        `${cwd}/next.config.js`,
        `module.exports = ${JSON.stringify({ output: "standalone", ...config })};`,
      );
      const { stdout, stderr } = await run(next, ["build", `--${bundler}`], { cwd, env });
      assert.doesNotMatch(stdout + stderr, /warning/i);

      const elsewhere = mkdtempSync(`${tmpdir()}/standalone-`);
      test.after(() => rmSync(elsewhere, { recursive: true }));
      cpSync(`${cwd}/.next/standalone`, elsewhere, { recursive: true, verbatimSymlinks: true });
      assert(!existsSync(`${elsewhere}/app`), "the whole project was traced");

      const servers = new Servers(test);
      const service = await servers.service(store);
      const rival = new Fencepost(service.url, { token: TOKEN });
      for (const args of [[next, "start", "--hostname", "127.0.0.1"], [`${elsewhere}/server.js`]]) {
        const { url } = await servers.node(args, { cwd, env });
        const lease = await rival.lock("report");
        const answer = fetch(`${url}/report`, { method: "POST" }).then((response) => response.text());
        await eventually(async () => (await who(service, "report")).waiters.length === 1);
        await lease.release();
        assert.equal(await answer, '{"holding":"report"}');
      }
    });
  }
});

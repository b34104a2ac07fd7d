// What users' own tests and dashboards get. ../junit has the same cases for Java.

import assert from "node:assert/strict";
import { existsSync, mkdtempSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { resolve } from "node:path";
import { describe, it } from "node:test";
import { BusyError, createOnceTable, Fencepost, LeaseLostError, metrics } from "fencepost";
import { poolOf } from "./libraries.js";
import { eventually, run, Servers } from "./servers.js";

const HOUR_MS = 3_600_000;
/** Its manifest names the rest of JUnit. */
const JUNIT = "/usr/share/java/junit-platform-console-standalone.jar";

describe("tests of users", { timeout: 180_000 }, () => {
  it("testing: the manual's tests pass in Vitest, without a warning", async () => {
    const { stdout, stderr } = await run("vitest", ["run", "--root", "vitest", "--no-color", "--testTimeout", "60000"]);
    assert.match(stdout, /Tests {2}3 passed \(3\)/);
    assert.equal(stderr, "");
  });

  it("testing: each test runner shows the warning for a result that cannot be stored", async (test) => {
    const servers = new Servers(test);
    const { url } = await servers.postgres();
    await createOnceTable(poolOf(url, { max: 1 }));
    const cwd = servers.folder;
    const body = `test("pays", async () => {
      const locks = await Fencepost.open("memory:tests");
      await locks.once("charge", () => new Map());
      await locks.close();
      const client = await new pg.Client("${url}").connect();
      await client.query("BEGIN");
      await transactionOnce(client, "order", () => new Set());
      await client.end();
    });`;
    const imports = (runner: string) =>
      `import { test } from "${runner}"; import { Fencepost, transactionOnce } from "fencepost"; import pg from "pg";`;
    const requires = `const { Fencepost, transactionOnce } = require("fencepost"); const pg = require("pg");`;
    const runners = {
      "node.test.mjs": [imports("node:test"), "node --test"],
      "vitest.test.mjs": [imports("vitest"), "vitest run --testTimeout 60000"],
      "jest.test.js": [requires, "jest --testTimeout 60000 --cacheDirectory cache"],
    } as const;
    writeFileSync(`${cwd}/package.json`, "{}");
    const { NODE_TEST_CONTEXT: _, ...env } = process.env;
    for (const [file, [header, command]] of Object.entries(runners)) {
      writeFileSync(`${cwd}/${file}`, `${header}\n${body}`);
      const { stdout, stderr } = await run("env", [...command.split(" "), file], { cwd, env });
      assert.match(stdout + stderr, /FencepostWarning: the work of charge is done.*Object\.fromEntries\(map\)/, file);
      assert.match(stdout + stderr, /FencepostWarning: the work of order is done.*\[\.\.\.set\]/, file);
    }
  });

  it("testing: the manual's tests and our own pass in JUnit, without a warning", async () => {
    const classes = mkdtempSync(resolve("junit-"));
    const path = [classes, "lib/*", JUNIT].join(":");
    const sources = readdirSync("junit").map((file) => `junit/${file}`);
    await run("javac", ["-J-XX:TieredStopAtLevel=1", "-cp", path, "-d", classes, ...sources]);
    const launcher = [
      "org.junit.platform.console.ConsoleLauncher",
      "--disable-ansi-colors",
      "--scan-classpath",
      classes,
    ];
    const env = { ...process.env, PATH: `${resolve(`${process.env.FENCEPOST}`, "..")}:${process.env.PATH}` };
    const { stdout, stderr } = await run("java", ["-XX:TieredStopAtLevel=1", "-cp", path, ...launcher], { env }).catch(
      (error) => assert.fail(error.stdout + error.stderr),
    );
    assert.match(stdout, / 11 tests successful/);
    assert.equal(stderr, "");
  });

  it("testing: a lease outlasts short steps, and a long one ends it for every client of that store only", async () => {
    await using locks = await Fencepost.open("memory:steps");
    await using second = await Fencepost.open("memory:steps");
    await using elsewhere = await Fencepost.open("memory:elsewhere");
    const [lease, other] = [await second.lock("a"), await elsewhere.lock("a")];
    for (let step = 0; step < 5; step++) await locks.testing().advance(10_000);
    lease.check();

    await locks.testing().advance(31_000);
    assert(lease.signal.reason instanceof LeaseLostError);
    assert.deepEqual(await locks.holders("a"), []);
    other.check();
  });

  it("testing: a wait ends when its time has passed, and one without a limit goes on", async () => {
    await using locks = await Fencepost.open("memory:waits");
    const holder = await locks.lock("a", { ttlMs: 100 * HOUR_MS });
    const limited = assert.rejects(locks.lock("a", { waitMs: 2 * HOUR_MS }), BusyError);
    const unlimited = locks.lock("a");
    for (let step = 0; step < 2; step++) {
      await eventually(async () => (await metrics()).includes('fencepost_waiters{store="memory"} 2'));
      await locks.testing().advance(1.5 * HOUR_MS);
    }
    await limited;
    await holder.release();
    await unlimited;
  });

  it("testing: two hosts run each tick once, and repeat a failed run after the retry pause", async () => {
    await using locks = await Fencepost.open("memory:jobs");
    const attempts: number[] = [];
    const yearly = { cron: "@yearly", attempts: 2, onError: () => {} };
    void locks.schedule("failing", yearly, ({ attempt }) => assert(attempts.push(attempt) > 1));
    await locks.testing().advance(366 * 24 * HOUR_MS);
    assert.deepEqual(attempts, [1]);
    await locks.testing().advance(10_000);
    assert.deepEqual(attempts, [1, 2]);

    const ticks: number[] = [];
    for (const _ of [1, 2])
      void locks.schedule("daily", { cron: "@daily", timeZone: "UTC" }, ({ tick }) => ticks.push(+tick));
    for (let day = 0; day < 3; day++) await locks.testing().advance(24 * HOUR_MS);
    assert.deepEqual(
      ticks.map((tick) => (tick - (ticks[0] ?? 0)) / HOUR_MS),
      [0, 24, 48],
    );
  });

  it("testing: it refuses other stores, shared services, free locks and wrong times", async (test) => {
    const servers = new Servers(test);
    await using real = await Fencepost.open(`file:${servers.folder}/locks`);
    await using shared = new Fencepost((await servers.service("memory:shared")).url);
    for (const locks of [real, shared]) assert.throws(() => locks.testing(), { code: "unsupported" });

    await using locks = await Fencepost.open("memory:refusals");
    await assert.rejects(locks.testing().endLease("free"), { code: "invalid", message: /^nobody holds free/ });
    for (const time of [-1, 1e6 * HOUR_MS]) await assert.rejects(locks.testing().advance(time), { code: "invalid" });
  });

  it("metrics: a scrape does not wait for a private service that is slow to restart", async (test) => {
    const program = `${new Servers(test).folder}/program`;
    const script = `[ -e "$0.pid" ] && sleep 9; echo $$ >"$0.pid"; exec "$FENCEPOST" "$@"`;
    writeFileSync(program, `#!/bin/sh\n${script}\n`, { mode: 0o700 });
    await using _locks = await Fencepost.open("memory:restart", { program });
    const pid = Number(readFileSync(`${program}.pid`, "utf8"));
    process.kill(pid, "SIGKILL");
    await eventually(() => !existsSync(`/proc/${pid}`));

    const began = performance.now();
    assert.match(await metrics(), /^fencepost_errors_total.*operation="opening"/m);
    assert(performance.now() - began < 8000);
  });

  it("metrics: the manual's server adds those of two stores to prom-client's, and Prometheus reads them", async (test) => {
    const setUp = `import { Fencepost } from "fencepost";
      import { Counter } from "prom-client";
      new Counter({ name: "own_total", help: "Ours" }).inc();
      for (const name of ["one", "two"]) await (await Fencepost.open("memory:" + name)).withLock("a", () => {});`;
    const recipe = readFileSync("metrics-example.mjs", "utf8").replace("9000", 'process.env.PORT, "127.0.0.1"');
    const server = await new Servers(test).node(["--input-type=module", "--eval", `${setUp}\n${recipe}`], {});
    const text = await (await fetch(`${server.url}/metrics`)).text();
    assert.match(text, /^own_total 1$.*^fencepost_acquired_total\{store="memory"\} 2$/ms);

    const checking = run("promtool", ["check", "metrics"]);
    checking.child.stdin?.end(text);
    const { stderr } = await checking.catch((advice) => advice);
    assert.equal(stderr.replace(/^fencepost_\w+ no help text\n/gm, ""), "");
  });
});

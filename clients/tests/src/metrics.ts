// The metrics of a client with a private service. They belong to the whole process, so each case has its own.

import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { resolve } from "node:path";
import type { Cases, World } from "./case.js";
import { Driver } from "./driver.js";
import { oneNearTick } from "./schedules.js";
import { ask, eventually, read, run, who } from "./servers.js";

/** The value of each series, by its name and labels without `fencepost_`. */
type Scrape = Record<string, number>;

export const METRICS: Cases = {
  async "the metrics count holders, waiters and leaders, with the names and labels of the manual"(world) {
    const { client, target, scrape } = setUp(world, ["orders/", "orders/vip/"]);
    const vip = '{store="Redis",group="orders/vip/"}';
    const holder = await client.hold(target, "orders/vip/1", { ttlMs: 6000 });
    const waiter = client.start("withLock", target, "orders/vip/1");
    const leader = client.start("campaign", target, 'eu "1"');
    await leader.expect("held");
    await eventually(async () => `renewals_total${vip}` in (await scrape()));
    await eventually(async () => (await scrape())[`waiters${vip}`] === 1);
    const during = await scrape();
    assertHas(during, {
      [`holders${vip}`]: 1,
      [`busy_total${vip}`]: 1,
      'holders{store="Redis",group="other"}': 1,
      'election_leading{election="eu \\"1\\""}': 1,
    });
    const won = during['election_won_timestamp_seconds{election="eu \\"1\\""}'] ?? 0;
    assert(Math.abs(won - Date.now() / 1000) < 120, `${won}`);

    await holder.finish();
    await waiter.expect("held");
    await Promise.all([waiter.finish(), leader.finish()]);
    const after = await scrape();
    assertHas(after, {
      [`acquired_total${vip}`]: 2,
      [`holders${vip}`]: 0,
      [`held_seconds_count${vip}`]: 2,
      [`waiters${vip}`]: 0,
      [`waited_seconds_count${vip}`]: 1,
      'held_seconds_bucket{store="Redis",group="orders/vip/",le="+Inf"}': 2,
      'waits_total{store="Redis",group="orders/vip/",outcome="acquired"}': 1,
      'election_leading{election="eu \\"1\\""}': 0,
    });
    assert((after[`held_seconds_sum${vip}`] ?? 0) > 1);
    assert.deepEqual(losses(after), {});
    for (const series of Object.keys(after)) assertIsInManual(series);
  },

  async "the metrics count each loss once with its reason, but not the end of maxHold"(world) {
    const { client, target, scrape } = setUp(world);
    const limited = await client.hold(target, "limited", { maxHoldMs: 4000 });
    const broken = await client.hold(target, "broken", { ttlMs: 6000 });
    const unnoticed = await client.hold(target, "unnoticed", { ttlMs: 600_000 });
    await ask(world.service, "/break", "broken", {});
    await ask(world.service, "/break", "unnoticed", {});
    for (const call of [limited, broken]) await call.expect("lost");
    for (const call of [limited, broken, unnoticed]) await call.end().expectError("LeaseLost");

    const after = await scrape();
    assert.deepEqual(losses(after), { 'lost_total{store="Redis",reason="Deleted"}': 2 });
    assertHas(after, { 'holders{store="Redis"}': 0, 'held_seconds_count{store="Redis"}': 3 });
  },

  async "the metrics count each lease of several locks in its own group"(world) {
    const { client, target, scrape } = setUp(world, ["a", "b"]);
    const [a, b] = ['{store="Redis",group="a"}', '{store="Redis",group="b"}'];
    const call = client.start("several", target, "a1 a2 b1", { ttlMs: 6000 });
    await call.expect("held");
    await ask(world.service, "/break", "b1", {});
    await call.expect("lost");
    assertHas(await scrape(), { [`acquired_total${a}`]: 2, [`holders${a}`]: 2, [`holders${b}`]: 0 });

    await call.end().expectError("LeaseLost");
    const after = await scrape();
    assertHas(after, { [`holders${a}`]: 0, [`held_seconds_count${a}`]: 2, [`held_seconds_count${b}`]: 1 });
    assert.deepEqual(losses(after), { 'lost_total{store="Redis",group="b",reason="Deleted"}': 1 });
  },

  async "the shipped alerts fire for a paused leader, whose loss only the client sees"(world) {
    const { client, target, scrape } = setUp(world);
    const leader = client.start("campaign", target, "importer", { ttlMs: 5000 });
    await leader.expect("held");
    const before = await scrape();
    client.process.kill("SIGSTOP");
    await eventually(async () => (await who(world.service, "importer")).holders.length === 0);
    client.process.kill("SIGCONT");
    await leader.expect("lost");
    const after = await scrape();
    assert.deepEqual(losses(after), { 'lost_total{store="Redis",reason="Expired"}': 1 });

    // Each scrape stands for a quarter of an hour.
    const values = (series: string) => `${before[series] ?? "_"}x15 ${after[series]}x15`;
    const input_series = Object.keys(after).map((name) => ({ series: `fencepost_${name}`, values: values(name) }));
    const firing = (eval_time: string, names: string[]) => ({
      expr: 'count by (alertname) (ALERTS{alertstate="firing"})',
      eval_time,
      exp_samples: names.map((name) => ({ labels: `{alertname="${name}"}`, value: 1 })),
    });
    const promql_expr_test = [firing("14m", []), firing("23m", ["FencepostLeaseLost", "FencepostNoLeader"])];
    const rule_files = ["locks", "elections"].map((name) => resolve(`prometheus/${name}.yml`));
    const file = `${world.servers.folder}/alerts.json`;
    writeFileSync(file, JSON.stringify({ rule_files, tests: [{ interval: "1m", input_series, promql_expr_test }] }));
    await run("promtool", ["test", "rules", file]);
  },

  async "the shipped alerts fire for a failed job across a restart, until another host has run its tick again"(world) {
    const failed = 'job_failed{name="a"}';
    const options = { cron: oneNearTick(), keepError: true };
    const first = setUp(world);
    const broken = first.client.start("schedule", first.target, "a", options);
    const { tick } = await broken.expect("held");
    const scrapes = [await first.scrape()];
    broken.send({ do: "throw" });
    await eventually(async () => (await first.scrape())[failed] === 1);
    scrapes.push(await first.scrape());
    const { runs } = await read<{ runs: { reason: string; stderr: string }[] }>(world.service, "/v1/jobs/a");
    const [type, text] =
      world.client.language === "node" ? ["Error", ""] : ["java.io.IOException", "java.io.IOException: "];
    assert.deepEqual([runs[0]?.reason, runs[0]?.stderr], [`the work failed with ${type}`, `${text}Work`]);
    first.client.process.kill("SIGKILL");

    const second = setUp(world);
    second.client.start("schedule", second.target, "a", options);
    await eventually(async () => failed in (await second.scrape()));
    scrapes.push(await second.scrape());

    // The other host is a client of the shared service, and the only one that is awake to take the request.
    second.client.process.kill("SIGSTOP");
    const other = world.client.start("schedule", world.service, "a", { cron: options.cron });
    const rerun = run(`${process.env.FENCEPOST}`, ["--store", world.store, "rerun-job", "a"]);
    const again = await other.expect("held").finally(() => second.client.process.kill("SIGCONT"));
    assert.equal(again.tick, tick);
    other.end();
    await rerun;
    other.send({ do: "cancel" });
    scrapes.push(await second.scrape());
    assertHas(scrapes[3] ?? {}, { [failed]: 0, 'jobs_readable{store="Redis"}': 1 });

    // Each scrape stands for ten minutes.
    const values = (series: string) => scrapes.map((scrape) => `${scrape[series] ?? "_"} `.repeat(10)).join("");
    const names = Object.keys(Object.assign({}, ...scrapes));
    const input_series = names.map((name) => ({ series: `fencepost_${name}`, values: values(name).trim() }));
    const alert = { labels: 'ALERTS{alertname="FencepostJobFailed",alertstate="firing",name="a"}', value: 1 };
    const promql_expr_test = [[], [alert], [alert], []].map((exp_samples, place) => ({
      expr: "ALERTS",
      eval_time: `${place * 10 + 9}m`,
      exp_samples,
    }));
    const tests = [{ interval: "1m", input_series, promql_expr_test }];
    const file = `${world.servers.folder}/alerts.json`;
    writeFileSync(file, JSON.stringify({ rule_files: [resolve("prometheus/jobs.yml")], tests }));
    await run("promtool", ["test", "rules", file]);
  },

  async "the metrics show an outage of the store, also once the private service has died"(world) {
    const { client, target, scrape } = setUp(world);
    const holder = await client.hold(target, "a", { ttlMs: 5000 });
    await world.redis.kill();
    await holder.expect("lost");
    await eventually(
      async () => 'errors_total{store="Redis",operation="renewal",kind="Unavailable"}' in (await scrape()),
    );

    const { stdout } = await run("pgrep", ["-P", `${client.process.pid}`]);
    process.kill(Number(stdout), "SIGKILL");
    assertHas(await scrape(), {
      'errors_total{store="Redis",operation="opening",kind="Unavailable"}': 1,
      'lost_total{store="Redis",reason="Expired"}': 1,
    });
  },
};

function setUp({ client: { language }, servers, service, store }: World, metricGroups: string[] = []) {
  const client = new Driver(language);
  servers.test.after(() => client[Symbol.dispose]());
  const scrape = async (): Promise<Scrape> => {
    const { result = "" } = await client.start("metrics", service, "").expect("returned");
    const samples = [...result.matchAll(/^fencepost_(.*) (\S+)$/gm)];
    return Object.fromEntries(samples.map(([, series, value]) => [series, Number(value)]));
  };
  return { client, target: { url: store, isStore: true, metricGroups }, scrape };
}

function assertHas(scrape: Scrape, expected: Scrape): void {
  assert.deepEqual(scrape, { ...scrape, ...expected });
}

function losses(scrape: Scrape): Scrape {
  return Object.fromEntries(Object.entries(scrape).filter(([series]) => series.startsWith("lost_total")));
}

/** The manual's table is generated from the library that Python uses. */
function assertIsInManual(series: string): void {
  const name = series.replace(/(_bucket|_sum|_count)?\{.*/, "");
  const row = readFileSync("prometheus/metrics.md", "utf8").match(`\\| \`fencepost_${name}\` \\|.*?\\|.*?\\|(.*?)\\|`);
  const labels = [...series.matchAll(/[{,](\w+)="/g)].map(([, label]) => `\`${label}\``);
  assert.equal(labels.filter((label) => !/`(group|le)`/.test(label)).join(", "), row?.[1]?.trim(), series);
}

// What a service does by itself after a request has failed to end a lease. No client repeats anything here.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { type RequestOptions, request } from "node:http";
import { createInterface } from "node:readline";
import { text } from "node:stream/consumers";
import { describe, it, type TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { eventually, read, redisCli, Servers, TOKEN } from "./servers.js";

const ttl = "10m";

describe("failed releases", { concurrency: 3, timeout: 180_000 }, () => {
  it("failed release: only a private service finishes it, and a repeat finds no loss", async (test) => {
    const { redis, shared, own, holders } = await setUp(test);
    const { owner } = await post(own, "locks/private/take", { ttl });
    const { owner: worker } = await post(own, "once/unkept/begin", { ttl });
    const { owner: runner } = await post(own, "jobs/unfinished/begin", { ttl, schedule: "* * * * * *" });
    const { owner: remote } = await post(shared, "locks/shared/take", { ttl });
    await redisCli(redis, "save");
    await redis.kill();

    const failures = await Promise.all([
      post(own, "locks/private/release", { owner }),
      post(own, "once/unkept/keep", { owner: worker }),
      post(own, "jobs/unfinished/finish", { owner: runner, outcome: "succeeded" }),
      post(shared, "locks/shared/release", { owner: remote }),
    ]);
    assert(failures.every(({ status }) => status === 503));
    await redis.launch();
    await eventually(async () => (await holders("private")) === 0);
    assert.equal((await post(own, "locks/private/release", { owner })).status, 204);

    await sleep(2000); // longer than the cleaner's pauses
    assert.deepEqual(await Promise.all(["once/unkept", "unfinished", "shared"].map(holders)), [1, 1, 1]);
  });

  it("failed release: a private service finishes a resignation whose caller has left", async (test) => {
    const { redis, own, holders } = await setUp(test);
    const { owner, term_str: term } = await post(own, "elections/a/campaign", { ttl });
    redis.pause();
    await assert.rejects(
      post({ ...own, signal: AbortSignal.timeout(500) }, "elections/a/resign", { owner, term, word: "" }),
    );
    await sleep(300); // for the service to notice
    redis.resume();
    await eventually(async () => (await holders("a")) === 0);
  });

  it("failed release: a repeated resignation that finds the lease gone withdraws the leader value", async (test) => {
    const { redis, service, shared } = await setUp(test);
    const { owner, term_str: term } = await post(shared, "elections/a/campaign", { ttl });
    await post(shared, "locks/a/release", { owner }); // all that the first request has achieved
    redis.pause();
    const resigned = post(shared, "elections/a/resign", { owner, term, word: "" });
    await sleep(1500).then(() => redis.resume());
    assert.equal((await resigned).status, 410);
    assert.equal((await read<{ leader: unknown }>(service, "/v1/elections/a")).leader, null);
  });

  it("failed release: a private service whose parent ends first records the work that is done", async (test) => {
    const { redis, service, shared, own, child, holders } = await setUp(test);
    const { owner: worker } = await post(own, "once/a/begin", { ttl });
    const { owner: runner } = await post(own, "jobs/b/begin", { ttl, schedule: "* * * * * *" });
    await redisCli(redis, "config", "set", "maxmemory", "1"); // releases still work
    const dying = { ...own, signal: AbortSignal.timeout(500) };
    await Promise.allSettled([
      post(dying, "once/a/keep", { owner: worker, result: "paid" }),
      post(dying, "jobs/b/finish", { owner: runner, outcome: "succeeded" }),
    ]);
    child.stdin.end("release\n");
    await sleep(500);
    assert.deepEqual(await Promise.all(["once/a", "b"].map(holders)), [1, 1]);

    await Promise.all([once(child, "exit"), redisCli(redis, "config", "set", "maxmemory", "0")]);
    assert.match(JSON.stringify(await read(service, "/v1/jobs/b")), /"outcome":"succeeded"/);
    assert.equal((await post(shared, "once/a/begin", {})).result, "paid");
  });

  it("failed release: a private service whose parent ends waits for a store that restarts", async (test) => {
    const { redis, own, child, holders } = await setUp(test);
    await post(own, "locks/a/take", { ttl });
    await redisCli(redis, "save");
    await redis.kill();
    child.stdin.end("release\n");
    await Promise.all([once(child, "exit"), sleep(500).then(() => redis.launch())]);
    assert.equal(await holders("a"), 0);
  });
});

async function setUp(test: TestContext) {
  const servers = new Servers(test);
  const redis = await servers.redis();
  const service = await servers.service(redis.url);
  const child = spawn(`${process.env.FENCEPOST}`, ["--store", redis.url, "serve", "--private"]);
  test.after(() => child.stdin.end());
  const [address] = await once(createInterface(child.stdout), "line");

  const own = { socketPath: address.replace("unix:", "") };
  const shared = { host: "127.0.0.1", port: service.port, headers: { authorization: `Bearer ${TOKEN}` } };
  // Not through a service, which may still be reconnecting.
  const holders = async (name: string) => Number(await redisCli(redis, "exists", `fencepost:{${name}}`));
  return { redis, service, shared, own, child, holders };
}

async function post(service: RequestOptions, path: string, fields: object): Promise<Record<string, unknown>> {
  const call = request({ ...service, method: "POST", path: `/v1/${path}` });
  call.setHeader("content-type", "application/json").end(JSON.stringify(fields));
  const [response] = await once(call, "response");
  return { ...JSON.parse((await text(response)) || "{}"), status: response.statusCode };
}

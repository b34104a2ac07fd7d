// What a service does by itself after a request has failed to end a lease. No client repeats anything here.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { type RequestOptions, request } from "node:http";
import { createInterface } from "node:readline";
import { text } from "node:stream/consumers";
import { describe, it, type TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { eventually, redisCli, Servers, TOKEN } from "./servers.js";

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
  return { redis, shared, own, child, holders };
}

async function post(service: RequestOptions, path: string, fields: object): Promise<Record<string, unknown>> {
  const call = request({ ...service, method: "POST", path: `/v1/${path}` });
  call.setHeader("content-type", "application/json").end(JSON.stringify(fields));
  const [response] = await once(call, "response");
  return { ...JSON.parse((await text(response)) || "{}"), status: response.statusCode };
}

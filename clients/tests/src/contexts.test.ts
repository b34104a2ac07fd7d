// The client's timers and connections serve all callers, and must not show one caller the AsyncLocalStorage of another.

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { subscribe, unsubscribe } from "node:diagnostics_channel";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import type { ClientRequest } from "node:http";
import { describe, it } from "node:test";
import { Fencepost } from "fencepost";
import { eventually, Servers } from "./servers.js";

const tenant = new AsyncLocalStorage<string>();

describe("the contexts of callers in Node", { timeout: 180_000 }, () => {
  it("context: a listener hears of a loss as the holder, whoever finds that loss", async () => {
    await using locks = await tenant.run("opener", () => Fencepost.open("memory:contexts"));
    const hold = (name: string, maxHoldMs: number) =>
      tenant.run(name, async () => {
        const { signal } = await locks.lock(name, { ttlMs: 60_000, maxHoldMs });
        return { heard: new Promise((resolve) => signal.addEventListener("abort", () => resolve(tenant.getStore()))) };
      });
    const holders = [await hold("ann", 2000), await hold("bob", 2500), await hold("eve", 600_000)];
    await tenant.run("operator", () => locks.testing().endLease("eve"));
    assert.deepEqual(await Promise.all(holders.map(({ heard }) => heard)), ["ann", "bob", "eve"]);
  });

  it("context: no request counts as another caller's, even in a burst or as a renewal", async (test) => {
    const service = await new Servers(test).service("memory:contexts");
    await using locks = new Fencepost(service.url, { token: service.token });
    const requests: [path: string, sender: string | undefined][] = [];
    const note = (message: unknown) =>
      void requests.push([(message as { request: ClientRequest }).request.path, tenant.getStore()]);
    subscribe("http.client.request.created", note);
    test.after(() => unsubscribe("http.client.request.created", note));

    await using _ = await tenant.run("first", () => locks.lock("first", { ttlMs: 6000 }));
    const names = Array.from({ length: 150 }, (_, index) => `tenant-${index}`);
    await Promise.all(names.map((name) => tenant.run(name, () => locks.withLock(name, () => {}))));
    await eventually(() => requests.some(([path]) => path.includes("renew")));
    for (const [path, sender] of requests) assert.equal(sender, /name=([^&]*)/.exec(path)?.[1], path);
  });

  it("context: the private service keeps nothing of the caller that has opened it", async () => {
    await using _ = await tenant.run("opener", () => Fencepost.open("memory:opened"));
    const children = readFileSync(`/proc/self/task/${process.pid}/children`, "utf8").trim().split(" ");
    let heardAs: unknown = "nobody";
    const warned = once(process, "warning");
    process.once("warning", () => (heardAs = tenant.getStore()));
    process.kill(Number(children.at(-1)), "SIGKILL");
    await warned;
    assert.equal(heardAs, undefined);
  });
});

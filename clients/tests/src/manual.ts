// Runs examples of docs/languages/node.md and the pages for Java as they are printed.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { createInterface } from "node:readline";
import type { TestContext } from "node:test";
import type { Cases } from "./case.js";
import type { Language } from "./driver.js";
import type { Target } from "./protocol.js";
import { eventually, who } from "./servers.js";

export const MANUAL: Cases = {
  async "the manual's leader resigns at SIGTERM, and a standby leaves the queue"({ client, servers, service }) {
    const start = () => new Example(servers.test, client.language, "election", service);
    const waiters = async () => (await who(service, "importer")).waiters.length;
    const leader = start();
    assert.equal(await leader.line(), "leading");
    const [standby, successor] = [start(), start()];
    await eventually(async () => (await waiters()) === 2);
    standby.process.kill("SIGTERM");
    await standby.ended;
    await eventually(async () => (await waiters()) === 1);

    const began = performance.now();
    leader.process.kill("SIGTERM");
    assert.equal(await successor.line(), "leading");
    const tookMs = Math.round(performance.now() - began);
    servers.test.diagnostic(`the successor led after ${tookMs} ms`);
    assert(tookMs < 15_000, "without a resignation, it takes 20 s or more");
    await leader.ended;
    assert.equal(leader.errors + standby.errors, "");
  },

  async "the manual's follower outlasts outages, and then finds the same leader"(world) {
    const { client, servers, redis, store, service } = world;
    const candidate = client.start("campaign", await servers.service(store), "importer", { value: "one" });
    await candidate.expect("held");
    await service.kill();
    const follower = new Example(servers.test, client.language, "follower", service);
    const until = async (line: string) => {
      while ((await follower.line()) !== line);
    };
    assert.equal(await follower.line(), "nobody");
    await service.launch();
    await until("one");

    redis.pause();
    await until("nobody");
    redis.resume();
    await until("one");
    await candidate.finish();
  },
};

/** A process that runs one example. */
export class Example {
  readonly process;
  readonly ended;
  /** Its standard error so far. */
  errors = "";
  readonly #lines;

  constructor(test: TestContext, language: Language, name: string, { url, token = "" }: Target, variables = {}) {
    const options = { env: { ...process.env, ...variables } };
    this.process =
      language === "node"
        ? spawn(process.execPath, [`dist/drivers/manual-${name}.js`, url, token], options)
        : spawn("java", ["-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "Manual", name, url, token], options);
    this.process.stderr.on("data", (text) => {
      this.errors += text;
    });
    this.ended = once(this.process, "close");
    this.#lines = createInterface(this.process.stdout)[Symbol.asyncIterator]();
    test.after(() => this.process.kill("SIGKILL"));
  }

  async line(): Promise<string> {
    const { value } = await this.#lines.next();
    return value ?? this.ended.then(() => assert.fail(`the example has ended: ${this.errors}`));
  }
}

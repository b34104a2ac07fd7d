// The client for Node inside an application: in a web server, at its shutdown, and in tests that mock HTTP.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { EventEmitter, once } from "node:events";
import { createServer, type RequestListener } from "node:http";
import type { AddressInfo } from "node:net";
import { describe, it, type TestContext } from "node:test";
import { Fencepost } from "fencepost";
import { run, Servers } from "./servers.js";

/** Each mocks another host, and forbids all other requests. */
const MOCKS = {
  nock: `const nock = require("nock").default;
    nock("http://provider.test").get("/").reply(200, "mocked");
    nock.disableNetConnect();`,
  msw: `const handler = require("msw").http.get("http://provider.test", () => new Response("mocked"));
    require("msw/node").setupServer(handler).listen({ onUnhandledFrame: "error" });`,
};

/** The calls that wait for a restart of their service, and how each ends if none comes. */
const CALLS_IN_OUTAGE = {
  "a release": ["lease.release()", "returned"],
  "a wait": ['locks.lock("b", { waitMs: 500 })', "unreachable"],
};

/** A request that loses its socket's path goes to port 80, so these cases get a network of their own. */
const OWN_NETWORK = ["--net", "--map-root-user"];

describe("applications in Node", { concurrency: true, timeout: 180_000 }, () => {
  it("application: 100 clients give up during their payment and retry, and each is charged once", async (test) => {
    await using locks = await Fencepost.open((await new Servers(test).redis()).url);
    const events = new EventEmitter().setMaxListeners(0);
    const charges: string[] = [];

    // It charges for every request, and replies to a key's first one only when the shop has the retry.
    const provider = await listen(test, async (request, response) => {
      const key = String(request.headers["idempotency-key"]);
      charges.push(key);
      if (events.emit(`charged ${key}`)) await once(events, `asked ${key}`);
      response.end(`receipt ${key}`);
    });
    const shop = await listen(test, async (request, response) => {
      const key = String(request.headers["idempotency-key"]);
      events.emit(`asked ${key}`);
      response.on("close", () => events.emit(`closed ${key}`));
      response.end(await locks.once(key, { payload: "12 EUR" }, () => post(provider, key)));
    });

    const pay = async (key: string) => {
      const patience = new AbortController();
      events.once(`charged ${key}`, () => patience.abort());
      const givenUp = assert.rejects(post(shop, key, patience.signal), { name: "AbortError" });
      await Promise.all([givenUp, once(events, `closed ${key}`)]);
      assert.equal(await post(shop, key), `receipt ${key}`);
    };
    const keys = Array.from({ length: 100 }, (_, index) => `payment/${index}`);
    await Promise.all(keys.map(pay));
    assert.deepEqual(charges.sort(), keys.sort());
  });

  it("application: a value that no request can carry ends the call", async () => {
    await using locks = await Fencepost.open("memory:values");
    await assert.rejects(locks.lead("a", { value: "x".repeat(1e6) }, String), { code: "too-large" });
  });

  for (const [call, [code, expected]] of Object.entries(CALLS_IN_OUTAGE)) {
    it(`application: ${call} gives up on a dead service while a test has stopped time`, async (test) => {
      const service = await new Servers(test).service("memory:stopped");
      const program = `const locks = new (require("fencepost").Fencepost)("${service.url}", { token: "${service.token}" });
        const [wall, monotonic] = [Date.now(), performance.now()];
        Date.now = () => wall;
        performance.now = () => monotonic;
        globalThis.setTimeout = require("timers/promises").setTimeout = () => new Promise(() => {});
        locks.lock("a").then((lease) => {
          process.stdin.on("end", () => ${code}.then(() => "returned", (error) => error.code).then(console.log)).resume();
          console.log("held");
        });`;
      const running = run(process.execPath, ["--eval", program], { timeout: 60_000 });
      await Promise.race([running, once(running.child.stdout as EventEmitter, "data")]);
      await service.kill();
      running.child.stdin?.end();
      assert.equal((await running).stdout, `held\n${expected}\n`);
    });
  }

  const skip = spawnSync("unshare", [...OWN_NETWORK, "true"]).status !== 0 && "needs a network namespace";
  for (const [tool, mock] of Object.entries(MOCKS)) {
    it(`application: a lock works under ${tool}, and its work gets the mock`, { skip }, async () => {
      const program = `${mock}
        const work = () => void require("http").get("http://provider.test", (reply) => reply.pipe(process.stdout));
        require("fencepost").Fencepost.open("memory:tests").then((locks) => locks.withLock("a", { waitMs: 0 }, work));`;
      const { stdout } = await run("unshare", [...OWN_NETWORK, process.execPath, "--eval", program]);
      assert.equal(stdout, "mocked");
    });
  }
});

async function listen(test: TestContext, handler: RequestListener): Promise<string> {
  const server = createServer(handler).listen(0, "127.0.0.1");
  test.after(() => server.close().closeAllConnections());
  await once(server, "listening");
  return `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
}

async function post(url: string, key: string, signal: AbortSignal | null = null): Promise<string> {
  return (await fetch(url, { method: "POST", headers: { "idempotency-key": key }, signal })).text();
}

// The user's work ends in unusual ways, or has a result that cannot be stored.

import assert from "node:assert/strict";
import { once } from "node:events";
import type { Cases } from "./case.js";
import { type Call, Driver } from "./driver.js";
import type { Options, Target } from "./protocol.js";
import { atFirst, type Fault, relay } from "./relay.js";
import { outcomes } from "./schedules.js";
import { ask, eventually, pause, who } from "./servers.js";

const cron = "* * * * * *";
const ttlMs = 6000;

export const ENDINGS: Cases = {
  async "once does not repeat work whose result has no JSON"({ client, service }) {
    for (const kind of ["cycle", "number", "class"]) {
      const call = client.start("unconvertible", service, kind);
      await call.expect("held");
      assert.equal((await call.end(kind).expect("returned")).result, "the same value");
      await expectNotKept(client, service, kind);
    }

    if (client.language === "java") {
      await client.start("unconvertible", service, "future").expectError("InvalidRequest");
      for (const result of ["original", "decoded"]) {
        assert.equal((await client.start("unconvertible", service, "decoder").expect("returned")).result, result);
      }
    }
  },

  async "once does not repeat work whose result is too long"({ client, servers, service }) {
    const nginx = await servers.defaultNginx(service, "client_max_body_size 1k;");
    for (const [limit, kib] of Object.entries({ nginx: 100, cell: 257, request: 300 })) {
      const target = limit === "nginx" ? nginx : service;
      await (await begin(client, target, limit)).finish("é".repeat(kib * 512));
      await expectNotKept(client, target, limit);
    }
  },

  async "once does not repeat work whose result a proxy cuts off"({ client, servers, service }) {
    const nginx = await servers.defaultNginx(service, "if ($content_length ~ ....) { return 444; }");
    await (await begin(client, nginx, "cut", { ttlMs })).finish("x".repeat(2000));
    await expectNotKept(client, nginx, "cut");
  },

  async "once returns the value and warns if the service stays down"({ client, service }) {
    const call = await begin(client, service, "down", { ttlMs });
    await service.kill();
    await call.finish();
    await eventually(() => /down is done, but .* may do it again/.test(client.warnings));
  },

  async "once stores the result although its caller cancels during an outage"({ client, servers, service }) {
    let refusals = 0;
    const hide = (request: string) => (refusals < 3 ? request.replace("/keep?", "/none?") : request);
    const refuse: Fault = (request, reply, socket) => {
      if (!request.includes("/keep?") || refusals++ >= 3) return socket.write(reply);
      setTimeout(() => call.send({ do: "cancel" }), 100); // most likely in the pause before the next attempt
      return socket.destroy();
    };
    const call = await begin(client, await relay(servers.test, service, refuse, hide), "a");
    await call.finish("kept");
    assert.equal((await client.start("once", service, "a").expect("returned")).result, "kept");
  },

  async "once stores the result although a proxy answers 408 or 429 at first"({ client, servers, service }) {
    for (const status of ["408", "429"]) {
      let attempts = 0;
      const hide = (request: string) => request.replace("/keep?", (path) => (attempts++ ? path : "/none?"));
      const refuse = atFirst("keep", (_request, _reply, socket) =>
        socket.end(`HTTP/1.1 ${status} Later\r\nconnection: close\r\ncontent-length: 0\r\n\r\n`),
      );
      await (await begin(client, await relay(servers.test, service, refuse, hide), status)).finish("kept");
      assert.equal((await client.start("once", service, status).expect("returned")).result, "kept");
    }
  },

  async "once runs work again that has returned after it saw a stop"({ client, service }) {
    for (const result of ["half", "x".repeat(300_000)]) {
      const call = await begin(client, service, "a", { ttlMs });
      await ask(service, "/break", "once/a", {});
      await call.expect("lost");
      assert.equal((await call.end(result).expectError("LeaseLost")).httpStatus, 503);
    }
    await (await begin(client, service, "a")).finish();
  },

  async "once keeps the result of work that was paused beyond its TTL, unless another came first"(world) {
    const { client, service } = world;
    using paused = new Driver(client.language);
    const start = async (key: string) => {
      const call = paused.start("unstoppable", service, key, { ttlMs });
      await call.expect("held");
      return call;
    };
    const [alone, overtaken, long] = await Promise.all([start("alone"), start("overtaken"), start("long")]);
    await pause(paused.process);
    await (await begin(client, service, "overtaken", { waitMs: 60_000 })).finish("first");
    for (const key of ["alone", "long"]) {
      await eventually(async () => (await who(service, `once/${key}`)).holders.length === 0);
    }
    paused.process.kill("SIGCONT");

    await alone.finish("late");
    assert.equal((await overtaken.end("late").expect("returned")).result, "first");
    await long.finish("x".repeat(300_000));
    for (const [key, result] of Object.entries({ alone: "late", overtaken: "first" })) {
      assert.equal((await client.start("once", service, key).expect("returned")).result, result);
    }
    await expectNotKept(paused, service, "long");
  },

  async "work that throws something other than an error frees its lock, and runs again"({ client, service }) {
    for (const form of ["withLock", "once", "withLock", "once"] as const) {
      const call = client.start(form, service, form, { waitMs: 0 });
      await call.expect("held");
      call.send({ do: "throwOther" });
      await call.expect("failed");
    }

    for (const call of [client.start("lead", service, "b"), client.start("schedule", service, "a", { cron })]) {
      await call.expect("held");
      call.send({ do: "throwOther" });
      await call.expect("held");
      call.end().send({ do: "cancel" });
    }
    assert.equal((await outcomes(service)).at(-1), "failed");
  },

  async "a run that loses its lease is no success, and the job goes on"({ client, service }) {
    const job = client.start("schedule", service, "a", { cron, ttlMs });
    await job.expect("held");
    await ask(service, "/break", "a", {});
    await job.expect("lost");
    await job.end().expect("held");
    assert(!(await outcomes(service)).includes("succeeded"));
    job.end().send({ do: "cancel" });
  },

  async "work keeps its lock when its caller cancels, and for the TTL after SIGTERM"({ client, service }) {
    using own = new Driver(client.language);
    const options = { ttlMs: 600_000 };
    for (const call of [await own.hold(service, "a", options), await begin(own, service, "a", options)]) {
      call.send({ do: "cancel" });
      if (own.language === "java") await call.expect("lost"); // the driver's word for any interrupt
      call.send({ do: "check" });
      assert((await call.expect("checked")).holds);
    }

    own.process.removeAllListeners("close").kill("SIGTERM");
    await once(own.process, "exit");
    for (const name of ["a", "once/a"]) assert.equal((await who(service, name)).holders.length, 1);
  },

  async "input past the service's limits fails at once"({ client, service }) {
    const long = "x".repeat(1_000_000);
    const target = client.language === "node" ? { url: "memory:limits", isStore: true } : service;
    for (let round = 0; round < 3; round++) {
      const call = client.start("once", target, "a", { payload: long });
      assert.equal((await call.expectError("Fencepost")).code, "too-large");
    }
    await client.start("withLock", target, long).expectError("InvalidRequest");
  },

  async "a call inside a lock of the same name waits, and the client warns only of that one"({ client, service }) {
    const call = client.start("nested", service, "nested");
    await eventually(async () => (await who(service, "nested")).waiters.length === 1);
    await eventually(() => client.warnings.includes("a call waits for nested, which"));
    call.send({ do: "cancel" });
    await call.expectError("Cancelled");
    assert.doesNotMatch(client.warnings, /a call waits for earlier/);
  },
};

async function begin(client: Driver, target: Target, key: string, options: Options = {}): Promise<Call> {
  const call = client.start("once", target, key, options);
  await call.expect("held");
  return call;
}

async function expectNotKept(client: Driver, target: Target, key: string): Promise<void> {
  const { code, httpStatus } = await client.start("once", target, key).expectError("Fencepost");
  assert.deepEqual([code, httpStatus], ["not-kept", 410]);
  await eventually(() => client.warnings.includes(`the work of ${key} is done, but its result cannot be stored`));
}

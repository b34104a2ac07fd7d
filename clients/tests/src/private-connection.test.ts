// Node's one connection to a private service. A script stands in for the program, to send the replies that no service
// would.

import assert from "node:assert/strict";
import { once } from "node:events";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { createServer, type Socket } from "node:net";
import { tmpdir } from "node:os";
import { describe, it, type TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Fencepost } from "fencepost";
import { eventually, run } from "./servers.js";

describe("the connection to a private service", { concurrency: true, timeout: 90_000 }, () => {
  it("connections: all requests share one, and their replies can come in any order and byte by byte", async (test) => {
    const requests: Frame[] = [];
    await using locks = await openWith(test, (frame) => requests.push(frame));
    const names = ["größe", "이름", "third"];
    const leaders = Promise.all(names.map((name) => locks.leader(name)));
    await eventually(() => requests.length === names.length);
    assert.equal(new Set(requests.map(({ socket }) => socket)).size, 1);

    for (const byte of Buffer.from(requests.reverse().map(leaderReply).join(""))) {
      requests[0]?.socket.write(Uint8Array.of(byte));
      await sleep(1);
    }
    assert.deepEqual(
      (await leaders).map((leader) => leader?.value),
      names,
    );
  });

  it("connections: o2: a second reply closes the connection, and reaches no other request", async (test) => {
    let first: Frame | undefined;
    await using locks = await openWith(test, (frame) => {
      first ??= frame;
      // On the first connection, every request gets the reply of the first one.
      frame.socket.write(leaderReply(frame.socket === first.socket ? first : frame));
    });
    await locks.leader("first");
    assert.equal((await locks.leader("second"))?.value, "second");
    assert(first?.socket.closed);
  });

  it("connections: o2: a reply that comes after its timeout reaches nobody", async (test) => {
    const frames: Frame[] = [];
    await using locks = await openWith(test, (frame) => frames.push(frame));
    await assert.rejects(locks.leader("late"), { code: "unreachable", message: /timed out/ });
    const next = locks.leader("next");
    await eventually(() => frames.length === 3);
    const [late, cancellation, second] = frames as [Frame, Frame, Frame];
    assert.deepEqual([cancellation.id, cancellation.method], [late.id, "CANCEL"]);
    late.socket.write(leaderReply(late) + leaderReply(second));
    assert.equal((await next)?.value, "next");
  });

  it("connections: a reply that is cut short is no reply", async (test) => {
    await using locks = await openWith(test, (frame) => frame.socket.end(leaderReply(frame).slice(0, -1)));
    await assert.rejects(locks.leader("a"), { code: "unreachable" });
  });

  it("connections: r1: a renewal overtakes large requests, and a cancelled one among them is never sent", async (test) => {
    const frames: Frame[] = [];
    await using locks = await openWith(test, (frame) => {
      frames.push(frame);
      if (frames.length === 1)
        frame.socket.pause().write(reply(frame, { owner: "a", remaining_ms: 60_000, ends_with_service: true }));
      else if (frame.method !== "CANCEL") frame.socket.write(reply(frame, { at_unix_ms: 1, result: 1 }));
    });
    const lease = await locks.lock("held");
    const payload = "x".repeat(200_000);
    const calls = Array.from({ length: 20 }, (_, index) => locks.once(`${index}`, { payload }, String));
    const cancelled = locks.once("cancelled", { signal: AbortSignal.timeout(100) }, String);
    await assert.rejects(cancelled, { name: "TimeoutError" });

    await sleep(1000); // a lease that ends with its service is renewed every 250 ms
    frames[0]?.socket.resume();
    await Promise.all(calls);
    const place = frames.findIndex(({ target }) => target === "/v1/leases/renew");
    assert(place > 0 && place < 10, `the renewal was request ${place}`);
    assert(!frames.some(({ name, method }) => name === "cancelled" || method === "CANCEL"));
    await lease.release();
  });

  it("connections: c1: none of 1,000 calls that are cancelled at some moment leaves a lock", async () => {
    await using locks = await Fencepost.open("memory:cancelled");
    const names = Array.from({ length: 1000 }, (_, index) => `${index}`);
    const calls = names.map(async (name, index) => {
      const aborter = new AbortController();
      const call = locks.withLock(name, { ttlMs: 600_000, signal: aborter.signal }, () => {});
      void (index % 2 ? Promise.resolve() : sleep(index % 20)).then(() => aborter.abort());
      return call.catch((error) => error.name);
    });
    assert((await Promise.all(calls)).includes("AbortError"));
    await locks.withSeveral(names, { waitMs: 30_000 }, () => {});
  });

  it("connections: a result that needs several reads arrives whole", async () => {
    await using locks = await Fencepost.open("memory:long");
    const result = "é".repeat(100_000);
    await locks.once("a", () => result);
    assert.equal(await locks.once("a", () => "again"), result);
  });

  it("connections: a lock works with a test's fake timers, which keep no process alive and are numbers", async () => {
    const program = `require("fencepost").Fencepost.open("memory:timers").then(async (locks) => {
        globalThis.setTimeout = () => 1;
        console.log(await locks.withLock("a", () => "done"));
      });`;
    const { stdout } = await run(process.execPath, ["--eval", program], { timeout: 60_000 });
    assert.equal(stdout, "done\n");
  });

  it("connections: a lease is renewed under fake timers", async () => {
    const program = `const sleep = require("timers/promises").setTimeout;
      require("fencepost").Fencepost.open("memory:faked").then(async (locks) => {
        globalThis.setTimeout = globalThis.setImmediate = globalThis.queueMicrotask = () => 1;
        await locks.withLock("a", { ttlMs: 6000 }, () => sleep(7000));
        console.log("done");
      });`;
    const { stdout } = await run(process.execPath, ["--eval", program], { timeout: 60_000 });
    assert.equal(stdout, "done\n");
  });

  it("connections: a held lock alone keeps its process alive, also after an earlier one", async () => {
    const program = `require("fencepost").Fencepost.open("memory:alive").then(async (locks) => {
        await locks.withLock("earlier", () => {});
        const { signal } = await locks.lock("a", { ttlMs: 9000, maxHoldMs: 9000 });
        signal.onabort = () => console.log(signal.reason.name);
      });`;
    const { stdout } = await run(process.execPath, ["--eval", program], { timeout: 60_000 });
    assert.equal(stdout, "LeaseLostError\n");
  });

  it("connections: a holder that reads no clock learns of a loss after the machine has slept", async () => {
    const program = `require("fencepost").Fencepost.open("memory:sleep").then(async (locks) => {
        const { signal } = await locks.lock("a", { ttlMs: 600_000 });
        signal.onabort = () => console.log(signal.reason.name);
        const { now } = Date;
        Date.now = () => now() + 600_000;
      });`;
    const { stdout } = await run(process.execPath, ["--eval", program], { timeout: 60_000 });
    assert.equal(stdout, "LeaseLostError\n");
  });
});

/** A request or a cancellation, and the connection on which it came. */
interface Frame {
  socket: Socket;
  id: string;
  method: string;
  target: string;
  /** The name in its query. */
  name: string;
}

/** Opens a client whose frames go to `receive`. */
async function openWith(test: TestContext, receive: (frame: Frame) => unknown): Promise<Fencepost> {
  const folder = mkdtempSync(`${tmpdir()}/connections-`);
  const server = createServer((socket) => {
    let input = "";
    socket.on("error", () => {}).setEncoding("latin1");
    socket.on("data", (text) => {
      input += text;
      for (let end = input.indexOf("\n"); end >= 0; end = input.indexOf("\n")) {
        const [id = "", method = "", target = "", length = 0] = input.slice(0, end).split(" ");
        if (input.length <= end + Number(length)) return;
        input = input.slice(end + 1 + Number(length));
        receive({ socket, id, method, target, name: decodeURIComponent(target.split("name=")[1] ?? "") });
      }
    });
  });
  await once(server.listen(`${folder}/socket`).unref(), "listening");
  test.after(() => rmSync(folder, { recursive: true }));
  writeFileSync(`${folder}/program`, `#!/bin/sh\necho unix:${folder}/socket\nwhile read -r _; do :; done\n`, {
    mode: 0o700,
  });
  return Fencepost.open("memory:", { program: `${folder}/program` });
}

function leaderReply(frame: Frame): string {
  return reply(frame, { leader: { term_str: "1", word: frame.name } });
}

function reply({ id }: Frame, fields: object): string {
  const body = JSON.stringify(fields);
  return `${id} 200 ${Buffer.byteLength(body)}\n${body}`;
}

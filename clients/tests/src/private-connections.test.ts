// The client's own HTTP on the socket of a private service. A script stands in for the program, to send the replies
// that no service would.

import assert from "node:assert/strict";
import { once } from "node:events";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { createServer, type Socket } from "node:net";
import { tmpdir } from "node:os";
import { describe, it, type TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Fencepost } from "fencepost";
import { eventually, run } from "./servers.js";

describe("connections to a private service", { concurrency: true, timeout: 90_000 }, () => {
  it("connections: a reply can arrive byte by byte, between the replies of other connections", async (test) => {
    await using locks = await openWith(test, async (socket, name) => {
      for (const byte of Buffer.from(leaderReply(name))) {
        socket.write(Uint8Array.of(byte));
        await sleep(1);
      }
    });
    const leaders = await Promise.all(["größe", "이름"].map((name) => locks.leader(name)));
    assert.deepEqual(
      leaders.map((leader) => leader?.value),
      ["größe", "이름"],
    );
  });

  it("connections: o2: a second reply closes its connection, and reaches no other request", async (test) => {
    const sockets = new Map<string, Socket>();
    await using locks = await openWith(test, (socket, name) => {
      socket.write(leaderReply(name) + (name === "twice" ? leaderReply("wrong") : ""));
      sockets.set(name, socket);
    });
    await assert.rejects(locks.leader("twice"), { code: "unreachable", message: /more than one reply/ });

    await locks.leader("first");
    sockets.get("first")?.write(leaderReply("wrong"));
    await eventually(() => sockets.get("first")?.closed === true);
    assert.equal((await locks.leader("second"))?.value, "second");
  });

  it("connections: a reply that is cut short is no reply", async (test) => {
    await using locks = await openWith(test, (socket, name) => socket.end(leaderReply(name).slice(0, -1)));
    await assert.rejects(locks.leader("a"), { code: "unreachable" });
  });

  it("connections: a reply without a length is a mock's, and ends even a wait without a limit", async (test) => {
    const chunked = "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n2\r\n{}\r\n0\r\n\r\n";
    await using locks = await openWith(test, (socket) => socket.write(chunked));
    await assert.rejects(locks.lock("a"), { message: /enableNetConnect/ });
  });

  it("connections: renewals take turns, but one stops waiting for others that hang (r1)", async (test) => {
    const renewing = new Map<string, Socket>();
    await using locks = await openWith(test, (socket, name, request) => {
      if (request.includes("/renew?")) renewing.set(name, renewing.get(name) ?? socket);
      else socket.write(jsonReply({ owner: "a", remaining_ms: 21_000 }));
    });
    const began = performance.now();
    await Promise.all(Array.from({ length: 65 }, (_, index) => locks.lock(`${index}`)));

    // They are due after 7 s, and time out 6 s later. The last one waits for a quarter of its remaining 12 s.
    await eventually(() => renewing.size === 65);
    const tookMs = performance.now() - began;
    assert(tookMs > 9900, `all were renewing after ${tookMs} ms`);
    assert(
      [...renewing.values()].every((socket) => !socket.closed),
      "it has waited until another timed out",
    );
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

/** Opens a client whose requests go to `reply`, with the name that they ask about. */
async function openWith(
  test: TestContext,
  reply: (socket: Socket, name: string, request: string) => unknown,
): Promise<Fencepost> {
  const folder = mkdtempSync(`${tmpdir()}/connections-`);
  const server = createServer((socket) => {
    socket.on("error", () => {});
    socket.on("data", (bytes) => {
      const request = bytes.toString();
      reply(socket, decodeURIComponent(/name=(\S+)/.exec(request)?.[1] ?? ""), request);
    });
  });
  await once(server.listen(`${folder}/socket`).unref(), "listening");
  test.after(() => rmSync(folder, { recursive: true }));
  writeFileSync(`${folder}/program`, `#!/bin/sh\necho unix:${folder}/socket\nwhile read -r _; do :; done\n`, {
    mode: 0o700,
  });
  return Fencepost.open("memory:", { program: `${folder}/program` });
}

function leaderReply(word: string): string {
  return jsonReply({ leader: { term_str: "1", word } });
}

function jsonReply(fields: object): string {
  const body = JSON.stringify(fields);
  return `HTTP/1.1 200 OK\r\ncontent-length: ${Buffer.byteLength(body)}\r\n\r\n${body}`;
}

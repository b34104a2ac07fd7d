// Java's connection to a private service. The assertions are in ../drivers/ConnectionChecks.java.

import { once } from "node:events";
import { mkdirSync, symlinkSync, writeFileSync } from "node:fs";
import { createServer, type Socket } from "node:net";
import { describe, it, type TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { type Jvm, junit } from "./junit.js";
import { Servers } from "./servers.js";

describe("Java's connection to a private service", { concurrency: 3, timeout: 180_000 }, () => {
  it("java: o2: replies can come in any order, twice, byte by byte or cut short (ConnectionChecks.oddReplies)", async (test) => {
    const replies: string[] = [];
    await check(test, "ConnectionChecks.oddReplies", {
      async mock(socket, requests) {
        for (const [, id, name = ""] of requests.matchAll(/(\d+) GET \S+name=(\S+)/g)) {
          const body = JSON.stringify({ leader: { term_str: "1", word: decodeURIComponent(name) } });
          const reply = `${id} 200 ${Buffer.byteLength(body)}\n${body}`;
          if (name === "cut") socket.end(reply.slice(0, -1));
          else replies.unshift(replies.length === 1 ? reply + reply : reply);
        }
        for (const byte of Buffer.from(replies.length === 3 ? replies.splice(0).join("") : "")) {
          socket.write(Uint8Array.of(byte));
          await sleep(1);
        }
      },
    });
  });

  it("java: many threads get their own replies, also to requests that fill the socket (ConnectionChecks.crowd)", (test) =>
    check(test, "ConnectionChecks.crowd"));

  it("java: no request stays unsent, and no reply unnoticed (ConnectionChecks.collectedRequests)", (test) =>
    check(test, "ConnectionChecks.collectedRequests"));

  it("java: r1: a renewal overtakes the large requests that wait for the socket (ConnectionChecks.backlog)", (test) => {
    const grant = { owner: "a", remaining_ms: 9000, ends_with_service: false };
    let unread = "";
    return check(test, "ConnectionChecks.backlog", {
      async mock(socket, requests) {
        // The head of a request can be split between two reads.
        unread = (unread + requests).replace(/(\d+) POST \S+\/(take|renew)\S* \d+\n/g, (_head, id, operation) => {
          const body = JSON.stringify(operation === "take" ? grant : { leases: [grant] });
          socket.write(`${id} 200 ${body.length}\n${body}`);
          return "";
        });
        unread = unread.slice(-100);
        socket.pause();
        await sleep(requests.length / 1000);
        socket.resume();
      },
    });
  });

  it("java: a client outlasts the removal of the socket (ConnectionChecks.removedSocket)", (test) =>
    check(test, "ConnectionChecks.removedSocket"));

  const skip = !process.env.NEW_JAVA && "needs scripts/testing/test-clients --all";
  it("java: virtual threads get their own replies, and a busy carrier costs no lease (r1) (ConnectionChecks.crowd, ConnectionChecks.busyCarrier)", {
    skip,
  }, async (test) => {
    const flags = ["-Dvirtual=true", "-Djdk.virtualThreadScheduler.parallelism=1"];
    for (const name of ["ConnectionChecks.crowd", "ConnectionChecks.busyCarrier"])
      await check(test, name, { java: process.env.NEW_JAVA, flags });
  });
});

interface Setting extends Jvm {
  /** Gets the requests in place of the program. */
  mock?: (socket: Socket, requests: string) => unknown;
}

async function check(test: TestContext, name: string, { mock, ...jvm }: Setting = {}) {
  const servers = new Servers(test);
  const { folder } = servers;
  if (mock) {
    const server = createServer((socket) => socket.on("error", () => {}).on("data", (data) => mock(socket, `${data}`)));
    await once(server.listen(`${folder}/socket`).unref(), "listening");
    const program = `#!/bin/sh\necho unix:${folder}/socket\nwhile read -r _; do :; done\n`;
    writeFileSync(`${folder}/fencepost`, program, { mode: 0o700 });
  } else {
    symlinkSync(`${process.env.FENCEPOST}`, `${folder}/fencepost`);
  }
  const TMPDIR = `${folder}/tmp`;
  mkdirSync(TMPDIR);
  const FENCEPOST_STORE = (await servers.redis()).url;
  const env = { FENCEPOST_STORE, TMPDIR, PATH: `${folder}:${process.env.PATH}` };
  await junit(test, name, { ...jvm, env });
}

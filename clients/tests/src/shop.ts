// A PostgreSQL server with a strict table of orders, for the tests of Node's `fenced`, and ways to reach it.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { type AddressInfo, connect, createServer } from "node:net";
import { tmpdir } from "node:os";
import type { TestContext } from "node:test";
import { Fencepost, fenceTable } from "fencepost";
import { poolOf } from "./libraries.js";
import { eventually, Servers } from "./servers.js";

export const ORDER = { lock: "orders/1", table: "orders", key: { id: 1 } };
export const ADD_ONE = "UPDATE orders SET total = total + 1 WHERE id = 1";
export type Shop = Awaited<ReturnType<typeof openShop>>;

export async function openShop(test: TestContext) {
  const servers = new Servers(test);
  const [{ url }, service] = await Promise.all([servers.postgres(), servers.service("memory:shop")]);
  const pool = poolOf(url, { max: 4 });
  await pool.query("CREATE TABLE orders (id int PRIMARY KEY, total int); INSERT INTO orders VALUES (1, 0), (2, 0)");
  await pool.query("CREATE TABLE ledger (entry int)");
  await fenceTable(url, "orders");
  const total = async (): Promise<number> => (await pool.query("SELECT total FROM orders WHERE id = 1")).rows[0].total;
  return { locks: new Fencepost(service.url, { token: service.token }), service, pool, url, total };
}

/** Collects this process's warnings until the test ends. */
export function warningsOf(test: TestContext): string[] {
  const warnings: string[] = [];
  const note = (warning: Error) => warning.name === "FencepostWarning" && warnings.push(warning.message);
  process.on("warning", note);
  test.after(() => void process.off("warning", note));
  return warnings;
}

export const CUTS = ["before the packet", "after the packet", "within the reply"] as const;

/** A relay to PostgreSQL that counts the client's packets, and can close the connection at one of them. */
export async function wireTo(test: TestContext, url: string) {
  const wire = { url, packets: 0, cutAt: 0, cut: CUTS[0] as (typeof CUTS)[number] };
  const listener = createServer({ noDelay: true }, (client) => {
    const server = connect({ port: Number(new URL(url).port), host: "127.0.0.1", noDelay: true });
    let isDoomed = false;
    client.on("data", (packet) => {
      if (isDoomed) return;
      isDoomed = ++wire.packets === wire.cutAt;
      if (!isDoomed || wire.cut !== "before the packet") server.write(packet);
      if (isDoomed && wire.cut !== "within the reply") client.destroy();
    });
    server.on("data", (reply: Buffer) => {
      if (!isDoomed) client.write(reply);
      else if (client.writable) client.end(reply.subarray(0, reply.length / 2));
    });
    client.on("error", () => {}).on("close", () => server.end());
    server.on("error", () => {}).on("close", () => client.destroy());
  });
  test.after(() => listener.close());
  await once(listener.listen(0, "127.0.0.1"), "listening");
  wire.url = withPort(url, (listener.address() as AddressInfo).port);
  return wire;
}

/** Starts PgBouncer in transaction mode, with two server connections that it uses in turn, and returns its URL. */
export async function pgBouncerTo(test: TestContext, url: string): Promise<string> {
  const folder = mkdtempSync(`${tmpdir()}/pgbouncer-`);
  const probe = createServer().listen(0, "127.0.0.1");
  await once(probe, "listening");
  const { port } = probe.address() as AddressInfo;
  await once(probe.close(), "close");
  writeFileSync(
    `${folder}/pgbouncer.ini`,
    `[databases]\npostgres = host=127.0.0.1 port=${new URL(url).port} user=tests\n[pgbouncer]\nlisten_addr = 127.0.0.1\n` +
      `listen_port = ${port}\nunix_socket_dir =\nauth_type = any\npool_mode = transaction\ndefault_pool_size = 2\n` +
      "server_round_robin = 1\n",
  );
  // PgBouncer refuses to run as root.
  const user = process.getuid?.() === 0 ? ["--user", "nobody"] : [];
  const child = spawn("pgbouncer", ["--quiet", ...user, `${folder}/pgbouncer.ini`], { stdio: "ignore" });
  test.after(() => {
    child.kill("SIGKILL");
    rmSync(folder, { recursive: true });
  });
  const pool = poolOf(withPort(url, port), { max: 1 });
  await eventually(() => pool.query("SELECT 1").then(Boolean, () => false));
  return withPort(url, port);
}

function withPort(url: string, port: number): string {
  return url.replace(/:\d+/, `:${port}`);
}

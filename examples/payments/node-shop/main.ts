// Runs one replica of the shop, or with `migrate`, creates its tables. The README lists the variables.

import { once } from "node:events";
import { createServer, type IncomingMessage } from "node:http";
import type { AddressInfo } from "node:net";
import { buffer } from "node:stream/consumers";
import { createOnceTable, Fencepost, migrate } from "fencepost";
import { chargeFirst } from "./charge-first.ts";
import { DATABASE_URL, sql } from "./database.ts";
import { placeOrder } from "./orders.ts";
import { settleOnSchedule } from "./settlement.ts";

await (process.argv.includes("migrate") ? createTables() : serve());
await sql.end({ timeout: 5 });

async function createTables(): Promise<void> {
  await migrate(DATABASE_URL);
  await sql.file(`${import.meta.dirname}/../schema.sql`);
  await createOnceTable(sql);
}

/** Prints the address, and serves until TERM. The job's run then finishes before the pool closes. */
async function serve(): Promise<void> {
  const locks = await Fencepost.open(DATABASE_URL, { waitMs: 60_000 });
  const job = settleOnSchedule(locks, process.env.SCHEDULE);
  const server = createServer(async (incoming, outgoing) => {
    const response = await route(locks, incoming).catch((error) => {
      console.error(error);
      return new Response(null, { status: 500 });
    });
    outgoing.writeHead(response.status, Object.fromEntries(response.headers)).end(await response.text());
  });
  const stopped = once(process, "SIGTERM");
  await once(server.listen(Number(process.env.PORT ?? 8000), "127.0.0.1"), "listening");
  console.log(`listening on 127.0.0.1:${(server.address() as AddressInfo).port}`);

  await stopped;
  server.maxRequestsPerSocket = 1; // or busy keep-alive connections would never close
  await once(server.close(), "close");
  await locks.close();
  await job;
}

/** Stands in for your framework and your login. It believes the header `Account`, hence the loopback interface. */
async function route(locks: Fencepost, incoming: IncomingMessage): Promise<Response> {
  if (incoming.method !== "POST" || incoming.url !== "/orders") return new Response(null, { status: 404 });
  const headers = incoming.headers as Record<string, string>;
  if (!headers.account) return new Response(null, { status: 401 });

  const request = new Request("http://127.0.0.1/orders", { method: "POST", headers, body: await buffer(incoming) });
  if (process.argv.includes("--charge-first")) return await chargeFirst(locks, headers.account, request);
  return await placeOrder(headers.account, request);
}

// scripts/testing/test-clients appends the payment of docs/languages/node.md. The argument is a store, and the path of a
// request is its account.

import { createServer } from "node:http";
import { text } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";
import { drizzle } from "drizzle-orm/node-postgres";
import { text as column, pgTable } from "drizzle-orm/pg-core";
import { createOnceTable, Fencepost, transactionOnce } from "fencepost";
import pg from "pg";

export const locks = await Fencepost.open(process.argv[2] ?? "");
const database = new pg.Pool({ connectionString: process.env.DATABASE_URL, allowExitOnIdle: true });

await createOnceTable(database);

export { transactionOnce };
export const payments = pgTable("payments", { key: column(), receipt: column() });
export const db: Pick<ReturnType<typeof drizzle>, "transaction"> = {
  transaction: (body) =>
    drizzle(database)
      .transaction((tx) => body(tx).finally(() => dieIf("before the commit")))
      .finally(() => dieIf("after the commit")),
};

function dieIf(moment: string): void {
  if (process.env.DIES === moment) process.kill(process.pid, "SIGKILL");
}

/** Like a real provider, it charges once for each key. An order such as "wait 500" delays the receipt by milliseconds. */
export async function charge(account: string, order: string, options: { idempotencyKey: string }): Promise<string> {
  const { rows } = await database.query(
    `INSERT INTO charges (key, account, amount) VALUES ($1, $2, $3)
     ON CONFLICT (key) DO UPDATE SET calls = charges.calls + 1 RETURNING *`,
    [options.idempotencyKey, account, order],
  );
  await sleep(Number(/^wait (\d+)$/.exec(order)?.[1] ?? 0));
  return `${rows[0].amount} from ${rows[0].account}`;
}

export const server = createServer(async (incoming, outgoing) => {
  const headers = incoming.headers as Record<string, string>;
  const request = new Request("http://127.0.0.1/pay", { method: "POST", headers, body: await text(incoming) });
  // The example declares this function.
  const response = await pay(`${incoming.url}`.slice(1), request);
  outgoing.writeHead(response.status).end(await response.text());
}).listen(Number(process.env.PORT), "127.0.0.1");

// The worker for transactionOnce with pg. ../once.py has the protocol.

import { hash } from "node:crypto";
import { createInterface } from "node:readline";
import { transactionOnce } from "fencepost";
import pg from "pg";

const PAYLOAD = "cart";
const RESERVE =
  "INSERT INTO fencepost_requests VALUES ($1, $2, '', now() + interval '1 day') ON CONFLICT (key) DO NOTHING";
const KEEP = "UPDATE fencepost_requests SET result = $1 WHERE key = $2";
const LOOK_UP = "SELECT result FROM fencepost_requests WHERE key = $1 AND fingerprint = $2";

async function placeOrder(db, id) {
  const { rows } = await db.query("INSERT INTO orders VALUES ($1) RETURNING id", [id]);
  return rows[0].id;
}

const methods = {
  once: (db, key, id, table) => transactionOnce(db, key, { payload: PAYLOAD, table }, (tx) => placeOrder(tx, id)),

  async "by-hand"(db, key, id) {
    const request = [key, hash("sha256", PAYLOAD, "buffer")];
    if ((await db.query(RESERVE, request)).rowCount === 0) {
      return JSON.parse((await db.query(LOOK_UP, request)).rows[0].result);
    }
    const result = await placeOrder(db, id);
    await db.query(KEEP, [Buffer.from(JSON.stringify(result)), key]);
    return result;
  },
};

let pool;
for await (const line of createInterface(process.stdin)) {
  const [method, tasks, first, span, durationMs, table, database] = line.split(" ");
  pool ??= new pg.Pool({ connectionString: database, idleTimeoutMillis: 0 });
  const began = performance.now();
  let count = 0;
  let total = 0;
  const repeat = async () => {
    while (performance.now() - began < Number(durationMs)) {
      const id = Number(first) + (count++ % Number(span));
      const db = await pool.connect();
      await db.query("BEGIN");
      const result = await methods[method](db, `order/${id}`, id, table);
      await db.query("COMMIT");
      db.release();
      total += result;
    }
  };
  await Promise.all(Array.from({ length: Number(tasks) }, repeat));
  console.log(`${count} ${(performance.now() - began) / 1000} ${total}`);
}

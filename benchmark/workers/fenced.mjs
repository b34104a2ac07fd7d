// The worker for fenced transactions with pg. The argument is the program, and ../fenced.py has the protocol.

import { createInterface } from "node:readline";
import { Fencepost } from "fencepost";
import pg from "pg";

const TASKS = 8;
const ROWS = 64;
const clients = new Map();

async function open(database, store) {
  const pool = new pg.Pool({ connectionString: database, idleTimeoutMillis: 0 });
  return { pool, locks: await Fencepost.open(store, { program: process.argv[2] }) };
}

async function increment(db, table, ids, locking = "") {
  for (const id of ids) {
    const { rows } = await db.query(`SELECT n FROM ${table} WHERE id = $1 ${locking}`, [id]);
    await db.query(`UPDATE ${table} SET n = $1 WHERE id = $2`, [rows[0].n + 1, id]);
  }
}

const methods = {
  fenced({ pool, locks }, ids) {
    const rows = ids.map((id) => ({ lock: `rows/${id}`, table: "fenced_rows", key: { id } }));
    return locks.fenced(pool, rows, (tx) => increment(tx, "fenced_rows", ids));
  },

  async "for-update"({ pool }, ids) {
    const db = await pool.connect();
    await db.query("BEGIN");
    await increment(db, "plain_rows", ids, "FOR UPDATE");
    await db.query("COMMIT");
    db.release();
  },
};

function pick(count) {
  const ids = new Set();
  while (ids.size < count) ids.add(Math.floor(Math.random() * ROWS));
  return [...ids].sort((a, b) => a - b);
}

for await (const line of createInterface(process.stdin)) {
  const [method, rows, durationMs, database, store] = line.split(" ");
  const client = await clients.getOrInsertComputed(`${database} ${store}`, () => open(database, store));
  const began = performance.now();
  let count = 0;
  const repeat = async () => {
    for (; performance.now() - began < Number(durationMs); count++) await methods[method](client, pick(Number(rows)));
  };
  await Promise.all(Array.from({ length: TASKS }, repeat));
  console.log(`${count} ${(performance.now() - began) / 1000}`);
}

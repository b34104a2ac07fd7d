// Frees the rows of a transaction whose lease is lost while its work is still pending. That work may be waiting for one of
// those rows itself, through another connection, and would then keep the next holder out for ever.
//
// # Design
//
// **The connection never goes back to its pool before the work has ended**, so no late statement can reach another caller.
// We close it if it is one of a `pg` pool. Kysely, Prisma and postgres.js hide theirs, and a single `Client` could never
// connect again, so those roll back and enter a read-only transaction, which the library rolls back when the work ends.
// Rejected: letting such a session terminate itself. That can end the process with Kysely, and Prisma 6 loses the connection.
//
// **If a running statement holds that rollback up, a second connection stops it.** A closed connection needs no such help,
// because BEGIN_WORK makes the server look for that.

import { Alarm } from "../../runtime/alarm.js";
import type { Adapter, SendStatement } from "../adapters/adapter.js";
import { closeClient, type PgClient } from "../adapters/pg-client.js";

/** Most statements end by themselves within this time. */
const PATIENCE_MS = 500;

/** The transaction of the work. */
export interface Session {
  send: SendStatement;
  client: PgClient | undefined;
  /** What `txid_current` returns in it. */
  transactionId: bigint;
}

/** Never fails. Await it before the library's own rollback, or its statements could reach the connection's next user. */
export async function rollBackEarly(adapter: Adapter, { send, client, transactionId }: Session): Promise<void> {
  if (client && !adapter.isSingleConnection) return closeClient(client);

  const rolledBack = send("ROLLBACK AND CHAIN")
    .then(() => send("SET TRANSACTION READ ONLY"))
    .catch(() => {});
  if (await endsSoon(rolledBack)) return;
  if (client) closeClient(client);
  else await stopStatement(adapter, transactionId, rolledBack);
  await rolledBack;
}

async function stopStatement(adapter: Adapter, transactionId: bigint, rolledBack: Promise<unknown>): Promise<void> {
  let isOver = false;
  let lastRequest: Promise<unknown> | undefined;
  // A cancellation keeps the connection, but doesn't close a cursor.
  for (const how of ["pg_cancel_backend", adapter.survivesTermination ? "pg_terminate_backend" : "pg_cancel_backend"]) {
    // A pooler can give the same process to somebody else, so we find it by its transaction.
    const text =
      `SELECT pg_catalog.${how}(pid) FROM pg_catalog.pg_stat_activity ` +
      `WHERE backend_xid OPERATOR(pg_catalog.=) '${BigInt.asUintN(32, transactionId)}'::pg_catalog.xid`;
    const body = async (_: unknown, send: SendStatement) => {
      if (!isOver) lastRequest = send(text);
      await lastRequest;
    };
    // If the pool has no second connection, the rows become free when the statement ends.
    await Promise.race([rolledBack, Promise.try(() => adapter.runTransaction(body, () => {})).catch(() => {})]);
    if (await endsSoon(rolledBack)) break;
  }
  isOver = true;
  await lastRequest?.catch(() => {});
}

async function endsSoon(request: Promise<unknown>): Promise<boolean> {
  const { promise, resolve } = Promise.withResolvers<boolean>();
  const alarm = new Alarm("request", PATIENCE_MS, () => resolve(false));
  void request.then(() => resolve(true));
  return await promise.finally(() => alarm.cancel());
}

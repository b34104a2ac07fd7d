// What we use of a connection of `pg`, on which five of the libraries run.

import type { EventEmitter } from "node:events";

/** A connection of `pg`: a `Client`, or one from `pool.connect()`. */
export interface PgConnection {
  query(text: string, values?: unknown[]): Promise<{ rows: unknown[] }>;
  escapeLiteral(text: string): string;
}

export interface PgClient extends PgConnection, EventEmitter {
  readonly connectionParameters?: { query_timeout?: unknown };
  /** `pg-native` has none. */
  readonly connection?: EventEmitter;
  readonly readyForQuery?: boolean;
  readonly pipeline?: boolean;
  getTransactionStatus?(): string | null;
  end(): Promise<void>;
}

/** Its pool then discards the connection. */
export function closeClient(client: PgClient): void {
  void client.on("error", () => {}).end();
}

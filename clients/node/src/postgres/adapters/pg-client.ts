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
  readonly connection?: EventEmitter & { readonly stream?: { destroy(): void } };
  readonly readyForQuery?: boolean;
  readonly pipeline?: boolean;
  getTransactionStatus?(): string | null;
  end(): Promise<void>;
}

/** Closes the connection, so that its pool discards it. Without a listener, a later error would end the process. */
export function closeClient(client: PgClient): void {
  void client.on("error", () => {}).end();
  if (client.pipeline) client.connection?.stream?.destroy(); // in that mode, `end` waits for the running statements
}

// Recognizes the objects of `pg`, Drizzle and Kysely by their members, since this package imports none of them, and
// sends our own statements through them.

/** A connection of `pg`: a `Client`, or one from `pool.connect()`. */
export interface PgConnection {
  query(text: string, values?: unknown[]): Promise<{ rows: unknown[] }>;
  escapeLiteral(text: string): string;
}

/** A transaction of Drizzle, with its driver `node-postgres`. */
export interface DrizzleTransaction {
  readonly _: { readonly session: object };
  rollback(): never;
}

/** A transaction of Kysely, with its `PostgresDialect`. */
export interface KyselyTransaction {
  readonly isTransaction: true;
  withoutPlugins(): unknown;
}

/** Sends a statement, and returns its rows. Without values, `pg` sends it as a simple query. */
export type Query = (text: string, values?: unknown[]) => Promise<Record<string, unknown>[]>;

export interface Kysely {
  readonly isTransaction: boolean;
  withoutPlugins(): { executeQuery(query: object): Promise<{ rows: unknown[] }> };
  withPlugin(plugin: object): Kysely;
  getExecutor(): KyselyExecutor;
  connection(): { execute<T>(body: (connection: Kysely) => Promise<T>): Promise<T> };
  transaction(): { execute<T>(body: (transaction: Kysely) => Promise<T>): Promise<T> };
}

/** It runs the statements of a Kysely object. Each copy of that object has a copy of it, with the same provider. */
export interface KyselyExecutor {
  provideConnection(use: (connection: object) => Promise<unknown>): Promise<unknown>;
  withConnectionProvider(provider: Pick<KyselyExecutor, "provideConnection">): KyselyExecutor;
  withPlugin(plugin: object): KyselyExecutor;
}

export interface PooledConnection extends PgConnection {
  release(discard: boolean): void;
}

export interface PgPool extends Pick<PgConnection, "query"> {
  readonly waitingCount: number;
  connect(then: (error: unknown, client: PooledConnection) => void): void;
}

/** It has the pool or the connection on which Drizzle's statements run. */
export interface DrizzleSession {
  readonly client?: unknown;
  transaction<T>(body: (transaction: unknown) => Promise<T>): Promise<T>;
}

/** Returns how to send statements through `db`, or `undefined` if it is none of the supported kinds. */
export function queryOf(db: unknown): Query | undefined {
  if (isKysely(db)) return kyselyQuery(db);
  const client = drizzleSessionOf(db)?.client ?? db;
  return isPgConnection(client) || isPgPool(client) ? pgQuery(client) : undefined;
}

export function pgQuery(client: Pick<PgConnection, "query">): Query {
  return async (text, values) => (await client.query(text, values)).rows as Record<string, unknown>[];
}

export function kyselyQuery(db: Kysely): Query {
  const plain = db.withoutPlugins(); // they could rename the columns of a reply, or parse its values
  return async (sql, parameters = []) => {
    const query = { kind: "RawNode", sqlFragments: [sql], parameters: [] };
    const { rows } = await plain.executeQuery({ sql, parameters, query, queryId: { queryId: "fencepost" } });
    return rows as Record<string, unknown>[];
  };
}

export function isPgConnection(db: unknown): db is PgConnection {
  return hasMethods(db, "query", "escapeLiteral");
}

export function isPgPool(db: unknown): db is PgPool {
  return hasMethods(db, "query", "connect") && "totalCount" in db;
}

export function isKysely(db: unknown): db is Kysely {
  return hasMethods(db, "withoutPlugins", "executeQuery");
}

export function isKyselyBuilder(value: unknown): boolean {
  return hasMethods(value, "toOperationNode", "execute");
}

/** Whether callers are queueing for the pool's connections. Kysely doesn't tell. */
export function isExhausted(db: unknown): boolean {
  const pool = drizzleSessionOf(db)?.client ?? db;
  return isPgPool(pool) && pool.waitingCount > 0;
}

export function drizzleSessionOf(db: unknown): DrizzleSession | undefined {
  return hasMethods(db, "transaction") ? (db as { _?: { session?: DrizzleSession } })._?.session : undefined;
}

/** Returns the server's errors among `error` and its causes, since ORMs and programs wrap them. */
export function serverErrors(error: unknown): { code: string; message: string }[] {
  const seen = new Set([error]);
  for (const each of seen) {
    const { cause, errors } = Object(each);
    for (const next of [cause, ...(Array.isArray(errors) ? errors : [])]) seen.add(next);
  }
  // Node's own errors have a code too, such as EPIPE.
  return [...seen].map(Object).filter((each) => typeof each.code === "string" && "severity" in each);
}

function hasMethods(value: unknown, ...names: string[]): value is object {
  return (
    typeof value === "object" && value !== null && names.every((name) => typeof Reflect.get(value, name) === "function")
  );
}

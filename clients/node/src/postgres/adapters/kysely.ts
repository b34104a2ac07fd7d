// Kysely shows nobody its pool or its driver, so this adapter uses its transactions, and works with any dialect.

import { type Admit, hasMethods, insideTransaction, type Library, type SendStatement } from "./adapter.js";
import { type DialectConnection, executeGuarded, mayNeedGuard } from "./kysely-postgres-js-3.js";
import { lendRows } from "./loan.js";
import { refuseOpenTransaction } from "./pg.js";

/** A transaction of Kysely. */
export interface KyselyTransaction {
  readonly isTransaction: true;
  withoutPlugins(): unknown;
}

interface Kysely {
  readonly isTransaction: boolean;
  withoutPlugins(): Kysely;
  withPlugin(plugin: object): Kysely;
  executeQuery(query: object): Promise<{ rows: unknown[] }>;
  getExecutor(): Executor;
  connection(): { execute<T>(body: (connection: Kysely) => Promise<T>): Promise<T> };
  transaction(): { execute<T>(body: (transaction: Kysely) => Promise<T>): Promise<T> };
}

/** It runs the statements of a Kysely object. Each copy of that object has a copy of it, with the same provider. */
interface Executor {
  /** All copies of one Kysely instance have the same. */
  readonly adapter: object;
  provideConnection(use: (connection: DialectConnection) => Promise<unknown>): Promise<unknown>;
  withConnectionProvider(provider: Pick<Executor, "provideConnection">): Executor;
  withPlugin(plugin: object): Executor;
}

export const kysely: Library = {
  name: "Kysely",
  query: (tx: Kysely, text) => tx.executeQuery(rawQuery(text)),

  adapterOf(db) {
    if (!isKysely(db)) return undefined;
    if (db.isTransaction) throw insideTransaction();
    return {
      runTransaction: (body, admit) =>
        db.connection().execute(async (connection) => {
          await refuseOpenTransaction(senderOf(connection)); // `db` may be a single connection
          await connection.transaction().execute((tx) => body(lend(tx, admit), senderOf(tx)));
        }),
    };
  },

  lockTargetOf(tx) {
    if (!isKysely(tx)) return undefined;
    return { send: senderOf(tx), isOpen: tx.isTransaction, lend: (admit, use) => use(lend(tx, admit)) };
  },
};

function senderOf(db: Kysely): SendStatement {
  const plain = guarded(db.withoutPlugins()); // they could parse the values of a reply
  return async (text) => (await plain.executeQuery(rawQuery(text))).rows;
}

/** Returns what `CompiledQuery.raw` does. */
function rawQuery(sql: string): object {
  const query = { kind: "RawNode", sqlFragments: [sql], parameters: [] };
  return { sql, parameters: [], query, queryId: { queryId: "fencepost" } };
}

/** Returns a copy whose first statement guards the connection, if that is one of postgres.js 3. */
function guarded(db: Kysely): Kysely {
  const { adapter } = db.getExecutor();
  return mayNeedGuard(adapter) ? around(db, (_, send, connection) => executeGuarded(adapter, connection, send)) : db;
}

function lend(tx: Kysely, admit: Admit): Kysely {
  return around(tx, (text, send, _, release) => {
    admit(text);
    const result = send();
    if (!hasMethods<AsyncGenerator>(result, "next", "return")) return result;
    // A cursor of pg can be closed only while its session lasts.
    return lendRows(result, admit, () => void result.return(undefined).then(release, release));
  });
}

/**
 * Returns a copy whose statements pass through `intercept`. A plugin could not do this, since compiled queries and
 * `withoutPlugins()` go around it. Kysely holds all other statements back until a stream's reader has finished, unless
 * `intercept` calls `release`.
 */
function around(
  tx: Kysely,
  intercept: (text: string, send: () => unknown, connection: DialectConnection, release: () => void) => unknown,
): Kysely {
  // Kysely's connection has private fields, so its methods must be called on the original.
  const intercepting = (release: () => void): ProxyHandler<DialectConnection> => ({
    get(connection, name) {
      const member = Reflect.get(connection, name);
      if (typeof member !== "function") return member;
      return (...args: unknown[]) => {
        const call = () => Reflect.apply(member, connection, args);
        const sends = name === "executeQuery" || name === "streamQuery";
        return sends ? intercept(Object(args[0]).sql, call, connection, release) : call();
      };
    },
  });
  const executor = tx.getExecutor();
  const replacement = executor.withConnectionProvider({
    provideConnection: (use) =>
      executor.provideConnection((connection) => {
        const { promise: released, resolve } = Promise.withResolvers<void>();
        return Promise.race([use(new Proxy(connection, intercepting(resolve))), released]);
      }),
  });
  // Kysely has no way to set a transaction's executor, but `withPlugin` builds its copy from what this method returns.
  executor.withPlugin = () => replacement;
  const copy = tx.withPlugin({});
  Reflect.deleteProperty(executor, "withPlugin");
  return copy;
}

function isKysely(db: unknown): db is Kysely {
  return hasMethods<Kysely>(db, "withoutPlugins", "executeQuery");
}

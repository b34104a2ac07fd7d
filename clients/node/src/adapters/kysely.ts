// Kysely shows nobody its pool or its driver, so this adapter uses its transactions, and works with any dialect.

import { type Admit, hasMethods, insideTransaction, type Library, type SendStatement } from "../adapter.js";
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
  provideConnection(use: (connection: object) => Promise<unknown>): Promise<unknown>;
  withConnectionProvider(provider: Pick<Executor, "provideConnection">): Executor;
  withPlugin(plugin: object): Executor;
}

export const kysely: Library = {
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
  const plain = db.withoutPlugins(); // they could parse the values of a reply
  return async (sql) => {
    const query = { kind: "RawNode", sqlFragments: [sql], parameters: [] };
    return (await plain.executeQuery({ sql, parameters: [], query, queryId: { queryId: "fencepost" } })).rows;
  };
}

/** A plugin could not do this, since compiled queries and `withoutPlugins()` go around it. */
function lend(tx: Kysely, admit: Admit): Kysely {
  // Kysely's connection has private fields, so its methods must be called on the original.
  const admitting: ProxyHandler<object> = {
    get(connection, name) {
      const member = Reflect.get(connection, name);
      if (typeof member !== "function") return member;
      return (...args: unknown[]) => {
        if (name === "executeQuery" || name === "streamQuery") admit(Object(args[0]).sql);
        return Reflect.apply(member, connection, args);
      };
    },
  };
  const executor = tx.getExecutor();
  const guarded = executor.withConnectionProvider({
    provideConnection: (use) => executor.provideConnection((connection) => use(new Proxy(connection, admitting))),
  });
  // Kysely has no way to set a transaction's executor, but `withPlugin` builds its copy from what this method returns.
  executor.withPlugin = () => guarded;
  const lent = tx.withPlugin({});
  Reflect.deleteProperty(executor, "withPlugin");
  return lent;
}

function isKysely(db: unknown): db is Kysely {
  return hasMethods<Kysely>(db, "withoutPlugins", "executeQuery");
}

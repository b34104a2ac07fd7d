// The adapter for postgres.js. Its queries are lazy, so the work's are admitted when they run, through their `handler`.

import { type Admit, hasMethods, insideTransaction, type Library, outsideTransaction } from "../adapter.js";

interface Sql {
  (...args: unknown[]): unknown;
  /** Only the main object has them. The timeout is in seconds. */
  readonly options?: { query_timeout?: number };
  readonly savepoint?: <T>(body: (tx: Sql) => Promise<T>) => Promise<T>;
  unsafe(text: string): { values(): Promise<unknown[]>; handler?: { options?: Sql["options"] } };
  begin(body: (tx: Sql) => Promise<void>): Promise<void>;
}

interface Query {
  readonly strings: string[];
  handler(query: Query): void;
  reject(error: unknown): void;
}

export const postgresJs: Library = {
  adapterOf(db) {
    if (!isSql(db)) return undefined;
    if (db.savepoint) throw insideTransaction();
    if (!db.options) return undefined; // a reserved connection
    return {
      timeZone: "UTC",
      timeoutMs: timeoutOf(db),
      runTransaction: (body, admit) => db.begin((tx) => body(lend(tx, admit), (text) => tx.unsafe(text).values())),
    };
  },

  lockTargetOf(tx) {
    if (!isSql(tx)) return undefined;
    if (tx.options) throw outsideTransaction();
    // A failed statement fails the whole transaction, even if its error was caught, unless it had a savepoint's `sql`.
    const nest = tx.savepoint;
    return {
      send: (text) => tx.unsafe(text).values(),
      isOpen: Boolean(nest),
      timeoutMs: timeoutOf(tx),
      nest,
      lend: (admit, use) => use(lend(tx, admit)),
    };
  },
};

function lend(tx: Sql, admit: Admit): Sql {
  const admitting = (query: unknown) => {
    if (!hasMethods<Query>(query, "handler", "reject")) return query;
    const { handler } = query;
    const admitted = () => {
      try {
        admit(query.strings[0] ?? "");
      } catch (refusal) {
        return query.reject(refusal);
      }
      handler(query);
    };
    return Object.assign(query, { handler: Object.assign(admitted, handler) });
  };
  const lendingInner = (given: unknown) =>
    typeof given === "function" ? (inner: Sql) => given(lend(inner, admit)) : given;

  return new Proxy(tx, {
    apply: (_, __, args) => admitting(tx(...args)),
    get(_, name) {
      const member = Reflect.get(tx, name);
      if (name === "rollback" || name === "prepare")
        return async () => admit(name === "prepare" ? "COMMIT" : "ROLLBACK");
      if (!member || !["unsafe", "file", "batch", "savepoint", "begin"].includes(String(name))) return member;
      return (...args: unknown[]) => {
        if (name === "savepoint" || name === "begin") admit("SAVEPOINT");
        return admitting(member(...args.map(lendingInner)));
      };
    },
  });
}

/** A transaction has no options, but its queries do. This one never runs. */
function timeoutOf(sql: Sql): number {
  return 1000 * (sql.unsafe("").handler?.options?.query_timeout || Infinity);
}

function isSql(db: unknown): db is Sql {
  return typeof db === "function" && hasMethods<Sql>(db, "unsafe");
}

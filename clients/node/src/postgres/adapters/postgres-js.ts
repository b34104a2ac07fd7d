// The adapter for postgres.js. Its queries are lazy, so the work's are admitted when they run, through their `handler`.

import {
  type Admit,
  hasMethods,
  insideTransaction,
  type Library,
  type LockTarget,
  outsideTransaction,
} from "./adapter.js";
import { lendRows } from "./loan.js";
import { type Guard, guardTransaction, type Query } from "./postgres-js-3.js";

interface Sql {
  (...args: unknown[]): unknown;
  /** Only the main object has them. The timeout is in seconds. */
  readonly options?: { query_timeout?: number };
  readonly savepoint?: <T>(body: (tx: Sql) => Promise<T>) => Promise<T>;
  /** Version 3 lacks it. */
  readonly batch?: unknown;
  unsafe(
    text: string,
    ...rest: unknown[]
  ): Query & { values(): Promise<unknown[]>; handler?: { options?: Sql["options"] } };
  begin(body: (tx: Sql) => Promise<void>): Promise<void>;
}

/** What a view of a transaction adds to it, and to its savepoints. */
interface Hooks {
  /** Throws if the query must not run. */
  beforeQuery(query: Query): void;
  /** Returns what stands in for the rows of a cursor. */
  replaceRows?(rows: AsyncIterable<unknown>): unknown;
  /** Returns what stands in for the method `name`, if anything. */
  replace(name: PropertyKey, method: (...args: unknown[]) => unknown): unknown;
}

/** The guarded view of each transaction of version 3. */
const GUARDED = new WeakMap<Sql, Promise<Sql>>();
/** The views. They need no further guard. */
const VIEWS = new WeakSet<Sql>();
/** What `forgiving` has returned for each `sql`. */
const FORGIVING = new WeakMap<Sql, Sql>();

export const postgresJs: Library = {
  name: "postgres.js",
  query: (tx: Sql, text) => tx.unsafe(text),

  adapterOf(db) {
    if (!isSql(db)) return undefined;
    if (db.savepoint) throw insideTransaction();
    if (!db.options) return undefined; // a reserved connection
    return {
      timeZone: "UTC",
      timeoutMs: timeoutOf(db),
      survivesTermination: true,
      runTransaction: (body, admit) =>
        db.begin(async (given) => {
          const tx = await guarded(given);
          await body(lend(tx, admit), (text) => tx.unsafe(text).values());
        }),
    };
  },

  lockTargetOf(tx) {
    if (!isSql(tx)) return undefined;
    if (tx.options) throw outsideTransaction();
    return Promise.resolve(guarded(tx)).then(lockTarget);
  },
};

function lockTarget(tx: Sql): LockTarget {
  const { savepoint } = tx;
  return {
    send: (text) => tx.unsafe(text).values(),
    isOpen: Boolean(savepoint),
    timeoutMs: timeoutOf(tx),
    nest: savepoint && (async (body) => await body(FORGIVING.get(tx) ?? (await forgiving(tx, savepoint)))),
    lend: (admit, use) => use(lend(tx, admit)),
  };
}

/**
 * Returns a `sql` whose failures the library forgets. One on `tx` fails the whole transaction, even if it was caught and
 * rolled back, while one on a savepoint's `sql` counts only until that savepoint's callback has returned.
 *
 * All calls on `tx` share it, and undo their work with a savepoint of their own. The library numbers its savepoints, so
 * one per call would fill `pg_stat_statements` during a large batch.
 */
async function forgiving(tx: Sql, savepoint: NonNullable<Sql["savepoint"]>): Promise<Sql> {
  const inner = await savepoint(async (inner) => inner);
  FORGIVING.set(tx, inner).set(inner, inner);
  return inner;
}

function lend(tx: Sql, admit: Admit): Sql {
  return viewOf(tx, {
    beforeQuery: (query) => admit(query.strings[0] ?? ""),
    replaceRows: (rows) => lendRows(rows, admit), // version 3 ends them without an error when the session ends
    replace(name, method) {
      if (name === "rollback") return async () => admit("ROLLBACK");
      if (name === "prepare") return async () => admit("COMMIT");
      if (name !== "savepoint" && name !== "begin") return undefined;
      return (...args: unknown[]) => {
        admit("SAVEPOINT");
        return method(...args);
      };
    },
  });
}

/** Returns a transaction whose statements fail once it has ended. */
function guarded(tx: Sql): Sql | Promise<Sql> {
  if (tx.batch || VIEWS.has(tx) || !tx.unsafe("").handler) return tx;
  const create = async () => viewOf(tx, hooksOf(await guardTransaction((options) => tx.unsafe("", [], options))));
  return GUARDED.get(tx) ?? (GUARDED.set(tx, create()).get(tx) as Promise<Sql>);
}

function hooksOf(guard: Guard): Hooks {
  return {
    beforeQuery: (query) => guard.admit(query),
    replace(name, method) {
      if (name !== "savepoint") return undefined;
      return async (...args: unknown[]) => {
        if (guard.hasEnded) throw guard.refusal();
        let running: unknown;
        const noting = (given: unknown) => {
          if (typeof given !== "function") return given;
          return (inner: Sql) => {
            running = given(inner);
            return running;
          };
        };
        return await guard.settle(Promise.resolve(method(...args.map(noting))), () => running);
      };
    },
  };
}

function viewOf(tx: Sql, hooks: Hooks): Sql {
  const hooking = (query: unknown) => {
    if (!hasMethods<Query>(query, "handler", "reject")) return query;
    const { handler } = query;
    const hooked = () => {
      try {
        hooks.beforeQuery(query);
      } catch (refusal) {
        return query.reject(refusal);
      }
      handler(query);
    };
    if (hooks.replaceRows) hookCursor(query, hooks.replaceRows);
    return Object.assign(query, { handler: Object.assign(hooked, handler) });
  };
  const withInnerView = (given: unknown) =>
    typeof given === "function" ? (inner: Sql) => given(viewOf(inner, hooks)) : given;

  const view = new Proxy(tx, {
    apply: (_, __, args) => hooking(tx(...args)),
    get(_, name) {
      const member = Reflect.get(tx, name);
      if (!member) return member;
      const makesQueries = ["unsafe", "file", "batch", "savepoint", "begin"].includes(String(name));
      const method = makesQueries ? (...args: unknown[]) => hooking(member(...args.map(withInnerView))) : member;
      return hooks.replace(name, method) ?? method;
    },
  });
  VIEWS.add(view);
  if (FORGIVING.get(tx) === tx) FORGIVING.set(view, view);
  return view;
}

/** With a callback, `cursor` returns the query instead of its rows. */
function hookCursor(query: object, replaceRows: NonNullable<Hooks["replaceRows"]>): void {
  if (!hasMethods<{ cursor(...args: unknown[]): AsyncIterable<unknown> }>(query, "cursor")) return;
  const { cursor } = query;
  query.cursor = (...args) => {
    const rows = cursor.apply(query, args);
    return ("then" in rows ? rows : replaceRows(rows)) as typeof rows;
  };
}

/** A transaction has no options, but its queries do. This one never runs. */
function timeoutOf(sql: Sql): number {
  return 1000 * (sql.unsafe("").handler?.options?.query_timeout || Infinity);
}

function isSql(db: unknown): db is Sql {
  return typeof db === "function" && hasMethods<Sql>(db, "unsafe");
}

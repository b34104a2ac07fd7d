// Puts the guard of postgres-js-3.ts on a connection of kysely-postgres-js, if that runs on postgres.js 3.
//
// # Design
// The dialect keeps its driver in private fields, so only the statements that it creates lead to the connection. Each of
// them is a promise whose constructor assigns `canceller`, and a setter on the prototype sees that. The setter exists only
// during one synchronous call, and for any other driver only once per Kysely instance.
//
// Rejected: asking the server before each statement. That question ends the process if nobody has reopened the connection,
// and Kysely's own ROLLBACK and release would still reach the connection's next user.

import { type Guard, guardTransaction, type Query } from "./postgres-js-3.js";

export interface DialectConnection {
  executeQuery(...args: unknown[]): Promise<{ rows: unknown[] }>;
  streamQuery(...args: unknown[]): unknown;
}

type QueryClass = new (strings: string[], args: [], handler: Query["handler"], cancel: null, options: object) => Query;

/** The prototype of each Kysely instance's statements, or `null` if its driver is not postgres.js 3. */
const PROTOTYPES = new WeakMap<object, object | null>();
const GUARDED = new WeakSet<DialectConnection>();

/** Whether the connections of this Kysely instance may need a guard. */
export function mayNeedGuard(instance: object): boolean {
  return PROTOTYPES.get(instance) !== null;
}

/** Calls `execute`, whose statement waits until the connection has its guard. */
export function executeGuarded<T>(instance: object, connection: DialectConnection, execute: () => T): T {
  if (GUARDED.has(connection) || !mayNeedGuard(instance)) return execute();
  const { result, query } = withQuery(PROTOTYPES.get(instance) ?? Promise.prototype, execute);
  PROTOTYPES.set(instance, query ? Object.getPrototypeOf(query) : null);
  if (!query) return result;

  const { handler } = query;
  const create = (text: string, through: Query["handler"], options = {}) =>
    new (query.constructor as QueryClass)([text], [], through, null, { simple: true, prepare: false, ...options });
  const guarding = guardTransaction((options) => create("", handler, options)).then((guard) => {
    guard.holdUntilRelease(() => create("rollback", () => {}));
    protect(connection, Object.getPrototypeOf(query), guard);
    return guard;
  });
  query.handler = () => guarding.then((guard) => send(query, handler, guard), query.reject);
  return result;
}

/** The dialect creates a connection object for each reservation, so these changes end with that. */
function protect(connection: DialectConnection, prototype: object, guard: Guard): void {
  const { executeQuery, streamQuery } = connection;
  GUARDED.add(connection);
  connection.executeQuery = (...args) => {
    const { result, query } = withQuery(prototype, () => executeQuery.apply(connection, args));
    if (query) query.handler = send.bind(undefined, query, query.handler, guard);
    return result;
  };
  connection.streamQuery = (...args) => {
    if (guard.hasEnded) throw guard.refusal();
    return streamQuery.apply(connection, args);
  };

  // A late release would give the pool a connection that is closed, or is in somebody else's transaction.
  for (const name of Reflect.ownKeys(Object.getPrototypeOf(connection))) {
    if (!["Symbol(release)", "releaseConnection"].includes(String(name))) continue;
    const release = Reflect.get(connection, name);
    Reflect.set(connection, name, () => guard.release(() => release.call(connection)));
  }
}

function send(query: Query, handler: Query["handler"], guard: Guard): void {
  try {
    guard.admit(query);
    handler(query);
  } catch (refusal) {
    query.reject(refusal);
  }
}

/** Also returns the statement of postgres.js 3 that `execute` has created. The library sends it a microtask later. */
function withQuery<T>(prototype: object, execute: () => T): { result: T; query: Query | undefined } {
  let query: Query | undefined;
  Reflect.defineProperty(prototype, "canceller", {
    configurable: true,
    set(value) {
      Object.defineProperty(this, "canceller", { value, writable: true, enumerable: true, configurable: true });
      if (Array.isArray(this.strings)) query = this;
    },
  });
  try {
    return { result: execute(), query };
  } finally {
    Reflect.deleteProperty(prototype, "canceller");
  }
}

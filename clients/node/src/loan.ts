// Lends a fenced transaction to the work, in the form of the user's library, and sees each statement before it is sent.

import { type DrizzleSession, isKyselyBuilder, type Kysely, type PgConnection } from "./drivers.js";
import { type FencepostError, failure } from "./errors.js";

const LEADING_COMMENTS = /^(\s*(--.*|\/\*[\s\S]*?\*\/))*/;
/** A rollback to a savepoint leaves the transaction open. */
const ENDS_TRANSACTION = /^\s*(commit|end|abort|rollback(?!(\s+work|\s+transaction)?\s+to\b))\b/i;
const ONLY_ROLLBACK = /^\s*rollback[\s;]*$/i;

type Work<T> = (transaction: unknown) => Promise<T>;

/** Runs some work with the user's form of the transaction. */
export type Lend = <T>(work: Work<T>) => Promise<T>;

/** A query of `pg` that talks to the server by itself, such as one of `pg-cursor` or `pg-query-stream`. */
interface Cursor {
  /** `pg` calls it at the query's turn, and fails the query with any error that it returns. */
  submit(): Error | undefined;
  close?(then: () => void): void;
  destroy?(): void;
}

/** Lends a client of `pg`, or Drizzle's transaction on that client if there is a `session`. */
export function lendPg<T>(client: PgConnection, session: DrizzleSession | undefined, work: Work<T>): Promise<T> {
  const loan = new Loan();
  const query = (...args: unknown[]) => {
    const text = Object(args[0]).text ?? args[0];
    const isDrizzlesOwn = session && !loan.isOpen && /^(begin|commit|rollback)$/.test(text);
    if (isDrizzlesOwn) return Promise.resolve({ rows: [] });
    try {
      loan.admit(text);
    } catch (refusal) {
      // Our caller may be another callback of pg, where an exception would end the process.
      const callback = args.find((each) => typeof each === "function");
      if (!callback) throw refusal;
      return queueMicrotask(() => callback(refusal));
    }
    if (Object(args[0]).submit) loan.cursors.push(args[0] as Cursor);
    return Reflect.apply(client.query, client, args);
  };
  const refuse = () => {
    throw failure("invalid", "fenced still needs this connection, and gives it back by itself; remove the call");
  };
  const replaced: Record<PropertyKey, unknown> = Object.assign(Object.create(null), {
    query,
    release: refuse,
    end: refuse,
  });
  const lent = new Proxy(client, { get: (target, name) => replaced[name] ?? Reflect.get(target, name) });

  if (!session) return loan.run(work, lent);
  const ownSession: DrizzleSession = Object.create(session, { client: { value: lent } });
  return ownSession.transaction((transaction) => loan.run(work, transaction));
}

/** A plugin could not do this, since compiled queries and `withoutPlugins()` go around it. */
export async function lendKysely<T>(tx: Kysely, work: Work<T>): Promise<T> {
  const loan = new Loan();
  // Kysely's connection has private fields, so its methods must be called on the original.
  const admitting: ProxyHandler<object> = {
    get(connection, name) {
      const member = Reflect.get(connection, name);
      if (typeof member !== "function") return member;
      return (...args: unknown[]) => {
        if (name === "executeQuery" || name === "streamQuery") loan.admit(Object(args[0]).sql);
        return Reflect.apply(member, connection, args);
      };
    },
  };
  const executor = tx.getExecutor();
  const guarded = executor.withConnectionProvider({
    provideConnection: (use) => executor.provideConnection((connection) => use(new Proxy(connection, admitting))),
  });
  // A transaction takes no other executor, except from its own when it makes a copy. Nobody else has `tx`.
  executor.withPlugin = () => guarded;

  const result = await loan.run(work, tx.withPlugin({}));
  if (!isKyselyBuilder(result)) return result;
  throw failure(
    "invalid",
    "the work has returned a query instead of running it, so nothing was committed; add .execute()",
  );
}

/**
 * The time in which the work may send statements. It ends when the work returns, since a statement that it has not
 * awaited could turn our COMMIT into a rollback, or run with the fence of the connection's next user.
 *
 * It also ends if the work tries to end the transaction, as a helper with its own BEGIN and COMMIT does. The statements
 * after that would otherwise be committed, although the call fails.
 */
class Loan {
  isOpen = false;
  /** One that stayed open would hold up our own statements for ever, and so keep the lock. */
  readonly cursors: Cursor[] = [];
  #refusal: FencepostError | undefined;

  async run<T>(work: Work<T>, transaction: unknown): Promise<T> {
    this.isOpen = true;
    try {
      const result = await work(transaction);
      if (this.#refusal) throw this.#refusal;
      return result;
    } catch (error) {
      throw this.#refusal && Object(error).cause === this.#refusal ? this.#refusal : error; // Drizzle wraps it
    } finally {
      this.isOpen = false;
      this.cursors.forEach(close);
    }
  }

  /** Throws unless the statement may be sent. */
  admit(text: string): void {
    if (!this.isOpen) throw workHasEnded();
    if (this.#refusal) throw this.#refusal;
    const keyword = ENDS_TRANSACTION.exec(String(text).replace(LEADING_COMMENTS, ""))?.[1];
    if (!keyword) return;

    const advice = "leave the commit to fenced, and throw or use a savepoint to undo statements";
    this.#refusal = failure("aborted", `the work has sent ${keyword}, so nothing was committed; ${advice}`);
    // A rollback does no harm, and the helper that sends it is about to rethrow an error that says more than ours.
    if (!ONLY_ROLLBACK.test(text)) throw this.#refusal;
  }
}

function close(cursor: Cursor): void {
  if (!cursor.destroy && !cursor.close) return; // it ends by itself
  cursor.submit = workHasEnded; // it may still be waiting for its turn
  if (cursor.destroy) cursor.destroy();
  else cursor.close?.(() => {});
}

function workHasEnded(): FencepostError {
  return failure("invalid", "the fenced work has ended, so this statement was not sent; await it inside the work");
}

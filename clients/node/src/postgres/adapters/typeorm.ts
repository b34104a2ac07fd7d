// The adapter for TypeORM. The work gets an entity manager without the query cache, on a view of our query runner.

import { failure, messageOf, warn } from "../../errors.js";
import {
  type Adapter,
  type Admit,
  hasMethods,
  insideTransaction,
  type Library,
  outsideTransaction,
  type RunTransaction,
  withMembers,
} from "./adapter.js";
import { commitOn, lendPg, pgLockTarget, refuseRelease, sendTo, timeoutOf } from "./pg.js";
import { closeClient, type PgClient } from "./pg-client.js";

interface DataSource {
  readonly options: { type: string; cache?: boolean | { alwaysEnabled?: boolean } };
  readonly driver: { master?: { waitingCount: number } };
  readonly queryResultCache?: unknown;
  createQueryRunner(): QueryRunner;
  createEntityManager(runner?: QueryRunner): Manager;
}

interface Manager {
  readonly dataSource?: DataSource;
  /** The name of `dataSource` before TypeORM 1.0. */
  readonly connection: DataSource;
  readonly queryRunner?: QueryRunner;
  findOneBy: unknown;
  query(text: string): Promise<unknown>;
}

interface QueryRunner {
  readonly manager: Manager;
  readonly isTransactionActive: boolean;
  readonly isReleased: boolean;
  readonly broadcaster: { broadcast(event: string): Promise<void> };
  /** What the user passes to subscribers. */
  data: object;
  connect(): Promise<PgClient>;
  startTransaction(isolationLevel?: string): Promise<void>;
  commitTransaction(): Promise<void>;
  rollbackTransaction(): Promise<void>;
  release(): Promise<void>;
}

export const typeorm: Library = {
  name: "TypeORM",
  query: (tx: Manager, text) => tx.query(text),

  adapterOf(db) {
    const { source, runner: given } = partsOf(db);
    if (!source) return undefined;
    if (given?.isTransactionActive) throw insideTransaction();
    const uncached = withMembers(source, { queryResultCache: undefined });
    const runAt =
      (isolationLevel?: string): RunTransaction =>
      async (body, admit) => {
        const runner = source.createQueryRunner();
        if (given) runner.data = given.data;
        const client = await runner.connect();
        adapter.timeoutMs = timeoutOf(client);
        const lent = lendPg(client, admit);
        const members = { connect: async () => lent, release: refuseRelease, dataSource: uncached };
        const manager = uncached.createEntityManager(withMembers(runner, members));
        Object.assign(members, { manager });
        uncached.createEntityManager(runner); // for subscribers, which may send statements at the commit too

        try {
          await runner.startTransaction(isolationLevel);
          await body(manager, (text) => sendTo(client, text), client);
          await commit(runner, client);
        } catch (error) {
          await rollBack(runner).catch(() => closeClient(client));
          throw error;
        } finally {
          await runner.release();
        }
      };
    const adapter: Adapter = {
      isExhausted: () => Boolean(source.driver.master?.waitingCount),
      runTransaction: runAt(),
      runReadCommitted: runAt("READ COMMITTED"),
    };
    return adapter;
  },

  lockTargetOf(tx) {
    const { source, runner } = partsOf(tx);
    if (!source) return undefined;
    if (!runner?.isTransactionActive) throw outsideTransaction();
    const cachesAll = source.queryResultCache && Object(source.options.cache).alwaysEnabled;
    const cacheFix = cachesAll ? "turn off the cache's `alwaysEnabled`" : undefined;
    return runner.connect().then((client) => ({
      ...pgLockTarget(client, () => runner.isReleased),
      cacheFix,
      announceRollback: (_, rollBack) => announceRollback(runner, rollBack),
      lend(admit, use) {
        const lent = lend(source, runner, client, admit);
        return use(tx === runner ? lent : lent.manager);
      },
    }));
  },
};

/** The copy counts its nested transactions by itself, so one that failed work leaves open is not the caller's to end. */
function lend(source: DataSource, runner: QueryRunner, client: PgClient, admit: Admit): QueryRunner {
  const view = lendPg(client, admit);
  // Subscribers get the caller's runner, as they do at its commit, so `save` must put its `data` there.
  const data = { get: () => runner.data, set: (data: object) => Object.assign(runner, { data }) };
  const queryRunner = Object.create(runner, { data });
  const manager = Object.assign(source.createEntityManager(), { queryRunner });
  return Object.assign(queryRunner, { manager, connect: async () => view, release: refuseRelease });
}

/**
 * Subscribers hear of a nested transaction only if the work has failed, since TypeORM reports the end of a successful one
 * as a commit. They hear of its start too, or one that counts the depth would take the caller's transaction for ended.
 */
async function announceRollback<T>(runner: QueryRunner, rollBack: () => Promise<T>): Promise<T> {
  // As in TypeORM's own `transaction`, the work's error wins over that of a subscriber.
  const announce = (event: string) => runner.broadcaster.broadcast(event).catch(() => {});
  for (const event of ["BeforeTransactionStart", "AfterTransactionStart", "BeforeTransactionRollback"])
    await announce(event);
  return await rollBack().finally(() => announce("AfterTransactionRollback"));
}

/** Subscribers run before and after the COMMIT, and can fail too, so only that statement tells the outcome. */
async function commit(runner: QueryRunner, client: PgClient): Promise<void> {
  let outcome: Promise<unknown> | undefined;
  const query = (text: string, values?: unknown[]) => {
    if (text !== "COMMIT") return client.query(text, values);
    outcome = commitOn(client);
    return outcome;
  };
  runner.connect = async () => withMembers(client, { query });
  const [ended] = await Promise.allSettled([runner.commitTransaction()]);

  if (outcome) {
    await outcome;
    if (ended.status === "rejected")
      warn(`a subscriber has failed after the commit of fenced: ${messageOf(ended.reason)}`);
  } else if (ended.status === "rejected") {
    const problem = `a subscriber or the connection has failed before the commit (${messageOf(ended.reason)})`;
    throw failure("aborted", `${problem}, so nothing was committed`, ended.reason);
  } else {
    const advice = "end each transaction that it starts, as tx.transaction() does";
    throw failure("aborted", `the work has left a nested transaction open, so nothing was committed; ${advice}`);
  }
}

/** Each call ends only one of the nested transactions. */
async function rollBack(runner: QueryRunner): Promise<void> {
  while (runner.isTransactionActive) await runner.rollbackTransaction();
}

function partsOf(given: unknown): { source?: DataSource; runner?: QueryRunner | undefined } {
  if (hasMethods<QueryRunner>(given, "startTransaction", "commitTransaction")) return partsOf(given.manager);
  if (hasMethods<Manager>(given, "findOneBy")) {
    return { ...partsOf(given.dataSource ?? given.connection), runner: given.queryRunner };
  }
  return hasMethods<DataSource>(given, "createQueryRunner") && given.options.type === "postgres"
    ? { source: given }
    : {};
}

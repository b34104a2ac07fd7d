// How Node's `transactionOnce` behaves on a busy server: beside other calls, in its statistics, and after timeouts.

import assert from "node:assert/strict";
import { cpSync } from "node:fs";
import { createRequire } from "node:module";
import { describe, it, type TestContext } from "node:test";
import { createOnceTable, transactionOnce } from "fencepost";
import { connect, inTransaction, type LibraryName, poolOf } from "./libraries.js";
import { Servers } from "./servers.js";

/** One call in 32 prunes. */
const ENOUGH_TO_PRUNE = 200;
const TASKS = 8;
/** The three ways in which a call sends its statements: in scripts, one by one, and in a savepoint of the library. */
const KINDS: LibraryName[] = ["pg", "Kysely", "postgres.js"];
const TIMEOUT_MS = 1500;
const OUTLAST_TIMEOUT = "pg_sleep(2)";

// These take turns, because the calls of a process share the names of their savepoints.
describe("transactionOnce in Node on a busy server", { timeout: 900_000 }, () => {
  it("node: a long run of calls adds few entries to pg_stat_statements, however they end", async (test) => {
    const { url, pool } = await setUp(test, "shared_preload_libraries=pg_stat_statements");
    await pool.query("CREATE EXTENSION pg_stat_statements");
    const works = ["SELECT 1", "SELECT 1", "SELECT 1 / 0", "COMMIT"];
    for (const name of KINDS) {
      const { transaction, send } = await connect(test, name, url, { max: TASKS });
      await inTasks(16, (task, round) =>
        transaction(async (tx) => {
          const call = (key: string) => transactionOnce(tx as never, key, () => send(tx, `${works[round % 4]}`));
          await call(`${name} ${task} ${round}`).catch(() => {});
          await call(`${name} ${task} ${round}`);
        }).catch(() => {}),
      );
    }
    await inTasks(4, async (task) => {
      const client = await pool.connect();
      await client.query("BEGIN");
      const end = () => client.query("SELECT pg_terminate_backend(pg_backend_pid())");
      await assert.rejects(transactionOnce(client, `${task}`, end));
      client.release(true);
    });
    await inTransaction(pool, (tx) => transactionOnce(tx, "last", () => {}));

    const queries: string[] = (await pool.query("SELECT query FROM pg_stat_statements")).rows.map((row) => row.query);
    const names = new Set(queries.flatMap((query) => query.match(/SAVEPOINT fencepost_\w+/) ?? []));
    assert(names.size <= TASKS + 1 && queries.length < 100, queries.join("\n"));
  });

  it("node: a batch in one transaction adds few entries to pg_stat_statements, and survives failed work", async (test) => {
    const { url, pool, entries } = await setUp(test, "shared_preload_libraries=pg_stat_statements");
    await pool.query("CREATE EXTENSION pg_stat_statements");
    const batch = Array.from({ length: 60 }, (_, entry) => entry);
    for (const name of [...KINDS, "postgres.js 3", "Drizzle on postgres.js", "Drizzle on postgres.js 3"] as const) {
      await pool.query("TRUNCATE ledger, fencepost_requests; SELECT pg_stat_statements_reset()");
      const { transaction, send } = await connect(test, name, url, { max: 1 });
      const write = (tx: unknown, entry: number) =>
        transactionOnce(tx as never, `inner ${entry}`, async (own) => {
          await send(own, `INSERT INTO ledger VALUES (${entry})`);
          await send(own, `SELECT 1 / ${entry % 3}`);
        });
      await transaction(async (tx) => {
        for (const entry of batch)
          await transactionOnce(tx as never, `${entry}`, (own) => write(own, entry)).catch(() => {});
      });

      assert.deepEqual(
        await entries(),
        batch.filter((entry) => entry % 3),
        name,
      );
      const { rows } = await pool.query(
        "SELECT query FROM pg_stat_statements WHERE query ~* '^(savepoint|rollback|release)'",
      );
      assert(rows.length < 10, `${name}: ${rows.map((row) => row.query)}`);
    }
  });

  it("node: calls from two copies of the package never have the same savepoint at once", async (test) => {
    const { pool, servers } = await setUp(test);
    cpSync("node_modules/fencepost", `${servers.folder}/copy`, { recursive: true });
    const copy: typeof import("fencepost") = createRequire(import.meta.url)(`${servers.folder}/copy`);
    const savepoints: string[] = [];
    await inTransaction(pool, async (client) => {
      const send = async (text: string) => {
        if (text.startsWith("SAVEPOINT")) savepoints.push(text);
        return (await client.query(text)).rows;
      };
      const nest = async (depth: number): Promise<void> => {
        const once = depth % 2 ? copy.transactionOnce : transactionOnce;
        if (depth < 4) await once(send, `${depth}`, () => nest(depth + 1));
      };
      await nest(0);
    });
    assert.equal(new Set(savepoints).size, 4);
  });

  it("node: at SERIALIZABLE, calls with different keys don't fail each other", async (test) => {
    const { url } = await setUp(test, "default_transaction_isolation=serializable");
    for (const name of KINDS) {
      const { transaction, send } = await connect(test, name, url, { max: TASKS });
      for (let round = 0; round < 5; round++) {
        // All the transactions overlap, and their keys are neighbours in the index.
        const [allWorking, allDone] = [barrier(), barrier()];
        await inTasks(1, (task) =>
          transaction(async (tx) => {
            const work = (own: unknown) => allWorking().then(() => send(own, "INSERT INTO ledger VALUES (1)"));
            await transactionOnce(tx as never, `${name} ${round} ${task}`, (own) => work(own).then(() => {})).finally(
              allDone,
            );
          }),
        );
      }
    }
  });
});

describe("transactionOnce in Node with slow statements", { concurrency: 6, timeout: 900_000 }, () => {
  for (const name of KINDS) {
    it(`node: on ${name}, a timeout of the call's own statement undoes nothing else`, async (test) => {
      const { url, pool, entries } = await setUp(test);
      const { transaction, send } = await connect(test, name, url, { max: 1, query_timeout: TIMEOUT_MS });
      await pool.query(`${triggerFunction(`PERFORM ${OUTLAST_TIMEOUT}`)};
        CREATE TRIGGER a AFTER INSERT ON fencepost_requests FOR EACH ROW WHEN (new.key = 'slow reserve') EXECUTE FUNCTION act();
        CREATE TRIGGER b AFTER UPDATE ON fencepost_requests FOR EACH ROW WHEN (new.key = 'slow keep') EXECUTE FUNCTION act()`);
      const acknowledged: number[] = [];
      await transaction(async (tx) => {
        for (const [entry, key] of ["first", "slow reserve", "slow keep", "held up", "last"].entries()) {
          // The server goes on with this statement, so pg drops the call's first request. postgres.js would cancel it.
          if (key === "held up" && name !== "postgres.js") await assert.rejects(send(tx, "SELECT pg_sleep(3.5)"));
          const called = transactionOnce(tx as never, key, (own) =>
            send(own, `INSERT INTO ledger VALUES (${entry})`).then(() => {}),
          );
          await called.then(
            () => acknowledged.push(entry),
            (error) => assert.match(`${key}: ${error.message}`, /^(slow|held).*timeout/),
          );
        }
      });
      assert.deepEqual(await entries(), acknowledged);
      assert.equal((await pool.query("SELECT FROM fencepost_requests")).rowCount, acknowledged.length);
    });

    it(`node: on ${name}, an error while pruning fails a call only if its transaction is lost`, async (test) => {
      const { url, pool, entries } = await setUp(test);
      const { transaction, send } = await connect(test, name, url, { max: 1, query_timeout: TIMEOUT_MS });
      await pool.query(`CREATE SEQUENCE deletions; ${triggerFunction("NULL")};
        CREATE TRIGGER a BEFORE DELETE ON fencepost_requests FOR EACH ROW EXECUTE FUNCTION act()`);
      const hasPruned = async () => (await pool.query("SELECT is_called FROM deletions")).rows[0].is_called;

      /** Makes calls until one of them has pruned, and notes how each has ended. */
      const callUntilPruning = async (action: string, ends: string[]) => {
        await pool.query(`TRUNCATE ledger, fencepost_requests; ALTER SEQUENCE deletions RESTART;
          INSERT INTO fencepost_requests VALUES ('old', NULL, '0', '2000-01-01');
          ${triggerFunction(`PERFORM nextval('deletions'); ${action}`)}`);
        const calling = Promise.withResolvers<void>();
        const committed = transaction(async (tx) => {
          while (!(await hasPruned()) && !ends.includes("failed") && ends.length < 1000) {
            const work = (own: unknown) => send(own, "INSERT INTO ledger VALUES (1)").then(() => "done");
            ends.push(await transactionOnce(tx as never, `${ends.length}`, work).catch(() => "failed"));
          }
          calling.resolve();
        });
        await committed.finally(() => calling.promise);
      };
      for (const action of ["RAISE 'forbidden'", "PERFORM pg_sleep(3.5)"]) {
        const ends: string[] = [];
        await callUntilPruning(action, ends);
        assert.deepEqual(
          [ends.at(-1), (await entries()).length, await hasPruned()],
          ["done", ends.length, true],
          action,
        );
      }

      // This error comes before the statement's own handler is in place, as a timeout can.
      await pool.query(`CREATE ROLE shop; GRANT ALL ON fencepost_requests, ledger TO shop;
        REVOKE ALL ON LANGUAGE plpgsql FROM PUBLIC; TRUNCATE ledger`);
      await transaction(async (tx) => {
        await send(tx, "SET LOCAL ROLE shop");
        for (let call = 0; call < ENOUGH_TO_PRUNE; call++)
          await transactionOnce(tx as never, `shop/${call}`, () => call);
        await send(tx, "INSERT INTO ledger VALUES (2)");
      });
      assert.deepEqual(await entries(), [2]);

      if (name !== "pg") return;
      const ends: string[] = [];
      await assert.rejects(
        callUntilPruning(`PERFORM ${OUTLAST_TIMEOUT}; PERFORM pg_terminate_backend(pg_backend_pid())`, ends),
      );
      assert.equal(ends.at(-1), "failed");
    });
  }
});

async function setUp(test: TestContext, ...settings: string[]) {
  const servers = new Servers(test);
  const { url } = await servers.postgres(...settings);
  const pool = poolOf(url, { max: TASKS, idleTimeoutMillis: 0 });
  await pool.query("CREATE TABLE ledger (entry int)");
  await createOnceTable(pool);
  const entries = async (): Promise<number[]> =>
    (await pool.query("SELECT entry FROM ledger ORDER BY 1")).rows.map((row) => row.entry);
  return { servers, url, pool, entries };
}

async function inTasks(rounds: number, act: (task: number, round: number) => Promise<unknown>): Promise<void> {
  const run = async (_: unknown, task: number) => {
    for (let round = 0; round < rounds; round++) await act(task, round);
  };
  await Promise.all(Array.from({ length: TASKS }, run));
}

/** Returns a function that waits until each task has called it. */
function barrier(): () => Promise<void> {
  const { promise, resolve } = Promise.withResolvers<void>();
  let arrivals = 0;
  return () => {
    if (++arrivals === TASKS) resolve();
    return promise;
  };
}

function triggerFunction(action: string): string {
  return `CREATE OR REPLACE FUNCTION act() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN ${action}; RETURN old; END $$`;
}

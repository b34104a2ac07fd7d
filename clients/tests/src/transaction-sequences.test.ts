// A call of `transactionOnce` never undoes anything but its own work, and never revives an aborted transaction. Each
// transaction here takes steps that are drawn from a seed, while a model notes what must be there after the commit.

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { describe, it, type TestContext } from "node:test";
import { inspect } from "node:util";
import { createOnceTable, type TransactionOnceOptions, transactionOnce } from "fencepost";
import pg from "pg";
import { connect, LIBRARY_NAMES, type Library, type LibraryName, poolOf } from "./libraries.js";
import { eventually, Servers } from "./servers.js";

const SEEDS = Array.from({ length: 30 }, (_, seed) => seed);
const MAX_DEPTH = 3;
const DECLINED = new Error("declined");
const CANCELLED = new Error("cancelled");
const FAILING = "SELECT 1 / 0";
const IS_ABORTED = (error: unknown) => /25P02|transaction is aborted/.test(inspect(error, { depth: 5 }));
const noWork = (): never => assert.fail("the work has run");

describe("sequences of transactionOnce in Node", { concurrency: 3, timeout: 900_000 }, () => {
  for (const name of LIBRARY_NAMES) {
    it(`node: on ${name}, exactly the acknowledged work of a sequence of calls is committed`, async (test) => {
      const world = await setUp(test, name);
      for (const seed of SEEDS) {
        const sequence = new Sequence(world, seed);
        await sequence.run().catch((cause) => {
          throw new Error(`the seed ${seed} has failed after these steps:\n${sequence.log.join("\n")}`, { cause });
        });
      }
      await cancelBesideWrite(world);
      await outliveTransaction(world);
    });
  }
});

interface World {
  name: LibraryName;
  library: Library;
  pool: pg.Pool;
}

/** Another transaction is doing the work of the key `busy` throughout. */
async function setUp(test: TestContext, name: LibraryName): Promise<World> {
  const { url } = await new Servers(test).postgres();
  const pool = poolOf(url, { max: 1 });
  await pool.query("CREATE TABLE ledger (entry int)");
  await createOnceTable(pool);
  const other = new pg.Client(url).on("error", () => {});
  await other.connect();
  await other.query("BEGIN");
  await transactionOnce(other, "busy", () => {});
  return { name, pool, library: await connect(test, name, url, { max: 1 }) };
}

interface Model {
  entries: number[];
  /** A key has no result while its work runs. */
  keys: Map<string, { payload: number; result?: number }>;
}

class Sequence {
  readonly log: string[] = [];
  #model: Model = { entries: [], keys: new Map() };
  #draws = 0;

  constructor(
    private readonly world: World,
    private readonly seed: number,
  ) {}

  async run(): Promise<void> {
    const { library, pool } = this.world;
    // One of the keys that the calls use has expired.
    await pool.query(`DELETE FROM ledger; DELETE FROM fencepost_requests;
      INSERT INTO fencepost_requests VALUES ('key 0', NULL, '0', now() - interval '1 hour')`);
    const endsAborted = this.#draw(5) === 0;
    let hasEnded = false;
    const committed = library.transaction(async (tx) => {
      await this.#steps(tx, 0, 8);
      if (endsAborted) await this.#abort(tx);
      hasEnded = true;
    });
    // Some libraries report that the commit has become a rollback.
    await committed.catch((error) => (endsAborted && hasEnded ? undefined : Promise.reject(error)));

    const { entries, keys } = endsAborted ? { entries: [], keys: new Map() } : this.#model;
    assert.deepEqual(await entriesOf(this.world), entries);
    const stored = await pool.query("SELECT key, result FROM fencepost_requests WHERE kept_until > now()");
    assert.deepEqual(
      new Map(stored.rows.map(({ key, result }) => [key, Number(result)])),
      new Map(keys.entries().map(([key, { result }]) => [key, result])),
    );
  }

  async #steps(tx: unknown, depth: number, count = this.#draw(4)): Promise<void> {
    const flat = [this.#write, this.#write, this.#refusedCall];
    const nesting = [this.#call, this.#call, this.#call, this.#rawSavepoint, this.#librarySavepoint];
    for (let index = 0; index < count; index++) {
      const step = this.#pick(depth < MAX_DEPTH ? [...flat, ...nesting] : flat);
      this.log.push(`${"  ".repeat(depth)}${step.name}`);
      await step.call(this, tx, depth);
    }
  }

  async #write(tx: unknown, _depth?: number): Promise<void> {
    const entry = this.#draws++;
    await this.world.library.send(tx, `INSERT INTO ledger VALUES (${entry})`);
    this.#model.entries.push(entry);
  }

  async #call(tx: unknown, depth: number): Promise<void> {
    const [key, payload, result] = [`key ${this.#draw(6)}`, Number(this.#draw(4) === 0), this.#draws];
    const before = structuredClone(this.#model);
    const known = before.keys.get(key);
    if (known) {
      const called = once(this.world, tx, key, { payload }, noWork);
      if (known.result === undefined) await assert.rejects(called, /inside its own work/);
      else if (known.payload !== payload) await assert.rejects(called, { httpStatus: 422 });
      else assert.equal(await called, known.result);
      return;
    }

    const ending = this.#pick(["return", "return", "return", "throw", "fail", "swallow"]);
    this.log.push(`${"  ".repeat(depth)}(${key}, ${ending})`);
    const called = once(this.world, tx, key, { payload }, async (own) => {
      this.#model.keys.set(key, { payload });
      await this.#write(own);
      await this.#steps(own, depth + 1);
      if (ending === "throw") throw DECLINED;
      if (ending === "fail") await this.world.library.send(own, FAILING);
      if (ending === "swallow") await this.#abort(own);
      return result;
    });
    if (ending === "return") {
      assert.equal(await called, result);
      this.#model.keys.set(key, { payload, result });
    } else {
      const expected = { throw: /declined/, fail: /division by zero/, swallow: /caught a database error/ }[ending];
      await assert.rejects(called, (error) => Boolean(expected?.test(inspect(error))));
      this.#model = before;
    }
  }

  async #refusedCall(tx: unknown): Promise<void> {
    const call = (key: string, options: TransactionOnceOptions) => once(this.world, tx, key, options, noWork);
    const signal = AbortSignal.timeout(this.#draw(10));
    await this.#pick([
      () => assert.rejects(call("busy", { waitMs: this.#draw(2) }), { httpStatus: 409 }),
      () => assert.rejects(call("busy", { waitMs: 10, signal }), { name: /^(Timeout|Busy)Error$/ }),
      () => assert.rejects(call("new", { signal: AbortSignal.abort(CANCELLED) }), CANCELLED),
      () => assert.rejects(call("new", { table: "missing" }), /createOnceTable/),
    ])();
  }

  async #rawSavepoint(tx: unknown, depth: number): Promise<void> {
    const send = (text: string) => this.world.library.send(tx, `${text} mine_${depth}`);
    // There, only the library's own savepoints contain a failure.
    const mayFail = !/^(Drizzle on )?postgres.js/.test(this.world.name);
    const ending = this.#pick(["release", "leave open", "roll back", ...(mayFail ? ["fail"] : [])]);
    const before = structuredClone(this.#model);
    await send("SAVEPOINT");
    await this.#steps(tx, depth + 1);
    if (ending === "release") await send("RELEASE SAVEPOINT");
    if (ending === "release" || ending === "leave open") return;
    if (ending === "fail") await this.#abort(tx);
    await send("ROLLBACK TO SAVEPOINT");
    this.#model = before;
  }

  async #librarySavepoint(tx: unknown, depth: number): Promise<void> {
    const nest = nestingOf(tx);
    if (!nest) return await this.#rawSavepoint(tx, depth);
    const ending = this.#pick(["return", "throw", "fail"]);
    const before = structuredClone(this.#model);
    const nested = nest(async (inner) => {
      await this.#steps(inner, depth + 1);
      if (ending === "fail") await this.#abort(inner);
      if (ending !== "return") throw DECLINED;
    });
    if (ending === "return") return void (await nested);
    await assert.rejects(nested, DECLINED);
    this.#model = before;
  }

  /** Lets a statement fail, and checks that calls leave the transaction aborted. */
  async #abort(tx: unknown): Promise<void> {
    await assert.rejects(this.world.library.send(tx, FAILING));
    for (const key of ["new", `key ${this.#draw(6)}`]) {
      await assert.rejects(once(this.world, tx, key, {}, noWork), IS_ABORTED);
      await assert.rejects(this.world.library.send(tx, "SELECT 1"), IS_ABORTED);
    }
  }

  #pick<T>(choices: T[]): T {
    return choices[this.#draw(choices.length)] as T;
  }

  #draw(limit: number): number {
    return (
      createHash("sha256")
        .update(`${this.seed} ${this.#draws++}`)
        .digest()
        .readUInt32BE() % limit
    );
  }
}

/** Returns the library's own way to run something in a savepoint, if it has one. */
function nestingOf(handle: unknown): ((body: (inner: unknown) => Promise<void>) => Promise<unknown>) | undefined {
  const tx = Object(handle);
  if (tx.withoutPlugins) return undefined; // Kysely
  if (tx.afterCommit && tx.parent) return undefined; // Sequelize can give this savepoint the name of its parent
  if (tx.afterCommit) return (body) => tx.sequelize.transaction({ transaction: tx }, body);
  const method = ["$transaction", "transaction", "savepoint", "tx"].find((name) => typeof tx[name] === "function");
  return method ? (body) => tx[method](body) : undefined;
}

/** The caller's own statement lands inside the savepoint of a call that is waiting. */
async function cancelBesideWrite(world: World): Promise<void> {
  const { library, pool } = world;
  await pool.query("DELETE FROM ledger");
  await library.transaction(async (tx) => {
    const cancel = new AbortController();
    const cancelled = assert.rejects(once(world, tx, "busy", { signal: cancel.signal }, noWork), CANCELLED);
    await eventually(async () => Boolean((await pool.query("SELECT FROM pg_locks WHERE NOT granted")).rowCount));
    await library.send(tx, "INSERT INTO ledger VALUES (1)");
    cancel.abort(CANCELLED);
    await cancelled;
  });
  assert.deepEqual(await entriesOf(world), [1]);
}

/** The caller rolls back during the work, which goes on while the connection serves another call. */
async function outliveTransaction(world: World): Promise<void> {
  const { library, pool } = world;
  const goOn = [() => {}, () => Promise.reject(DECLINED), (tx: unknown) => library.send(tx, "DELETE FROM ledger")];
  for (const [index, rest] of goOn.entries()) {
    await pool.query("DELETE FROM ledger");
    const [working, resumed] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()];
    let late: Promise<unknown> = Promise.resolve();
    const abandoned = library.transaction(async (tx) => {
      late = once(world, tx, "late", {}, (own) =>
        Promise.try(working.resolve).then(() => resumed.promise.then<unknown>(() => rest(own))),
      );
      await working.promise;
      throw DECLINED;
    });
    await assert.rejects(abandoned, DECLINED);

    const next = library.transaction((tx) =>
      once(world, tx, `next ${index}`, {}, async (own) => {
        await library.send(own, "INSERT INTO ledger VALUES (1)");
        resumed.resolve();
        await assert.rejects(late);
      }),
    );
    await next;
    assert.deepEqual(await entriesOf(world), [1]);
  }
}

function once(
  { library }: World,
  on: unknown,
  key: string,
  options: TransactionOnceOptions,
  work: (tx: unknown) => unknown,
) {
  const target = library.lockable(on);
  // The manual's adapter gets a function.
  return transactionOnce(target, key, options, (own) => work(target === on ? own : { query: own }));
}

async function entriesOf({ pool }: World): Promise<number[]> {
  return (await pool.query("SELECT entry FROM ledger ORDER BY 1")).rows.map((row) => row.entry);
}

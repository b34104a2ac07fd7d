// The table of ordinary-programs.test.ts. Its programs come from users' reports and from each library's own guide.

import "reflect-metadata";
import { AsyncLocalStorage } from "node:async_hooks";
import { PrismaPg } from "@prisma/adapter-pg";
import { Exclude, instanceToPlain } from "class-transformer";
import { drizzle } from "drizzle-orm/node-postgres";
import { pgTable, serial, text } from "drizzle-orm/pg-core";
import { type Database, transactionOnce } from "fencepost";
import knex, { type Knex } from "knex";
import { CamelCasePlugin, type Generated, Kysely, PostgresDialect } from "kysely";
import type pg from "pg";
import postgres from "postgres";
import { BehaviorSubject, defer, mergeMap, take } from "rxjs";
import { DataTypes, Sequelize, type Transaction } from "sequelize";
import { DataSource, type EntityManager, EntitySchema, type EntitySubscriberInterface } from "typeorm";
import { Prisma, PrismaClient } from "../drivers/generated/prisma/client.js";
import { inTransaction, withUserFirst } from "./libraries.js";

export type Call = "withLock" | "once" | "transactionOnce" | "fenced" | "transactionLock";
export type Work<Tx = never> = (tx: Tx) => unknown;

/** A library's database object, and its own way to run a transaction. */
export interface Handle {
  db: Database;
  transaction(body: (tx: never) => unknown): Promise<unknown>;
}

interface Kit {
  url: string;
  pool: pg.Pool;
  /** Runs `work` in a transaction, with or without one of our calls. */
  call(handle: Handle, work: Work): Promise<unknown>;
}

export interface Program {
  run(kit: Kit): Promise<unknown>;
  /** What it returns without a call. */
  sees: unknown;
  /** What it returns instead under some calls, on purpose. */
  except?: Partial<Record<Call, unknown>>;
}

/** These two give every caller the result's JSON form. */
const asJson = (seen: unknown) => ({ once: seen, transactionOnce: seen });

const DECLINED = new Error("declined");

class User {
  readonly id = 7;
  readonly #hash = "secret";
  constructor(calls: string[]) {
    Object.defineProperty(this, "calls", { value: calls });
  }
  get passwordHash(): string {
    Object(this).calls.push("passwordHash");
    return this.#hash;
  }
  get next(): undefined {
    return void Object(this).calls.push("next");
  }
}

class Member {
  id = 7;
  @Exclude() password = "secret";
}

export const PROGRAMS: Record<string, Program> = {
  "a response has an instance's own fields, and no getter runs": {
    async run(kit) {
      const calls: string[] = [];
      const user = await onPg(kit, () => new User(calls));
      return [JSON.stringify(user), calls];
    },
    sees: ['{"id":7}', []],
  },
  "a response has what toJSON returns": {
    run: async (kit) => JSON.stringify(await onPg(kit, () => [new Date(0), new URL("http://a/"), Buffer.from("a")])),
    sees: '["1970-01-01T00:00:00.000Z","http://a/",{"type":"Buffer","data":[97]}]',
  },
  "a Date, a bigint and a large double": {
    run: (kit) => onPg(kit, () => [new Date(0), 1n, 2 ** 60]),
    sees: [new Date(0), 1n, 2 ** 60],
    except: asJson(["1970-01-01T00:00:00.000Z", "1", 2 ** 60]),
  },
  "NestJS's serializer inside the work": {
    run: (kit) => onPg(kit, () => instanceToPlain(new Member())),
    sees: { id: 7 },
  },
  "NestJS's serializer after the work": {
    run: async (kit) => instanceToPlain(await onPg(kit, () => new Member())),
    sees: { id: 7 },
    except: asJson({ id: 7, password: "secret" }),
  },
  "an Observable, and one that is piped from a Subject": {
    async run(kit) {
      const charge = async (token: string) => `charged with ${token}`;
      const piped = new BehaviorSubject("a token").pipe(take(1), mergeMap(charge));
      return [await onPg(kit, () => defer(() => charge("a card"))), await onPg(kit, () => piped)];
    },
    sees: ["charged with a card", "charged with a token"],
  },
  "whatever the work throws arrives unchanged, and undoes its writes": {
    async run(kit) {
      const arrived = [];
      for (const thrown of [Object.freeze(new RangeError()), { status: 402 }, "declined", null, undefined]) {
        const work = (tx: pg.PoolClient) => tx.query("INSERT INTO authors DEFAULT VALUES").then(() => raise(thrown));
        arrived.push(await onPg(kit, work).catch((error) => error === thrown));
      }
      return arrived;
    },
    sees: [true, true, true, true, true],
  },
  "pg: the server's error, and that of an AbortSignal": {
    run: async (kit) => [
      await onPg(kit, (tx) => tx.query("SELECT 1 / 0")).catch(({ code }) => code),
      await onPg(kit, () => AbortSignal.abort().throwIfAborted()).catch(({ name }) => name),
    ],
    sees: ["22012", "AbortError"],
  },
  "AsyncLocalStorage has each caller's value, in the work and after it": {
    run(kit) {
      const tenant = new AsyncLocalStorage<string>();
      const work = (tx: pg.PoolClient) => tx.query("SELECT").then(() => tenant.getStore());
      const serve = async () => [await onPg(kit, work), tenant.getStore()].join();
      return Promise.all(["ann", "bob"].map((name) => tenant.run(name, serve)));
    },
    sees: ["ann,ann", "bob,bob"],
  },
  "signals have only the program's own handlers": {
    run: (kit) => onPg(kit, () => ["SIGHUP", "SIGQUIT", "SIGPIPE", "SIGINT", "SIGTERM"].map(handlersOf)),
    sees: ["SIGHUP", "SIGQUIT", "SIGPIPE", "SIGINT", "SIGTERM"].map(handlersOf),
  },

  "Drizzle: a default, a nested rollback and the logger": {
    async run({ pool, call }) {
      const authors = pgTable("authors", { id: serial("id"), name: text("name").$defaultFn(() => "ann") });
      const logged: string[] = [];
      const db = drizzle(pool, { logger: { logQuery: (text) => /^insert/.test(text) && logged.push("insert") } });
      const transaction = (body: Work) => db.transaction(async (tx) => body(tx as never));
      const rows = await call({ db, transaction }, async (tx: Parameters<Parameters<typeof db.transaction>[0]>[0]) => {
        const undone = tx.transaction((tx) => tx.insert(authors).values({ name: "bob" }).then(tx.rollback));
        await undone.catch(() => {});
        return await tx.insert(authors).values({}).returning();
      });
      return [rows, logged];
    },
    sees: [[{ id: 2, name: "ann" }], ["insert", "insert"]],
  },
  "Kysely: a plugin": {
    run({ pool, call }) {
      type Tables = { books: { id: Generated<number>; authorId: number | null } };
      const db = new Kysely<Tables>({ dialect: new PostgresDialect({ pool }), plugins: [new CamelCasePlugin()] });
      const transaction = (body: Work) => db.transaction().execute(async (tx) => body(tx as never));
      return call({ db, transaction }, (tx: typeof db) =>
        tx.insertInto("books").values({ authorId: null }).returning("authorId").execute(),
      );
    },
    sees: [{ authorId: null }],
  },
  "postgres.js: a transform, a fragment and a failed savepoint": {
    async run({ url, call }) {
      const db = postgres(url, { transform: postgres.camel });
      await using _ = closing(() => db.end());
      const transaction = (body: Work) => db.begin(async (tx) => body(tx as never));
      return await call({ db, transaction }, async (tx: postgres.TransactionSql) => {
        await tx.savepoint((tx) => tx`SELECT 1 / 0`).catch(() => {});
        return [...(await tx`INSERT INTO books ${tx({ authorId: null })} ${tx`RETURNING author_id`}`)];
      });
    },
    sees: [{ authorId: null }],
  },
  "Prisma: extensions of models, queries and results": {
    async run({ pool, call }) {
      const heard: string[] = [];
      const db = new PrismaClient({ adapter: new PrismaPg(pool) }).$extends({
        model: {
          order: {
            async exists(id: number): Promise<boolean> {
              return (await Object(Prisma.getExtensionContext(this)).count({ where: { id } })) > 0;
            },
          },
        },
        query: { $allModels: { $allOperations: ({ operation, args, query }) => note(heard, operation, query(args)) } },
        result: { order: { isFree: { needs: { total: true }, compute: ({ total }) => total === 0 } } },
      });
      const transaction = (body: Work) => db.$transaction(async (tx) => body(tx as never), { timeout: 60_000 });
      const found = await call({ db, transaction }, async (tx: typeof db) => [
        await tx.order.exists(1),
        await tx.order.findUnique({ where: { id: 1 } }),
      ]);
      return [JSON.stringify(found), heard];
    },
    sees: ['[true,{"id":1,"total":0,"isFree":true}]', ["count", "findUnique"]],
  },

  "Knex: events, a nested transaction and executionPromise": {
    async run({ url, call }) {
      await using handle = openKnex(url);
      const heard: string[] = [];
      handle.db.on("query", ({ method }) => method === "insert" && heard.push("db: query"));
      handle.db.on("query-error", ({ code }) => heard.push(`db: ${code}`));
      await call(handle, async (tx: Knex.Transaction) => {
        tx.on("query", ({ method }) => method === "insert" && heard.push("tx: query"));
        void tx.executionPromise.then(() => heard.push("commit"));
        await tx.transaction((tx) => tx.raw("SELECT 1 / 0")).catch(() => {});
        await tx("authors").insert({ name: "ann" });
        heard.push("returns");
      });
      await handle.db.raw("SELECT");
      return heard;
    },
    sees: ["db: 22012", "db: query", "tx: query", "returns", "commit"],
  },
  "Knex: executionPromise rejects for failed work, although the caller commits": {
    async run({ url, call }) {
      await using handle = openKnex(url);
      const heard = Promise.withResolvers();
      await failInside(call, handle, (tx: Knex.Transaction) => {
        heard.resolve(tx.executionPromise.then(String, ({ message }) => message));
      });
      return await heard.promise;
    },
    sees: "declined",
  },

  "Sequelize: hooks, an association and a virtual field": {
    async run({ url, call }) {
      await using handle = openSequelize(url);
      const { Author, Book, heard } = handle;
      const author = await call(handle, async (transaction: Transaction) => {
        await Author.create({ name: "ann", books: [{ title: "a" }] }, { transaction, include: Book });
        heard.push("returns");
        return await Author.findOne({ transaction, include: { model: Book, attributes: ["title"] } });
      });
      return [JSON.stringify(author), heard];
    },
    sees: ['{"shout":"ANN","id":1,"name":"ann","books":[{"title":"a"}]}', ["created ann", "returns", "committed ann"]],
  },
  "Sequelize: no afterCommit for failed work, although the caller commits": {
    async run({ url, call }) {
      await using handle = openSequelize(url);
      await failInside(call, handle, (transaction: Transaction) =>
        handle.Author.create({ name: "ann" }, { transaction }),
      );
      return handle.heard;
    },
    sees: ["created ann"],
  },
  "Sequelize: no afterCommit for a failed transactionOnce inside the work": {
    async run({ url, call }) {
      await using handle = openSequelize(url);
      const work = (transaction: Transaction) =>
        handle.Author.create({ name: "ann" }, { transaction }).then(() => raise(DECLINED));
      await call(handle, (tx: Transaction) => transactionOnce(tx, "inner", work).catch(() => {}));
      return handle.heard;
    },
    sees: ["created ann"],
  },
  "Sequelize: afterCommit when the COMMIT fails": {
    async run({ url, call }) {
      await using handle = openSequelize(url);
      const work = async (transaction: Transaction) => {
        for (const name of ["ann", "ann"]) await handle.Author.create({ name }, { transaction });
      };
      await call(handle, work).catch(() => {});
      return handle.heard.includes("committed ann");
    },
    // Sequelize runs these hooks whatever the COMMIT has done. We can prevent that only where the commit is ours.
    sees: true,
    except: { fenced: false },
  },

  "TypeORM: a subscriber gets the data of save and of the query runner": {
    async run({ url, call }) {
      await using source = await openTypeOrm(url, {
        beforeInsert: ({ entity, queryRunner }) => void Object.assign(entity, { editor: queryRunner.data.user }),
      });
      const runner = source.db.createQueryRunner();
      await using _ = closing(() => runner.release());
      runner.data = { user: "caller" };
      return await call(handleOf(runner.manager), async (tx: EntityManager) => {
        const saved = [
          await tx.save(AUTHOR, { name: "a" }),
          await tx.save(AUTHOR, { name: "b" }, { data: { user: "save" } }),
        ];
        Object.assign(Object(tx.queryRunner), { data: { user: "work" } });
        return [...saved, await tx.save(AUTHOR, { name: "c" })].map((author) => Object(author).editor);
      });
    },
    sees: ["caller", "save", "work"],
  },
  "TypeORM: a cascade, a lazy relation, and events that are published at the commit": {
    async run({ url, call }) {
      const heard: string[] = [];
      await using handle = await openTypeOrm(url, publisherTo(heard));
      const titles = await call(handle, async (tx: EntityManager) => {
        await tx.save(AUTHOR, { name: "ann", books: [{ title: "a" }] });
        const book = await tx.findOneByOrFail(BOOK, { id: 1 });
        heard.push("returns");
        return [book.title, (await book.author)?.name];
      });
      return [titles, heard];
    },
    sees: [
      ["a", "ann"],
      ["returns", "published ann", "published a"],
    ],
  },
  "TypeORM: a subscriber hears of the rollback of failed work, although the caller commits": {
    async run({ url, call }) {
      const heard: string[] = [];
      await using handle = await openTypeOrm(url, publisherTo(heard));
      await failInside(call, handle, (tx: EntityManager) => tx.save(AUTHOR, { name: "ann" }));
      return heard;
    },
    sees: ["rolling back 1 rows", "rolled back to 0 rows"],
  },
  "TypeORM: the transactions that a subscriber hears of": {
    async run({ url, call }) {
      const heard: string[] = [];
      await using handle = await openTypeOrm(url, {
        afterTransactionStart: () => void heard.push("start"),
        afterTransactionCommit: () => void heard.push("commit"),
      });
      await call(handle, () => heard.push("work"));
      return heard;
    },
    sees: ["start", "work", "commit"],
    except: { fenced: ["start", "commit", "start", "work", "commit"] }, // the first one advances the fences
  },
};

function onPg({ pool, call }: Kit, work: Work<pg.PoolClient>): Promise<unknown> {
  return call({ db: pool, transaction: (body) => inTransaction(pool, async (tx) => body(tx as never)) }, work);
}

/** Runs `work`, which then fails. If a call has undone it within the transaction, that transaction still commits. */
async function failInside(call: Kit["call"], { db, transaction }: Handle, work: Work): Promise<void> {
  let own: unknown;
  let isUndone = false;
  const forgiving = (body: Work) =>
    transaction(async (tx) => {
      own = tx;
      return await Promise.try(body, tx).catch((error) => (isUndone ? undefined : raise(error)));
    });
  const failing = async (tx: never) => {
    await work(tx);
    isUndone = tx !== own; // only transactionOnce lends the work a view
    throw DECLINED;
  };
  await call({ db, transaction: forgiving }, failing).catch((error) => error === DECLINED || raise(error));
}

function openKnex(url: string) {
  const db = knex({ client: "pg", connection: url });
  const transaction = (body: Work) => db.transaction(async (tx) => body(tx as never));
  return { db, transaction, ...closing(() => db.destroy()) };
}

function openSequelize(url: string) {
  const db = new Sequelize(withUserFirst(url), { logging: false, define: { timestamps: false } });
  const Author = db.define("author", {
    name: DataTypes.TEXT,
    shout: {
      type: DataTypes.VIRTUAL,
      get() {
        return this.getDataValue("name").toUpperCase();
      },
    },
  });
  const Book = db.define("book", { title: DataTypes.TEXT });
  Author.hasMany(Book, { foreignKey: "author_id" });

  const heard: string[] = [];
  Author.afterCreate((author, { transaction }) => {
    heard.push(`created ${author.get("name")}`);
    transaction?.afterCommit(() => void heard.push(`committed ${author.get("name")}`));
  });
  const transaction = (body: Work) => db.transaction(async (tx) => body(tx as never));
  return { db, transaction, Author, Book, heard, ...closing(() => db.close()) };
}

class Book {
  declare id: number;
  declare title: string;
  declare author?: Promise<{ name: string }>;
}

const ID = { type: "int", primary: true, generated: true } as const;
const AUTHOR = new EntitySchema<{ id: number; name: string; editor: string; books: Book[] }>({
  name: "authors",
  columns: { id: ID, name: { type: "text" }, editor: { type: "text", nullable: true } },
  relations: { books: { type: "one-to-many", target: "Book", inverseSide: "author", cascade: true } },
});
const BOOK = new EntitySchema<Book>({
  name: "Book",
  tableName: "books",
  target: Book,
  columns: { id: ID, title: { type: "text" } },
  relations: { author: { type: "many-to-one", target: "authors", joinColumn: { name: "author_id" }, lazy: true } },
});

async function openTypeOrm(url: string, subscriber: EntitySubscriberInterface) {
  const db = await new DataSource({ type: "postgres", url, entities: [AUTHOR, BOOK] }).initialize();
  db.subscribers.push(subscriber);
  return { ...handleOf(db.manager), db, ...closing(() => db.destroy()) };
}

function handleOf(db: EntityManager): Handle {
  return { db, transaction: (body) => db.transaction(async (tx) => body(tx as never)) };
}

/** Queues an event for each insert, by its query runner, and publishes the queue at the commit. */
function publisherTo(heard: string[]): EntitySubscriberInterface {
  const queues = new WeakMap<object, string[]>();
  return {
    afterInsert({ entity, queryRunner }) {
      queues.set(queryRunner, [...(queues.get(queryRunner) ?? []), `published ${entity.name ?? entity.title}`]);
    },
    afterTransactionCommit: ({ queryRunner }) => void heard.push(...(queues.get(queryRunner) ?? [])),
    async beforeTransactionRollback({ manager }) {
      heard.push(`rolling back ${await manager.count(AUTHOR)} rows`);
    },
    async afterTransactionRollback({ manager, queryRunner }) {
      queues.delete(queryRunner);
      heard.push(`rolled back to ${await manager.count(AUTHOR)} rows`);
    },
  };
}

function closing(close: () => Promise<unknown>): AsyncDisposable {
  return { [Symbol.asyncDispose]: async () => void (await close()) };
}

function handlersOf(signal: string): number {
  return process.listenerCount(signal);
}

function note<T>(heard: string[], event: string, result: T): T {
  heard.push(event);
  return result;
}

function raise(error: unknown): never {
  throw error;
}

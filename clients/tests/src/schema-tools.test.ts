// Follows "Create the table of keys" of docs/languages/node-databases.md with each schema tool, and then runs the tool's
// ordinary commands. Those that can ask before they drop a table are told to go ahead.

import assert from "node:assert/strict";
import { mkdirSync, mkdtempSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { dirname, resolve } from "node:path";
import { describe, it, type TestContext } from "node:test";
import { Migrator as MikroMigrator } from "@mikro-orm/migrations";
import { defineEntity, MikroORM, p } from "@mikro-orm/postgresql";
import { createOnceTable, fenceTable, migrate, transactionOnce, unfenceTable } from "fencepost";
import knex from "knex";
import { Kysely, PostgresDialect, sql } from "kysely";
import { type Migration, Migrator } from "kysely/migration";
import { DataTypes, Sequelize } from "sequelize";
import { keepFencepost } from "../drivers/schema-tool-MikroORM.js";
import { up } from "../drivers/schema-tool-Sequelize.js";
import { connect, inTransaction, LIBRARY_NAMES, poolOf, withUserFirst } from "./libraries.js";
import { eventually, run, Servers } from "./servers.js";
import { warningsOf } from "./shop.js";

const SLOW = { skip: !process.env.ALL_CLIENT_TESTS && "needs scripts/testing/test-clients --all" };
const TABLE_SQL = readFileSync("once-table.sql", "utf8");

/** A command that gives the table `orders` these columns besides its id. */
type Command = (columns: string[]) => Promise<unknown>;

interface Tool {
  /** Follows the recipe. */
  createTable(): Promise<unknown>;
  commands: Record<string, Command>;
}

const TOOLS: [name: string, setUp: (project: Project) => Tool | Promise<Tool>, options?: typeof SLOW][] = [
  ["drizzle-kit", drizzleKit],
  ["drizzle-kit 1.0", drizzleKit1, SLOW],
  ["Prisma Migrate", prismaMigrate, SLOW],
  ["TypeORM", typeOrm, SLOW],
  ["Sequelize", sequelize],
  ["MikroORM", mikroOrm],
  ["Knex", knexMigrations],
  ["Kysely", kyselyMigrations],
];

describe("the manual's schema tools", { concurrency: 2, timeout: 900_000 }, () => {
  for (const [name, setUp, options = {}] of TOOLS) {
    it(`recipe: ${name} creates the table of keys, and keeps it, empty or not`, options, async (test) => {
      const { url } = await new Servers(test).postgres();
      const pool = poolOf(url, { max: 1 });
      const column = async (sql: string) => (await pool.query({ text: sql, rowMode: "array" })).rows.flat();
      const order = (work: () => string) => inTransaction(pool, (tx) => transactionOnce(tx, "order/1", work));
      // The oids would reveal a table that was dropped and created again.
      const ours = () =>
        column(`SELECT oid || ' ' || oid::regclass FROM pg_class
          WHERE relname LIKE 'fencepost%' OR relnamespace = to_regnamespace('fencepost') ORDER BY oid`);
      await pool.query("CREATE ROLE anon; ALTER DEFAULT PRIVILEGES IN SCHEMA public GRANT ALL ON TABLES TO anon");
      await migrate(url);
      const tool = await setUp(new Project(test, withUserFirst(url)));

      await assert.rejects(order(assert.fail), /fencepost_requests is missing/);
      await tool.createTable();
      const created = await ours();
      const indexes = await column("SELECT indexdef FROM pg_indexes WHERE tablename = 'fencepost_requests'");
      assert.match(indexes.join(), /\(kept_until\)/);

      const columns: string[] = [];
      for (const [command, addColumn] of Object.entries(tool.commands)) {
        for (const hasKeys of [false, true]) {
          await pool.query("DELETE FROM fencepost_requests");
          if (hasKeys) await order(() => "first");
          columns.push(`note${columns.length}`);
          await addColumn(columns);
          await pool.query(`SELECT ${columns} FROM orders`);
          assert.deepEqual(await ours(), created, command);
          assert.equal(await order(() => "second"), hasKeys ? "first" : "second", command);
        }
      }
      const grants = "SELECT table_name FROM information_schema.table_privileges WHERE grantee = 'anon'";
      const exposed = new Set(await column(grants));
      assert.deepEqual([exposed.has("orders"), exposed.has("fencepost_requests")], [true, false]);
    });
  }
});

describe("fenceTable inside a migration", { timeout: 900_000 }, () => {
  const CREATE = "CREATE TABLE orders (id int PRIMARY KEY, total int); INSERT INTO orders VALUES (1, 0)";
  const WRITE = "INSERT INTO orders VALUES (2, 0)";

  it("recipe: TypeORM's migration:run creates a strict table on a fresh database", async (test) => {
    const { url } = await new Servers(test).postgres();
    const project = new Project(test, withUserFirst(url));
    project.copyRecipe("strict", "migrations/orders.ts");
    project.write(
      "source.js",
      `import { DataSource } from "typeorm";
      export default new DataSource({ type: "postgres", url: process.env.DATABASE_URL, migrations: ["migrations/*"] });`,
    );
    const pool = poolOf(url, { max: 1 });
    await project.run("typeorm migration:run --dataSource source.js");
    await assert.rejects(pool.query(WRITE), { code: "FP010" });
    await project.run("typeorm migration:revert --dataSource source.js");
    await pool.query(CREATE);
  });

  it("node: the migrations of Knex and Kysely fence a table that they have just written", async (test) => {
    const { url } = await new Servers(test).postgres();
    const pool = poolOf(url, { max: 1 });
    const fence = (db: Parameters<typeof fenceTable>[0]) => fenceTable(db, "orders", { lock: "orders/{id}" });

    const db = knex({ client: "pg", connection: url });
    const migration = { up: (tx: knex.Knex) => tx.raw(CREATE).then(() => fence(tx)), async down() {} };
    const migrationSource = {
      getMigrations: async () => [1],
      getMigrationName: String,
      getMigration: async () => migration,
    };
    await db.migrate.latest({ migrationSource }).finally(() => db.destroy());
    await assert.rejects(pool.query(WRITE), { code: "FP010" });
    await unfenceTable(pool, "orders");
    await pool.query("DROP TABLE orders");

    const up: Migration["up"] = (tx) =>
      sql
        .raw(CREATE)
        .execute(tx)
        .then(() => fence(tx));
    const provider = { getMigrations: async () => ({ orders: { up } }) };
    const migrator = new Migrator({ db: new Kysely({ dialect: new PostgresDialect({ pool }) }), provider });
    assert.ifError((await migrator.migrateToLatest()).error);
    await assert.rejects(pool.query(WRITE), { code: "FP010" });
  });

  it("node: fenceTable joins the transaction of each library, and passes on refusals and warnings", async (test) => {
    const { url } = await new Servers(test).postgres();
    const pool = poolOf(url, { max: 1 });
    await pool.query(CREATE);
    const failed = new Error("the migration has failed");
    for (const name of LIBRARY_NAMES) {
      const { db, send, transaction, lockable } = await connect(test, name, url, { max: 1 });
      const fence = (tx: unknown) =>
        send(tx, "UPDATE orders SET total = 1").then(() => fenceTable(lockable(tx), "orders"));
      await assert.rejects(
        transaction((tx) => fence(tx).then(() => Promise.reject(failed))),
        failed,
      );
      await transaction(fence);
      await assert.rejects(pool.query(WRITE), { code: "FP010" }, name);
      await unfenceTable(db, "orders");
      await assert.rejects(fenceTable(db, "nowhere"), { code: "invalid", message: /nowhere.*check its name/ }, name);
    }

    const warnings = warningsOf(test);
    await pool.query("CREATE TABLE late (id int PRIMARY KEY DEFERRABLE)");
    await inTransaction(pool, (tx) => fenceTable(tx, "late"));
    await eventually(() => warnings.some((warning) => warning.includes("DEFERRABLE")));
  });
});

/** A user's project, in a folder from which it finds the tests' packages. */
class Project {
  readonly folder = mkdtempSync(resolve("case-"));

  constructor(
    readonly test: TestContext,
    readonly url: string,
  ) {}

  write(path: string, text: string): void {
    mkdirSync(dirname(`${this.folder}/${path}`), { recursive: true });
    writeFileSync(`${this.folder}/${path}`, text);
  }

  copyRecipe(tool: string, path: string): void {
    this.write(path, readFileSync(`drivers/schema-tool-${tool}.ts`, "utf8"));
  }

  /** Returns the only file with this ending. */
  find(ending: RegExp): string {
    const files = readdirSync(this.folder, { recursive: true, encoding: "utf8" }).filter((file) => ending.test(file));
    assert.equal(files.length, 1, `${ending}: ${files}`);
    return String(files[0]);
  }

  async run(command: string, variables = {}): Promise<void> {
    const [program = "", ...args] = command.split(" ");
    const PATH = `${this.folder}/node_modules/.bin:${process.env.PATH}`;
    const env = { ...process.env, PATH, DATABASE_URL: this.url, ...variables };
    const running = run(program, args, { cwd: this.folder, env, timeout: 300_000 });
    running.child.stdin?.end(); // nobody answers a question
    await running.catch((error) => assert.fail(`${error.message}${error.stdout}`));
  }
}

function drizzleKit(project: Project): Tool {
  const command = (steps: string[]) => async (columns: string[]) => {
    project.write(
      "src/schema.ts",
      `import { integer, pgTable, text } from "drizzle-orm/pg-core";
      export const orders = pgTable("orders", { id: integer().primaryKey(), ${columns.map((name) => `${name}: text()`)} });`,
    );
    for (const step of steps) await project.run(`drizzle-kit ${step}`);
  };
  project.copyRecipe("drizzle-kit", "drizzle.config.ts");
  return {
    async createTable() {
      await command(["generate --custom --name=fencepost"])([]);
      project.write(project.find(/^drizzle\/.*fencepost.*\.sql$/), TABLE_SQL);
      await project.run("drizzle-kit migrate");
    },
    commands: { migrate: command(["generate", "migrate"]), push: command(["push --force"]) },
  };
}

async function drizzleKit1(project: Project): Promise<Tool> {
  for (const file of ["package.json", "package-lock.json"])
    project.write(file, readFileSync(`drizzle-1/${file}`, "utf8"));
  await project.run("npm ci --prefer-offline --ignore-scripts");
  return drizzleKit(project);
}

function prismaMigrate(project: Project): Tool {
  const engine = `${project.folder}/engine`;
  writeFileSync(engine, `#!/bin/sh\nexec node '${resolve("dist/drivers/prisma-engine.js")}' "$@"\n`, { mode: 0o755 });
  const prisma = (args: string) =>
    project.run(`prisma ${args}`, { CHECKPOINT_DISABLE: "1", PRISMA_SCHEMA_ENGINE_BINARY: engine });
  const command = (steps: string[]) => async (columns: string[]) => {
    const fields = ["id Int @id", ...columns.map((name) => `${name} String?`)];
    const schema = `datasource db {\nprovider = "postgresql"\n}\nmodel orders {\n${fields.join("\n")}\n}\n`;
    project.write("prisma/schema.prisma", schema);
    for (const step of steps) await prisma(step);
  };
  project.copyRecipe("Prisma", "prisma.config.ts");
  return {
    async createTable() {
      await command(["migrate dev --name first", "migrate dev --create-only --name fencepost"])([]);
      project.write(project.find(/fencepost\/migration\.sql$/), TABLE_SQL);
      await prisma("migrate dev");
    },
    commands: {
      "migrate dev": command(["migrate dev --name note"]),
      "migrate deploy": command(["migrate dev --create-only --name note", "migrate deploy"]),
      "db push": command(["db push --accept-data-loss"]),
    },
  };
}

function typeOrm(project: Project): Tool {
  const command = (steps: string[]) => async (columns: string[]) => {
    const notes = columns.map((name) => `${name}: { type: "text", nullable: true }`);
    project.write(
      "source.js",
      `import { DataSource, EntitySchema } from "typeorm";
      const entities = [new EntitySchema({ name: "orders", columns: { id: { type: "int", primary: true }, ${notes} } })];
      export default new DataSource({ type: "postgres", url: process.env.DATABASE_URL, entities, migrations: ["migrations/*"] });`,
    );
    for (const step of steps) await project.run(`typeorm ${step} --dataSource source.js`);
  };
  project.copyRecipe("TypeORM", "migrations/fencepost.ts");
  return {
    createTable: () => command(["migration:run"])([]),
    commands: {
      "migration:generate": command(["migration:generate migrations/note --outputJs --esm", "migration:run"]),
      synchronize: command(["schema:sync"]),
    },
  };
}

function sequelize({ test, url }: Project): Tool {
  const db = new Sequelize(url, { logging: false });
  test.after(() => db.close());
  const sync: Command = (columns) => {
    db.define("order", Object.fromEntries(columns.map((name) => [name, DataTypes.TEXT])));
    return db.sync({ alter: true });
  };
  return { createTable: () => up(db.getQueryInterface()), commands: { sync } };
}

function mikroOrm(project: Project): Tool {
  const command = (steps: (orm: MikroORM) => Promise<unknown>) => async (columns: string[]) => {
    const notes = Object.fromEntries(columns.map((name) => [name, p.text().nullable()]));
    const orm = await MikroORM.init({
      clientUrl: project.url,
      entities: [defineEntity({ name: "orders", properties: { id: p.integer().primary(), ...notes } })],
      extensions: [MikroMigrator],
      migrations: { path: `${project.folder}/migrations`, silent: true },
      ...keepFencepost,
    });
    await steps(orm).finally(() => orm.close());
  };
  let count = 0;
  return {
    createTable: () =>
      command(async ({ migrator }) => {
        await migrator.create(undefined, false, false, `${++count}`);
        const { fileName, code } = await migrator.create(undefined, true, false, `${++count}`);
        assert.match(code, /`select 1`/);
        project.write(`migrations/${fileName}`, code.split("`select 1`").join(JSON.stringify(TABLE_SQL)));
        await migrator.up();
      })([]),
    commands: {
      "migration:create": command(async ({ migrator }) => {
        await migrator.create(undefined, false, false, `${++count}`);
        await migrator.up();
      }),
      "schema:update": command(({ schema }) => schema.update()),
    },
  };
}

/** Returns the statement that adds the last of these columns. */
function addLast(columns: string[]): string {
  return `CREATE TABLE IF NOT EXISTS orders (id int); ALTER TABLE orders ADD ${columns.at(-1)} text`;
}

function knexMigrations({ test, url }: Project): Tool {
  const db = knex({ client: "pg", connection: url });
  test.after(() => db.destroy());
  const migrations: knex.Knex.Migration[] = [];
  const migrationSource: knex.Knex.MigrationSource<number> = {
    getMigrations: async () => [...migrations.keys()],
    getMigrationName: String,
    getMigration: async (index) => migrations[index] ?? assert.fail(),
  };
  const latest = (up: knex.Knex.Migration["up"]) => {
    migrations.push({ up, async down() {} });
    return db.migrate.latest({ migrationSource });
  };
  return {
    createTable: () => latest((db) => createOnceTable(db)),
    commands: { "migrate:latest": (columns) => latest((db) => db.raw(addLast(columns))) },
  };
}

function kyselyMigrations({ url }: Project): Tool {
  const db = new Kysely({ dialect: new PostgresDialect({ pool: poolOf(url, { max: 1 }) }) });
  const migrations: Migration[] = [];
  const migrator = new Migrator({
    db,
    provider: { getMigrations: async () => Object.fromEntries(migrations.entries()) },
  });
  const latest = async (up: Migration["up"]) => {
    migrations.push({ up });
    assert.ifError((await migrator.migrateToLatest()).error);
  };
  return {
    createTable: () => latest((db) => createOnceTable(db)),
    commands: {
      migrateToLatest: (columns) => latest(async (db) => void (await sql.raw(addLast(columns)).execute(db))),
    },
  };
}

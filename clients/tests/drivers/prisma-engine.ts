// Lets Prisma's CLI use the WebAssembly build of its schema engine, since the native one is a download from outside npm.
// The CLI starts this as PRISMA_SCHEMA_ENGINE_BINARY, and sends it JSON-RPC, one request on each line.

import { readFileSync } from "node:fs";
import { createInterface } from "node:readline";
import { parseArgs } from "node:util";
import { PrismaPg } from "@prisma/adapter-pg";
import { bindMigrationAwareSqlAdapterFactory } from "@prisma/driver-adapter-utils";
import { type DevDiagnosticInput, SchemaEngine } from "@prisma/schema-engine-wasm";
import pg from "pg";

const { values, positionals } = parseArgs({
  options: { datamodels: { type: "string", multiple: true }, datasource: { type: "string", default: "{}" } },
  allowPositionals: true,
});
if (positionals.includes("can-connect-to-database")) process.exit();

const datamodels = values.datamodels?.map((path): [string, string] => [path, readFileSync(path, "utf8")]);
// A connection string would override the name of the shadow database, and an idle connection would hold up its removal.
const { hostname, port, username, pathname } = new URL(JSON.parse(values.datasource).url);
const server = { host: hostname, port: Number(port), user: username, database: pathname.slice(1) };
const factory = new PrismaPg({ ...server, idleTimeoutMillis: 100 });
for (const method of ["connect", "connectToShadowDb"] as const) {
  const connect = factory[method].bind(factory);
  factory[method] = async () => {
    const adapter = await connect();
    const pool = adapter.underlyingDriver();
    const query = pool.query.bind(pool);
    // The adapter would split a script at each semicolon, even inside a DO block.
    adapter.executeScript = async (script) => void (await query(script));
    // It also cannot read the type "char" of the catalogs.
    pool.query = (async (...args: Parameters<typeof query>) => withCharAsText(await query(...args))) as never;
    return adapter;
  };
}
const engine = await SchemaEngine.new({ datamodels }, () => {}, bindMigrationAwareSqlAdapterFactory(factory));

for await (const line of createInterface(process.stdin)) {
  const { id, method, params } = JSON.parse(line);
  const reply = await call(method, params).then(
    (result) => ({ result: result ?? null }),
    (error) => ({ error: { message: String(error), data: { message: `${method}: ${error.stack}` } } }),
  );
  console.log(JSON.stringify({ jsonrpc: "2.0", id, ...reply }));
}
process.exit();

async function call(method: string, params: DevDiagnosticInput): Promise<unknown> {
  // In this build, only the diagnostic can replay migrations in a shadow database. The later steps use its result.
  if (method === "evaluateDataLoss") await engine.devDiagnostic(params);
  return await Reflect.get(engine, method).call(engine, params);
}

function withCharAsText(result: unknown): unknown {
  const { CHAR, TEXT } = pg.types.builtins;
  for (const field of (result as pg.QueryResult).fields) if (field.dataTypeID === CHAR) field.dataTypeID = TEXT;
  return result;
}

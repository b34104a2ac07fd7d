// The service for programs that use neither client.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { writeFileSync } from "node:fs";
import { it } from "node:test";
import SwaggerParser from "@apidevtools/swagger-parser";
import { Servers, TOKEN, who } from "./servers.js";

it("the description is valid, and a client generated from it compiles and takes a lock", async (test) => {
  const service = await new Servers(test).service("memory:generated");
  writeFileSync("generated/openapi.json", await (await fetch(`${service.url}/openapi.json`)).text());
  await SwaggerParser.validate("generated/openapi.json");
  const run = (program: string, args: string) =>
    execFileSync(program, args.split(" "), { cwd: "generated", encoding: "utf8" });
  run("openapi-typescript", "openapi.json --output schema.ts");
  run("tsc", "--ignoreConfig --strict --skipLibCheck --module nodenext --types node take.ts");
  const fence = run(process.execPath, `take.js ${service.url} ${TOKEN}`);
  assert.equal(fence.trim(), (await who(service, "orders/1")).holders[0]?.fence_str);
});

it("the manual's nginx passes a name and an event through a default nginx", { timeout: 60_000 }, async (test) => {
  const servers = new Servers(test);
  const service = await servers.service("memory:streams");
  const outer = await servers.defaultNginx(await servers.nginx(service));
  const request = { method: "POST", headers: { authorization: `Bearer ${TOKEN}` } };
  const events = (await fetch(`${outer.url}/v1/locks/s3%3A%2F%2Fa/hold`, request)).body?.getReader();
  assert.match(new TextDecoder().decode((await events?.read())?.value), /^event: held\ndata: {"name":"s3:\/\/a"/);
  await events?.cancel();
});

// Prints the names of the cases in each given file as JSON, without running them. Node's runner cannot list tests, so
// the files get a `node:test` that only takes notes.

import { createRequire, syncBuiltinESMExports } from "node:module";
import { pathToFileURL } from "node:url";

const groups: string[] = [];
let names: string[] = [];

/** Like the runner, a pattern may match a name by itself or after those of its groups. */
function it(name: string) {
  names.push(name, [...groups, name].join(" "));
}

function describe(name: string, ...rest: unknown[]) {
  it(name);
  groups.push(name);
  (rest.at(-1) as () => void)();
  groups.pop();
}

const skip = () => {};
const hooks = { before: skip, after: skip, beforeEach: skip, afterEach: skip };
Object.assign(createRequire(import.meta.url)("node:test"), { it, test: it, describe, ...hooks });
syncBuiltinESMExports();

const files: Record<string, string[]> = {};
for (const file of process.argv.slice(2)) {
  names = [];
  await import(pathToFileURL(file).href);
  files[file] = names;
}
process.stdout.write(JSON.stringify(files), () => process.exit());

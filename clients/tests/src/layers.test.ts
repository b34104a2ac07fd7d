// The folders of the client for Node are layers, so none of them may import another that leads back to it.

import assert from "node:assert/strict";
import { globSync, readFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { it } from "node:test";

const SOURCE = "../node/src";

it("node: the folders of the source have no circular imports", () => {
  const imports = new Map<string, Set<string>>();
  for (const file of globSync("**/*.ts", { cwd: SOURCE })) {
    for (const [, path] of readFileSync(join(SOURCE, file), "utf8").matchAll(/(?:from|import)[ (]"(\.[^"]+)\.js"/g)) {
      const [from, to] = siblingsAbove(file, join(dirname(file), `${path}.ts`));
      imports.set(from, (imports.get(from) ?? new Set<string>()).add(to));
    }
  }
  assert(imports.get("lease")?.has("service"), "the test has not found the imports");

  const visit = (path: string[]) => {
    for (const next of imports.get(path.at(-1) as string) ?? []) {
      assert(next !== path[0], `these import each other: ${path.join(" → ")}`);
      if (!path.includes(next)) visit([...path, next]);
    }
  };
  for (const part of imports.keys()) if (!part.endsWith(".ts")) visit([part]);
});

/** Returns the two files or folders at which these paths part. */
function siblingsAbove(one: string, other: string): [string, string] {
  const [first, second] = [one.split("/"), other.split("/")];
  const depth = first.findIndex((name, index) => name !== second[index]) + 1;
  return [first.slice(0, depth).join("/"), second.slice(0, depth).join("/")];
}

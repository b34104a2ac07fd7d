// Keeps the packages of the Java client in layers. It reads the packed jar, so a name that needs no import counts too.

import assert from "node:assert/strict";
import { readdirSync } from "node:fs";
import { it } from "node:test";
import { run } from "./servers.js";

/** A package can use only those before it, so no imports are circular. */
const LAYERS = ["fencepost.json", "fencepost.jdbc", "fencepost.spring", "fencepost"];

it("java: no packages import each other, and the core reaches Spring only through its seam", async () => {
  const jar = readdirSync("lib").find((name) => name.startsWith("fencepost-"));
  const { stdout } = await run("jdeps", ["-verbose:class", "--ignore-missing-deps", `lib/${jar}`]);
  const uses = Array.from(stdout.matchAll(/^ +(fencepost\S+) +-> (fencepost\S+)/gm), ([, from = "", to = ""]) => ({
    from,
    to,
  }));
  const layerOf = (type: string) => LAYERS.indexOf(type.replace(/\.[^.]+$/, ""));

  const wrong = uses.filter(({ from, to }) => layerOf(to) < 0 || layerOf(to) > layerOf(from));
  assert.deepEqual(wrong, []);
  const usersOfSpring = uses.filter(({ to }) => to.startsWith("fencepost.spring.")).map(({ from }) => from);
  assert.deepEqual([...new Set(usersOfSpring)], ["fencepost.Frameworks", "fencepost.SpringTransactions"]);
});

import { existsSync } from "node:fs";
// Webpack rewrites the calls of `createRequire` if it is imported by name.
import Module from "node:module";
import { dirname, join, resolve } from "node:path";
import { failure } from "../errors.js";

/** Returns the path of the program in this platform's package. */
export function packagedProgram(): string {
  const name = `fencepost-${process.platform}-${process.arch}`;
  let cause: unknown;
  // A bundle may have no __filename, or a made-up one.
  for (const from of [typeof __filename === "string" ? __filename : undefined, process.argv[1]]) {
    try {
      if (from) return besideManifest(from, name);
    } catch (error) {
      cause ??= error;
    }
  }
  // Next.js evaluates these expressions at build time, and copies the file into its standalone output. Keep each in one
  // piece. Turbopack follows the first if this package is external, the second if it is bundled, and no `process.cwd()`.
  if (typeof __dirname === "string") {
    const sibling = join(__dirname, `../../../fencepost-${process.platform}-${process.arch}/fencepost`);
    if (existsSync(sibling)) return sibling;
  }
  const inProject = resolve(`node_modules/fencepost-${process.platform}-${process.arch}/fencepost`);
  if (existsSync(inProject)) return inProject;
  const advice = "install it beside fencepost, or set the option `program`, or call new Fencepost(url) for a service";
  throw failure(
    "unsupported",
    `the package ${name}, which contains the fencepost program, is missing; ${advice}`,
    cause,
  );
}

function besideManifest(from: string, name: string): string {
  const lookUp = Reflect.get(Module, "createRequire")(resolve(/* turbopackIgnore: true */ from));
  return join(/* turbopackIgnore: true */ dirname(lookUp.resolve(`${name}/package.json`)), "fencepost");
}

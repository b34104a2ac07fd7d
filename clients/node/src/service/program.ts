import { spawnSync } from "node:child_process";
import { existsSync } from "node:fs";
// Webpack rewrites the calls of `createRequire` if it is imported by name.
import Module from "node:module";
import { delimiter, dirname, isAbsolute, join, resolve } from "node:path";
import { failure } from "../errors.js";

// scripts/packaging/pack-npm writes the package's version here.
const VERSION = "0.0.0";

/** Returns the path of the program in this platform's package, or else that of the same release on the PATH. */
export function findProgram(): string {
  try {
    return packagedProgram();
  } catch (missing) {
    const folders = process.env.PATH?.split(delimiter).filter(isAbsolute) ?? [];
    const program = folders.map((folder) => join(/* turbopackIgnore: true */ folder, "fencepost")).find(isOurRelease);
    if (program === undefined) throw missing;
    return program;
  }
}

/** Whether this is the program of our version. npm's launcher is not, since it needs the package that is missing. */
function isOurRelease(program: string): boolean {
  if (!existsSync(/* turbopackIgnore: true */ program)) return false;
  const { stdout } = spawnSync(/* turbopackIgnore: true */ program, ["--version"], {
    encoding: "utf8",
    timeout: 10_000,
  });
  return stdout === `fencepost ${VERSION}\n`;
}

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
  const advice =
    `install it beside fencepost, put fencepost ${VERSION} on the PATH, set the option \`program\`, ` +
    "or call new Fencepost(url) for a service";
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

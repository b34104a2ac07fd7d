#!/usr/bin/env node
// The package's command: runs the program of this platform's package. Those packages cannot declare it themselves:
// npm links none if two of them claim the name.
//
// The program replaces this process. A parent that stayed would show a password in its arguments, and hold up signals.

import { accessSync, constants } from "node:fs";
import { messageOf } from "./errors.js";
import { packagedProgram } from "./service/program.js";

try {
  const program = packagedProgram();
  accessSync(program, constants.X_OK); // a failed `execve` can abort Node
  if (!process.execve) throw new Error(`this platform cannot start it from Node; run ${program} directly`);
  // Node ignores these two, and a job would inherit that. `execve` resets a signal that has a handler to its default.
  for (const signal of ["SIGPIPE", "SIGXFSZ"]) process.on(signal, () => {});
  process.execve(program, [program, ...process.argv.slice(2)]);
} catch (error) {
  console.error(`fencepost: ${messageOf(error)}`);
  process.exitCode = 127;
}

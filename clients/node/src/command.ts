#!/usr/bin/env node
// The package's command: runs the program of this platform's package. Those packages cannot declare it themselves:
// npm links none if two of them claim the name.

import { spawn } from "node:child_process";
import { constants } from "node:os";
import { isatty } from "node:tty";
import { messageOf } from "./errors.js";
import { packagedProgram } from "./program.js";

function fail(error: unknown): void {
  console.error(`fencepost: ${messageOf(error)}`);
  process.exitCode = 127;
}

try {
  const program = spawn(packagedProgram(), process.argv.slice(2), { stdio: "inherit" });
  for (const signal of ["SIGTERM", "SIGHUP"] as const) process.on(signal, () => program.kill(signal));
  // The terminal's interrupt key reaches the program by itself.
  process.on("SIGINT", () => isatty(0) || program.kill("SIGINT"));
  program.on("error", fail).on("exit", (code, signal) => {
    process.exitCode = signal ? 128 + constants.signals[signal] : (code ?? 1);
  });
} catch (error) {
  fail(error);
}

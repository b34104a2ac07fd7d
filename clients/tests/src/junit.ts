// Runs a JUnit test of ../drivers in a JVM of its own, since many of them pause, signal or end their process.

import assert from "node:assert/strict";
import type { TestContext } from "node:test";
import { run } from "./servers.js";

export interface Jvm {
  java?: string | undefined;
  flags?: string[];
  /** The libraries besides the client and JUnit. */
  libraries?: string[];
  /** A jar that replaces Debian's pgjdbc. */
  driver?: string | undefined;
  env?: NodeJS.ProcessEnv;
}

/** `check` has the form Class.method, and must be in the test's name, so that `./test Class.method` finds it. */
export function junit(test: TestContext, check: string, jvm: Jvm = {}) {
  const { java = "java", flags = [], libraries = [], driver, env } = jvm;
  assert(test.name.includes(check), `add ${check} to the name of this test`);
  const classPath = ["classes", ...(driver ? [driver] : []), "lib/*", "jupiter/*", ...libraries].join(":");
  const args = ["-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", ...flags, "-cp", classPath];
  const options = { env: { ...process.env, ...env }, timeout: 180_000, killSignal: "SIGKILL" } as const;
  return run(java, [...args, "JUnit", check.replace(".", "#")], options);
}

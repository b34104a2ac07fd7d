// Runs `fencepost serve --private`, which prints the path of its socket and serves until its stdin closes. The last
// line that it has read by then says what to do with the leases: `keep`, `release` or `release-after-children`.

import { type ChildProcessWithoutNullStreams, spawn } from "node:child_process";
import { existsSync, rmdirSync, rmSync } from "node:fs";
import type { Socket } from "node:net";
import { dirname } from "node:path";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { failure, messageOf, warn } from "../errors.js";
import { closed } from "../runtime/activities.js";
import { inSharedContext } from "../runtime/shared-context.js";
import { PrivateConnection } from "./private-connection.js";

/** The service gives up on its store earlier. This limit is for a program that hangs. */
const START_TIMEOUT_MS = 60_000;
/** A service that is told to end may still wait for its store. This limit too is for a program that hangs. */
const END_TIMEOUT_MS = 15_000;
/** A request can fail this long before Node reports that the service has died. */
const EXIT_NOTICE_MS = 100;
/** How a warning begins in the program's log. */
const WARNING = /^WARN /;

/** The kind of problem for each exit code of the program. */
export const PROBLEMS = new Map([
  [64, "invalid"],
  [69, "unavailable"],
  [77, "forbidden"],
  [78, "store"],
]);

/** How to start a service. A restart must find the same store. */
export interface Settings {
  program: string;
  /** Other users can read the arguments of a process, but not its environment. */
  variables: NodeJS.ProcessEnv;
  cwd: string;
  takeover: boolean | undefined;
  metricGroups: readonly string[];
}

/** A child process that ends with this one. If it dies, the next request starts another. */
export class PrivateService {
  readonly #spawn: () => ChildProcessWithoutNullStreams;
  #child: ChildProcessWithoutNullStreams | undefined;
  #started: Promise<string> | undefined;
  #connection: PrivateConnection | undefined;
  #socketPath: string | undefined;
  #hasEnded = false;
  #keepsLeasesAtEnd: boolean;

  constructor({ program, variables, cwd, takeover, metricGroups }: Settings) {
    this.#keepsLeasesAtEnd = takeover !== undefined && !takeover;
    // In a process group of its own, the service outlives a kill of ours, and can release the locks.
    const options = { env: { ...process.env, ...variables }, cwd, detached: true };
    const args = ["serve", "--private", ...metricGroups.map((prefix) => `--metric-group=${prefix}`)];
    this.#spawn = () => {
      const child = spawn(/* turbopackIgnore: true */ program, args, options);
      child.stdin?.on("error", () => {}); // its exit says more
      if (takeover === undefined) child.stdin?.write("release-after-children\n");
      else if (takeover) child.stdin?.write("release\n");
      return child;
    };
  }

  /** The connection that all clients of this service share, if it is open. */
  get connection(): PrivateConnection | undefined {
    return this.#connection?.isOpen ? this.#connection : undefined;
  }

  async connect(): Promise<PrivateConnection> {
    const socketPath = await this.start();
    this.#connection = this.connection ?? inSharedContext(() => new PrivateConnection(socketPath));
    return this.#connection;
  }

  /** Starts the program unless it is running, and returns the path of its socket. */
  start(): Promise<string> {
    if (this.#hasEnded) return Promise.reject(closed());
    this.#started ??= inSharedContext(() => this.#start()).catch((error) => {
      this.#retire();
      throw error;
    });
    return this.#started;
  }

  async recover(): Promise<void> {
    await sleep(EXIT_NOTICE_MS);
    if (this.connection) return;
    // Cleaners of temporary files can remove the socket of a running service.
    if (this.#socketPath && !existsSync(/* turbopackIgnore: true */ this.#socketPath)) this.#retire();
  }

  /** From now on, `end` releases no leases. The end of this process still does. */
  keepLeasesAtEnd(): void {
    this.#keepsLeasesAtEnd = true;
  }

  /** Ends the service for good, and waits until it has exited. */
  async end(): Promise<void> {
    this.#hasEnded = true;
    this.#connection?.close(); // or the service would wait for it
    const child = this.#child;
    this.#child = undefined;
    if (child?.pid === undefined || child.exitCode !== null || child.signalCode !== null) return;
    const timer = setTimeout(() => child.kill("SIGKILL"), END_TIMEOUT_MS);
    child.ref();
    child.stdin.end(this.#keepsLeasesAtEnd ? "keep\n" : "release\n");
    await new Promise((resolve) => child.once("exit", resolve));
    clearTimeout(timer);
    if (this.#socketPath) removeSocket(this.#socketPath);
  }

  async #start(): Promise<string> {
    const child = this.#spawn();
    this.#child = child;
    const socketPath = await awaitSocket(child);
    this.#socketPath = socketPath;
    child.on("exit", (code, signal) => {
      if (this.#child !== child) return;
      warn(`the private service has ended (${signal ?? code}); the next request starts another`);
      this.#retire();
      removeSocket(socketPath);
    });
    child.unref();
    // In Bun, not every pipe has `unref`.
    for (const pipe of [child.stdin, child.stdout, child.stderr]) (pipe as Socket).unref?.();
    return socketPath;
  }

  /** A service that still runs ends when its stdin closes. It must keep the leases, which its successor renews. */
  #retire(): void {
    this.#connection?.close();
    this.#child?.stdin?.end("keep\n");
    this.#child = this.#started = this.#socketPath = undefined;
  }
}

/** Returns the path that the service prints. Its messages become the error of a failed start, or else warnings. */
function awaitSocket(child: ChildProcessWithoutNullStreams): Promise<string> {
  let timer: NodeJS.Timeout | undefined;
  return new Promise<string>((resolve, reject) => {
    child.on("error", (error) => {
      reject(failure("unreachable", `cannot start the private service: ${messageOf(error)}`, error));
    });
    if (child.pid === undefined) return;
    timer = setTimeout(() => child.kill("SIGKILL"), START_TIMEOUT_MS);
    const messages: string[] = [];
    let report = (message: string) => void messages.push(message);
    createInterface(child.stderr).on("line", (line) => report(line.trim().replace(/^fencepost: /, "")));
    createInterface(child.stdout).once("line", (address) => {
      report = (message) => void warn(message.replace(WARNING, "").replace(/^warning: /, ""));
      messages.forEach(report);
      resolve(address.replace(/^unix:/, ""));
    });
    child.on("close", (code, signal) => {
      // The warnings about each attempt repeat the final error.
      const errors = messages.filter((message) => !WARNING.test(message));
      const reason = errors.join("; ") || `the program has ended (${signal ?? code})`;
      reject(failure(PROBLEMS.get(code ?? 0) ?? "unreachable", `cannot open the store: ${reason}`));
    });
  }).finally(() => clearTimeout(timer));
}

/** A killed service leaves its socket and its directory behind. */
function removeSocket(path: string): void {
  try {
    rmSync(path, { force: true });
    rmdirSync(dirname(path));
  } catch {
    // Somebody has removed them already.
  }
}

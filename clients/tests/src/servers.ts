// Real servers on the loopback interface. Each ends with the case that started it.

import assert from "node:assert/strict";
import { type ChildProcess, execFile, type SpawnOptionsWithoutStdio, spawn } from "node:child_process";
import { once } from "node:events";
import { chownSync, mkdtempSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { rm } from "node:fs/promises";
import { connect, createServer } from "node:net";
import { tmpdir, userInfo } from "node:os";
import { resolve } from "node:path";
import type { TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import type { Target } from "./protocol.js";

export const TOKEN = "0123456789abcdef";

export const run = promisify(execFile);

export async function eventually(condition: () => boolean | Promise<boolean>): Promise<void> {
  const deadline = performance.now() + 30_000;
  while (!(await condition())) {
    assert(performance.now() < deadline, `not within 30 s: ${condition}`);
    await sleep(20);
  }
}

/**
 * Below the ports of the Rust tests and of outgoing connections, so that a restarted server gets its port again.
 * The range also has none of the ports that `fetch` refuses, such as 6697 and 10080.
 */
const FIRST_PORT = 8000;
const PORTS = 2000;
let portsTried = (process.pid % 5) * 400;

async function freePort(): Promise<number> {
  for (;;) {
    const port = FIRST_PORT + (portsTried++ % PORTS);
    const probe = createServer().listen(port, "127.0.0.1");
    if (await once(probe, "listening").catch(() => false)) {
      await once(probe.close(), "close");
      return port;
    }
  }
}

export class Server implements Target {
  url: string;
  ca?: string;
  readonly token = TOKEN;
  #process: ChildProcess | undefined;

  constructor(
    readonly port: number,
    private readonly program: string,
    private readonly args: string[],
    private readonly options: SpawnOptionsWithoutStdio = {},
  ) {
    this.url = `http://127.0.0.1:${port}`;
  }

  async launch(): Promise<this> {
    const child = spawn(this.program, this.args, this.options);
    let log = "";
    for (const output of [child.stdout, child.stderr]) {
      output.on("data", (text) => {
        log += text;
      });
    }
    this.#process = child;
    await eventually(async () => {
      assert.equal(child.exitCode, null, `${this.program} has ended: ${log}`);
      const socket = connect(this.port, "127.0.0.1");
      const connected = await once(socket, "connect").catch(() => false);
      socket.destroy();
      return connected !== false;
    });
    return this;
  }

  /** It keeps its connections open, and answers nothing. */
  pause(): void {
    this.#process?.kill("SIGSTOP");
  }

  resume(): void {
    this.#process?.kill("SIGCONT");
  }

  async kill(signal: NodeJS.Signals = "SIGKILL"): Promise<void> {
    if (this.#process?.kill(signal)) await once(this.#process, "exit");
  }
}

/** Starts the servers of one case. */
export class Servers {
  readonly folder = mkdtempSync(resolve("case-"));

  constructor(readonly test: TestContext) {
    writeFileSync(`${this.folder}/tokens`, `tests ${TOKEN} write\n`);
  }

  async redis(): Promise<Server> {
    const port = await freePort();
    const args = ["--bind", "127.0.0.1", "--port", `${port}`, "--save", "", "--dir", this.folder];
    const redis = await this.#start(port, "redis-server", args);
    return Object.assign(redis, { url: `redis://127.0.0.1:${port}` });
  }

  /** Each setting has the form `name=value`. */
  async postgres(...settings: string[]): Promise<Server> {
    const versions = "/usr/lib/postgresql";
    const programs = process.env.POSTGRES_BIN ?? `${versions}/${readdirSync(versions).sort().at(-1)}/bin`;
    const cwd = mkdtempSync(`${tmpdir()}/postgres-`);
    // PostgreSQL refuses to run as root.
    const user = process.getuid?.() === 0 ? { uid: 65534, gid: 65534 } : undefined;
    if (user) chownSync(cwd, user.uid, user.gid);
    await run(`${programs}/initdb`, "--no-sync --auth trust --username tests data".split(" "), { cwd, ...user });
    const port = await freePort();
    const args = ["-D", "data", "-F", "-h", "127.0.0.1", "-p", `${port}`, "-k", ""];
    args.push(...settings.map((each) => `--${each}`));
    const server = new Server(port, `${programs}/postgres`, args, { cwd, ...user });
    // On a busy disk, rmSync would block the event loop for longer than the timeouts of the cases beside this one.
    this.test.after(() => server.kill("SIGQUIT").then(() => rm(cwd, { recursive: true })));
    await server.launch();
    const isReady = () =>
      run(`${programs}/pg_isready`, ["-h", "127.0.0.1", "-p", `${port}`]).then(Boolean, () => false);
    await eventually(isReady);
    return Object.assign(server, { url: `postgresql://127.0.0.1:${port}/postgres?user=tests` });
  }

  async mariadb(): Promise<Server> {
    const data = mkdtempSync(`${this.folder}/mariadb-`);
    const common = ["--no-defaults", `--datadir=${data}`, "--innodb-log-file-size=8M", `--user=${userInfo().username}`];
    // A server that starts deletes the temporary tables that other servers have in its temporary directory.
    const env = { ...process.env, TMPDIR: this.folder };
    await run("mariadb-install-db", [...common, "--auth-root-authentication-method=normal"], { env });
    const port = await freePort();
    const args = [...common, "--bind-address=127.0.0.1", `--port=${port}`, `--socket=${data}/socket`];
    const server = await this.#start(port, "mariadbd", args, { env });
    const url = `mysql://root@127.0.0.1:${port}/test`;
    await run(process.env.FENCEPOST ?? "fencepost", ["--store", url, "migrate"]);
    return Object.assign(server, { url });
  }

  async service(store: string): Promise<Server> {
    const port = await freePort();
    const args = ["--store", store, "serve", "--listen", `127.0.0.1:${port}`, "--tokens", `${this.folder}/tokens`];
    return this.#start(port, process.env.FENCEPOST ?? "fencepost", args);
  }

  /** A web server in Node that reads `PORT` and `HOSTNAME`. */
  async node(args: string[], options: SpawnOptionsWithoutStdio): Promise<Server> {
    const port = await freePort();
    const env = { ...options.env, PORT: `${port}`, HOSTNAME: "127.0.0.1" };
    return this.#start(port, process.execPath, args, { ...options, env });
  }

  /** nginx with the block of the manual, before one or more services. */
  async nginx(...services: Server[]): Promise<Server> {
    const request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -keyout key.pem -out cert.pem";
    const subject = "-subj /CN=tests -addext subjectAltName=IP:127.0.0.1";
    await run("openssl", `${request} ${subject}`.split(" "), { cwd: this.folder });
    const port = await freePort();
    const block = readFileSync("manual.nginx", "utf8");
    const [listed, settings] = /(?:\s*server 127\.0\.0\.1:717\d([^;]*);.*)+/.exec(block) ?? [];
    assert(listed && block.includes("listen 443"), block);
    const config = block
      .replace(listed, services.map((service) => `server 127.0.0.1:${service.port}${settings};`).join(""))
      .replace("listen 443", `listen 127.0.0.1:${port}`)
      .replaceAll("/etc/fencepost", this.folder);
    const nginx = await this.#startNginx(port, config);
    return Object.assign(nginx, { url: `https://127.0.0.1:${port}`, ca: `${this.folder}/cert.pem` });
  }

  async defaultNginx(upstream: Target, settings = ""): Promise<Server> {
    const port = await freePort();
    const location = `location / { ${settings} proxy_pass ${upstream.url}; }`;
    return this.#startNginx(port, `server { listen 127.0.0.1:${port}; ${location} }`);
  }

  /** nginx as nobody should set it up: it rewrites paths, buffers, and cuts requests after 2 s. */
  async carelessNginx(upstream: Server): Promise<Server> {
    const port = await freePort();
    const location = `proxy_pass ${upstream.url}/; proxy_ignore_headers X-Accel-Buffering; proxy_read_timeout 2s;`;
    const server = `listen 127.0.0.1:${port}; location /locks/ { ${location} } location / { return 200 "{}"; }`;
    const nginx = await this.#startNginx(port, `server { ${server} }`);
    return Object.assign(nginx, { url: `${nginx.url}/locks/` });
  }

  #startNginx(port: number, config: string): Promise<Server> {
    const buffers = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map((kind) => `${kind}_temp_path tmp;`);
    const http = `http { access_log off; ${buffers.join(" ")}\n${config} }`;
    writeFileSync(`${this.folder}/${port}.conf`, `daemon off; master_process off; pid ${port}.pid; events {} ${http}`);
    return this.#start(port, "nginx", ["-e", "stderr", "-p", this.folder, "-c", `${port}.conf`]);
  }

  #start(port: number, program: string, args: string[], options = {}): Promise<Server> {
    const server = new Server(port, program, args, options);
    this.test.after(() => server.kill());
    return server.launch();
  }
}

export async function redisCli(redis: Server, ...command: string[]): Promise<string> {
  return (await run("redis-cli", ["-e", "-p", `${redis.port}`, ...command])).stdout;
}

/** Sends a request about a lock without any of the clients: `POST` if there are fields. */
export function ask(service: Target, operation: string, name: string, fields?: object): Promise<Response> {
  return fetch(`${service.url}/v1/locks/-${operation}?name=${encodeURIComponent(name)}`, {
    headers: { authorization: `Bearer ${TOKEN}`, "content-type": "application/json" },
    ...(fields && { method: "POST", body: JSON.stringify(fields) }),
  });
}

/** Returns the JSON of a page of the service. */
export async function read<T>(service: Target, path: string): Promise<T> {
  return (await fetch(`${service.url}${path}`, { headers: { authorization: `Bearer ${TOKEN}` } })).json() as Promise<T>;
}

export async function who(service: Target, name: string) {
  return (await (await ask(service, "", name)).json()) as { holders: { fence_str: string }[]; waiters: object[] };
}

/** Returns once the process has stopped. Its other threads go on until the one that got the signal has had its turn. */
export async function pause(process: ChildProcess): Promise<void> {
  process.kill("SIGSTOP");
  await eventually(() => /\) T /.test(readFileSync(`/proc/${process.pid}/stat`, "utf8")));
}

/** In a container, no process may collect an orphan that has ended. */
export function hasEnded(pid: number): boolean {
  try {
    return /^State:\s+Z/m.test(readFileSync(`/proc/${pid}/status`, "utf8"));
  } catch {
    return true;
  }
}

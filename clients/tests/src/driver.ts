import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { EventEmitter, on } from "node:events";
import { createInterface } from "node:readline";
import type { Event, Options, Start, Step, Target } from "./protocol.js";

export const LANGUAGES = {
  node: [process.execPath, "dist/drivers/driver.js"],
  java: ["java", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "Driver"],
} as const;

export type Language = keyof typeof LANGUAGES;

/** A process that makes calls with the client of one language. */
export class Driver {
  readonly process;
  /** Its standard error so far. */
  warnings = "";
  readonly #events = new EventEmitter().setMaxListeners(0);
  #calls = 0;

  constructor(
    readonly language: Language,
    variables = {},
  ) {
    const [program, ...args] = LANGUAGES[language];
    this.process = spawn(program, args, { env: { ...process.env, ...variables } });
    this.process.stderr.on("data", (text) => {
      this.warnings += text;
    });
    this.process.on("close", (code) => assert(!code, this.warnings));
    createInterface(this.process.stdout).on("line", (line) => {
      const event: Event = JSON.parse(line);
      this.#events.emit(`${event.id}`, event);
    });
  }

  start(what: Start["do"], target: Target, name: string, options: Options = {}): Call {
    const { url, others, isStore, metricGroups, token, label, ca } = target;
    const id = this.#calls++;
    const send = (command: object) => this.process.stdin.write(`${JSON.stringify({ id, ...command })}\n`);
    send({ do: what, url, others, isStore, metricGroups, token, label, ca, name, options });
    return new Call(send, on(this.#events, `${id}`));
  }

  /** Returns when the work under the lock has begun. */
  async hold(target: Target, name: string, options: Options = {}): Promise<Call> {
    const call = this.start("withLock", target, name, options);
    await call.expect("held");
    return call;
  }

  [Symbol.dispose](): void {
    this.process.kill("SIGKILL");
  }
}

/** One call of the client. */
export class Call {
  constructor(
    readonly send: (step: Step) => void,
    private readonly events: AsyncIterator<Event[]>,
  ) {}

  async next(): Promise<Event> {
    return (await this.events.next()).value[0];
  }

  async expect(kind: Event["event"]): Promise<Event> {
    const event = await this.next();
    assert.equal(event.event, kind, JSON.stringify(event));
    return event;
  }

  async expectError(error: string): Promise<Event> {
    const event = await this.expect("failed");
    assert.equal(event.error, error, JSON.stringify(event));
    return event;
  }

  /** Lets the work return. */
  end(result = "done"): this {
    this.send({ do: "return", result });
    return this;
  }

  /** Lets the work return, and expects the call to succeed. */
  async finish(result = "done"): Promise<void> {
    assert.equal((await this.end(result).expect("returned")).result, result);
  }
}

// The one connection to a private service. Each request has an id, so many can be open, and their replies come in any
// order. crates/serve/src/frames.rs has the format. Requests that are made together leave in one write, which is what
// makes a lock cheap under load.

import { connect, type Socket } from "node:net";
import { Alarm } from "../runtime/alarm.js";
import { IdTable } from "../runtime/id-table.js";
import { type Channel, type Exchange, type RawRequest, type RawResponse, RENEWALS_PATH } from "./exchange.js";

/** A write takes no further request once it has this many characters, so that little is ever ahead of a renewal. */
const WRITTEN_AT_ONCE = 64 * 1024;
/**
 * The client also writes as soon as half of the open requests are waiting, or this many if that is more. Otherwise
 * all would move as one batch, and this process, the service and the store would take turns.
 */
const MIN_BATCH = 4;
/**
 * A pending write keeps the process alive despite `unref`. So if no caller waits for a reply, the client closes the
 * socket when a write is still pending after this time.
 */
const LAST_WRITE_MS = 1000;
/** The first line of a reply is an id, a status and the body's length. */
const MAX_HEAD_BYTES = 64;
const SPACE = 0x20;
const ZERO = 0x30;
const NEWLINE = 0x0a;

/** All connections read into this buffer, since each is done with its bytes before the next one reads. */
const readBuffer = Buffer.allocUnsafe(64 * 1024);
/** Its `then` is a delay that no test's fake timers can stop, unlike `process.nextTick`. */
const settled = Promise.resolve();

/** A request that has no reply yet. */
interface Call {
  id: number;
  /** Its frame without the id, until that is written. */
  unwritten: string | undefined;
  readonly queue: Call[];
  keepsProcessAlive: boolean;
  resolve(response: RawResponse): void;
  reject(reason: Error): void;
}

export class PrivateConnection implements Channel {
  isOpen = true;
  readonly #socket: Socket;
  /** A call stays here until its reply, even if its caller has left. So any other reply is a fault (O2). */
  readonly #calls = new IdTable<Call>();
  /** What is not written yet, from the most urgent to the least. */
  #cancellations = "";
  readonly #renewals: Call[] = [];
  readonly #others: Call[] = [];
  #callsKeepingAlive = 0;
  #isWritePlanned = false;
  /** While the service reads nothing, the calls wait in their queues, which they leave at their timeout. */
  #isCongested = false;
  #lastWriteAlarm: Alarm | undefined;
  /** The beginning of a reply, if the rest is still on its way. */
  #partial: Buffer | undefined;

  constructor(path: string) {
    // Node passes `readBuffer`, but Bun 1.3 passes a buffer of its own.
    const callback = (length: number, buffer: Uint8Array) => {
      this.#receive((buffer as Buffer).subarray(0, length));
      return true;
    };
    this.#socket = connect({ path, onread: { buffer: readBuffer, callback } })
      .on("data", (chunk: Buffer) => this.#receive(chunk)) // not every kind of socket knows `onread`
      .on("drain", () => {
        this.#isCongested = false;
        this.#write();
      })
      .on("error", (error) => this.close(error))
      .on("end", () => this.close())
      .on("close", () => this.close())
      .unref();
  }

  send({ method, path, body = "", isInBackground }: RawRequest): Exchange {
    const unwritten = `${method} ${path} ${Buffer.byteLength(body)}\n${body}`;
    const queue = path === RENEWALS_PATH ? this.#renewals : this.#others;
    const { promise: response, resolve, reject } = Promise.withResolvers<RawResponse>();
    const call: Call = { id: 0, unwritten, queue, keepsProcessAlive: !isInBackground, resolve, reject };

    if (this.isOpen) {
      call.id = this.#calls.add(call);
      queue.push(call);
      if (call.keepsProcessAlive && this.#callsKeepingAlive++ === 0) this.#socket.ref();
      if (queue.length >= Math.max(MIN_BATCH, this.#calls.size / 2)) this.#write();
      else this.#planWrite();
    } else {
      call.reject(new Error("the connection has closed"));
    }
    return { response, cancel: () => this.#cancel(call), destroy: (reason) => this.#destroy(call, reason) };
  }

  /** Fails all open requests, which the service then cancels. */
  close(reason?: Error): void {
    if (!this.isOpen) return;
    this.isOpen = false;
    this.#socket.destroy();
    for (const call of this.#calls.values()) {
      this.#calls.delete(call.id);
      call.reject(reason ?? new Error("the connection has closed"));
    }
    this.#renewals.length = this.#others.length = 0;
  }

  #cancel(call: Call): void {
    if (!this.#calls.get(call.id)) return;
    if (call.unwritten) {
      call.queue.splice(call.queue.indexOf(call), 1);
      this.#calls.delete(call.id);
      this.#letProcessExit(call);
      call.reject(new Error("cancelled"));
    } else {
      this.#cancellations += `${call.id} CANCEL\n`;
      this.#planWrite();
    }
  }

  #destroy(call: Call, reason: Error): void {
    call.reject(reason);
    this.#letProcessExit(call);
    this.#cancel(call);
  }

  #letProcessExit(call: Call): void {
    if (call.keepsProcessAlive && --this.#callsKeepingAlive === 0) this.#socket.unref();
    call.keepsProcessAlive = false;
    this.#limitLastWrite();
  }

  get #blocksExit(): boolean {
    return this.#callsKeepingAlive === 0 && this.#socket.writableLength > 0;
  }

  #limitLastWrite(): void {
    if (!this.#blocksExit) return;
    this.#lastWriteAlarm ??= new Alarm("request", LAST_WRITE_MS, () => {
      this.#lastWriteAlarm = undefined;
      if (this.#blocksExit) this.close(new Error("it has stopped reading requests"));
    });
  }

  #planWrite(): void {
    if (this.#isWritePlanned) return;
    this.#isWritePlanned = true;
    void settled.then(this.#writeAsPlanned);
  }

  readonly #writeAsPlanned = (): void => {
    this.#isWritePlanned = false;
    this.#write();
  };

  #write(): void {
    while (this.isOpen && !this.#isCongested) {
      const text = withFrames(withFrames(this.#cancellations, this.#renewals), this.#others);
      if (text === "") return;
      this.#cancellations = "";
      this.#isCongested = !this.#socket.write(text);
      this.#limitLastWrite();
    }
  }

  #receive(chunk: Buffer): void {
    const bytes = this.#partial ? Buffer.concat([this.#partial, chunk]) : chunk;
    let start = 0;
    while (this.isOpen && start < bytes.length) {
      const end = this.#deliver(bytes, start);
      if (end === undefined) break;
      start = end;
    }
    this.#partial = start < bytes.length ? Buffer.from(bytes.subarray(start)) : undefined;
  }

  /** Passes the reply at `start` to its caller, and returns its end. Returns nothing if there is no whole reply. */
  #deliver(bytes: Buffer, start: number): number | undefined {
    const head = parseHead(bytes, start);
    if (head === "incomplete") return undefined;
    const call = head && this.#calls.get(head.id);
    if (!head || !call || call.unwritten) {
      this.close(new Error("the service has sent a reply to no open request"));
      return undefined;
    }

    const { status, bodyStart, end } = head;
    if (end > bytes.length) return undefined;
    this.#calls.delete(call.id);
    this.#letProcessExit(call);
    call.resolve({ status, text: end > bodyStart ? bytes.toString("utf8", bodyStart, end) : "" });
    return end;
  }
}

interface Head {
  id: number;
  status: number;
  bodyStart: number;
  end: number;
}

/** Returns nothing if the line at `start` is malformed. A regular expression would first need it as a string. */
function parseHead(bytes: Buffer, start: number): Head | "incomplete" | undefined {
  const numbers: [number, number, number] = [0, 0, 0];
  let field = 0;
  for (let at = start; at < start + MAX_HEAD_BYTES; at++) {
    const byte = bytes[at];
    if (byte === undefined) return "incomplete";
    if (byte === NEWLINE && field === 2) {
      return { id: numbers[0], status: numbers[1], bodyStart: at + 1, end: at + 1 + numbers[2] };
    }
    if (byte === SPACE && field < 2) field++;
    else if (byte >= ZERO && byte <= ZERO + 9) numbers[field] = 10 * (numbers[field] as number) + byte - ZERO;
    else return undefined;
  }
  return undefined;
}

/** Moves the frames of `queue` to the end of `text`, as far as they fit into one write. */
function withFrames(text: string, queue: Call[]): string {
  let longer = text;
  let count = 0;
  for (const call of queue) {
    if (longer.length >= WRITTEN_AT_ONCE) break;
    longer += `${call.id} ${call.unwritten}`;
    call.unwritten = undefined;
    count++;
  }
  if (count > 0) queue.splice(0, count);
  return longer;
}

// The pure decisions of both clients, from one table each. The cases in restarts.ts and schedules.ts test the same with a
// real service.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { it } from "node:test";
import { LANGUAGES, type Language } from "./driver.js";
import { run } from "./servers.js";

/** What has happened, what the client knows, and what it must decide. */
type Row = [event: object | string, state: object, expected: string | object];

function retries(): Row[] {
  const failure = (code: string) => ({ code, hasWaited: false, hadLongestWait: false, isLateGrant: false });
  const late = (code: string) => ({ ...failure(code), hasWaited: true });
  const limited = {
    hasTimeout: true,
    hasTimeLeft: true,
    triesOnce: false,
    isCandidate: false,
    hasUntriedService: false,
    hasConnected: true,
    hasFoundService: true,
  };
  const timedOut = { ...limited, hasTimeLeft: false };
  const unlimited = { ...limited, hasTimeout: false };
  const neverConnected = { hasConnected: false, hasFoundService: false };

  return [
    [late("busy"), limited, "give_up"],
    [{ ...late("busy"), hadLongestWait: true }, limited, "rejoin"],
    [{ ...late("busy"), hadLongestWait: true }, timedOut, "give_up"],
    [{ ...failure("busy"), hadLongestWait: true }, unlimited, "give_up"],
    [late("forbidden"), { ...unlimited, hasUntriedService: true }, "give_up"],
    [{ ...late("unavailable"), isLateGrant: true }, unlimited, "give_up"],
    [late("unreachable"), limited, "rejoin"],
    [late("unavailable"), timedOut, "give_up"],
    [late("unavailable"), { ...timedOut, hasUntriedService: true }, "give_up"],
    [late("unavailable"), { ...timedOut, hasUntriedService: true, triesOnce: true }, "next_service"],
    [late("unreachable"), { ...timedOut, hasUntriedService: true }, "next_service"],
    [failure("full"), { ...timedOut, hasUntriedService: true }, "next_service"],
    [failure("full"), limited, "give_up"],
    [failure("unavailable"), limited, "give_up"],
    [failure("unavailable"), unlimited, "pause"],
    [failure("stopping"), limited, "pause"],
    [failure("unreachable"), limited, "pause"],
    [failure("unreachable"), timedOut, "give_up"],
    [failure("unreachable"), { ...limited, hasFoundService: false }, "give_up"],
    [failure("unreachable"), { ...unlimited, ...neverConnected }, "give_up"],
    [failure("unreachable"), { ...unlimited, ...neverConnected, isCandidate: true }, "pause"],
    [failure("unreachable"), { ...limited, ...neverConnected, isCandidate: true }, "give_up"],
  ];
}

function ticks(): Row[] {
  // The job runs every minute, and its latest tick was 200 ms ago.
  const next = { latest_tick_unix_ms: 0, elapsed_ms: 200, tick_unix_ms: 60_000, remaining_ms: 59_800, joinable: false };
  const before = { handledTick: -60_000, sinceStartMs: 90_000, lastRun: "none", waitMs: Number.MAX_SAFE_INTEGER };
  const after = { ...before, sinceStartMs: 100 };
  const again = { ...before, handledTick: 0 };
  const run = { kind: "run", tick: 0, afterMs: -200 };
  const skip = { kind: "skip", tick: 60_000, afterMs: 59_800 };

  return [
    [next, before, run],
    [next, { ...before, lastRun: "failed" }, { ...run, afterMs: 800 }],
    [
      { ...next, tick_unix_ms: 1000, remaining_ms: 800 },
      { ...before, lastRun: "just_failed" },
      { ...run, afterMs: 50 },
    ],
    [next, { ...before, lastRun: "succeeded", sinceRunMs: 50, waitMs: 150 }, run],
    [next, { ...before, lastRun: "succeeded", sinceRunMs: 50, waitMs: 149 }, skip],
    [next, after, skip],
    [{ ...next, catch_up: true }, after, run],
    [{ ...next, joinable: true }, after, run],
    [{ ...next, recheck_ms: 1000 }, after, { kind: "wait", afterMs: 1000 }],
    [{ ...next, catch_up: true }, again, skip],
    [{ ...next, joinable: true }, again, { kind: "stand_by", tick: 0, afterMs: 1000 }],
    [{ ...next, joinable: true }, { ...again, lastRun: "just_failed" }, { kind: "retry" }],
    [next, { ...again, lastRun: "just_failed" }, { ...skip, afterMs: 60_800 }],
  ];
}

/** The file is a link to the cases of Rust's masking.rs. */
function maskings(): Row[] {
  const lines = readFileSync("masking-cases.txt", "utf8").split("\n");
  const cases = lines.filter((line) => line && !line.startsWith("#")).map((line) => line.split(" => "));
  assert(cases.length > 0);
  return cases.map(([text = "", shown = text]) => [text, {}, shown]);
}

for (const language of Object.keys(LANGUAGES) as Language[]) {
  it(`${language}: decision: a message masks passwords, and nothing else`, () => check(language, "mask", maskings()));
  it(`${language}: decision: a wait rejoins, asks the next service, pauses or gives up`, () =>
    check(language, "retry", retries()));
  it(`${language}: decision: a host retries, runs, stands by, waits or skips`, () => check(language, "tick", ticks()));
}

const NODE_FUNCTIONS = {
  retry: ["retry", "decideRetry"],
  tick: ["decision", "decide"],
  mask: ["masking", "masked"],
} as const;

async function check(language: Language, subject: keyof typeof NODE_FUNCTIONS, rows: Row[]): Promise<void> {
  const decisions = language === "node" ? decideInNode(subject, rows) : await decideInJava(subject, rows);
  for (const [index, row] of rows.entries()) {
    const [decision, expected] = [decisions[index], row[2]];
    // Java's record also has the fields that its kind does not use.
    const whole = typeof expected === "string" ? expected : { ...(decision as object), ...expected };
    assert.deepEqual(decision, whole, JSON.stringify(row));
  }
}

function decideInNode(subject: keyof typeof NODE_FUNCTIONS, rows: Row[]): unknown[] {
  // The package does not export these modules.
  const load = createRequire(createRequire(import.meta.url).resolve("fencepost"));
  const [file, name] = NODE_FUNCTIONS[subject];
  return rows.map(([event, state]) => load(`./${file}.js`)[name](event, state));
}

/** Java's enums are in upper case. */
async function decideInJava(subject: string, rows: Row[]): Promise<unknown[]> {
  const input = JSON.stringify(rows, (key, value) => (key === "lastRun" ? value.toUpperCase() : value));
  const running = run("java", ["fencepost.Decisions", subject]);
  running.child.stdin?.end(input);
  const { stdout } = await running;
  return JSON.parse(subject === "mask" ? stdout : stdout.replace(/"[A-Z_]+"/g, (name) => name.toLowerCase()));
}

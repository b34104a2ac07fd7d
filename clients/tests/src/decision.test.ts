// The pure decisions of both clients, from one table each. The cases in restarts.ts test the same with a real service.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { it } from "node:test";
import { LANGUAGES, type Language } from "./driver.js";
import { run } from "./servers.js";

/** What has happened, what the client knows, and what it must decide. */
type Row = [event: object | string, state: object, expected: string];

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
    [failure("outdated"), { ...timedOut, hasUntriedService: true }, "next_service"],
    [late("outdated"), unlimited, "give_up"],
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
}

const NODE_FUNCTIONS = {
  retry: ["lease/retry", "decideRetry"],
  mask: ["masking", "masked"],
} as const;

async function check(language: Language, subject: keyof typeof NODE_FUNCTIONS, rows: Row[]): Promise<void> {
  const decisions = language === "node" ? decideInNode(subject, rows) : await decideInJava(subject, rows);
  for (const [index, row] of rows.entries()) assert.equal(decisions[index], row[2], JSON.stringify(row));
}

function decideInNode(subject: keyof typeof NODE_FUNCTIONS, rows: Row[]): unknown[] {
  // The package does not export these modules.
  const load = createRequire(createRequire(import.meta.url).resolve("fencepost"));
  const [file, name] = NODE_FUNCTIONS[subject];
  return rows.map(([event, state]) => load(`./${file}.js`)[name](event, state));
}

/** Java's enums are in upper case. */
async function decideInJava(subject: string, rows: Row[]): Promise<unknown[]> {
  const running = run("java", ["fencepost.Decisions", subject]);
  running.child.stdin?.end(JSON.stringify(rows));
  const { stdout } = await running;
  return JSON.parse(subject === "mask" ? stdout : stdout.replace(/"[A-Z_]+"/g, (name) => name.toLowerCase()));
}

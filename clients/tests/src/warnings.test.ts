// Node's warnings about calls that hang, or that do not do what they seem to say.

import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { run } from "./servers.js";

/** Runs `code` in a process of its own, since each warning comes only once. The first one aborts `signal`. */
async function warningsOf(code: string): Promise<string> {
  const program = `import { Fencepost } from "fencepost";
    import { setTimeout as sleep } from "node:timers/promises";
    const warned = new AbortController();
    const { signal } = warned;
    process.on("warning", ({ message }) => {
      console.log(message);
      warned.abort();
    });
    const locks = await Fencepost.open("memory:warnings");
    try { ${code} } catch (error) { if (error !== signal.reason) throw error; }`;
  return (await run(process.execPath, ["--input-type=module", "--eval", program], { timeout: 60_000 })).stdout;
}

const INNER = `() => locks.withLock("a", { signal }, () => {})`;
const NESTED = {
  "a lock far down in its own work": `const down = async (depth) => {
      await sleep(1);
      await Promise.all([depth ? down(depth - 1) : locks.lock("a", { signal })]);
    };
    await locks.withLock("a", () => locks.withLock("b", () => down(20)))`,
  "a reader inside a reader": `const read = (work) => locks.withLock("a", { shared: true }, work);
    await read(() => read(() => {}))`,
  "more permits than the work has left": `const use = (work) => locks.withLock("a", { permits: 2, of: 3, signal }, work);
    await use(() => use(() => {}))`,
  "one of several locks": `await locks.withSeveral(["0", "a"], () => locks.several(["a", "b"], { signal }))`,
  "the lock of a leader": `await locks.lead("a", { signal }, ${INNER})`,
  "the lock of a job": `await locks.schedule("a", { cron: "* * * * * *", signal }, ${INNER})`,
  "the key of once": `await locks.once("a", () => locks.once("a", { signal }, () => {}))`,
};

describe("warnings in Node", { concurrency: 2, timeout: 180_000 }, () => {
  for (const [what, code] of Object.entries(NESTED)) {
    it(`warning: a nested call for ${what}`, async () => {
      assert.match(await warningsOf(code), /^a call waits for (once\/)?a, .* not re-entrant/);
    });
  }

  it("warning: none for callers that merely want the same lock", async () => {
    const code = `const caller = async (options, delayMs) => {
        await sleep(delayMs);
        await locks.withLock("own/" + delayMs, () => locks.withLock("a", options, () => sleep(20)));
      };
      for (const options of [{}, { shared: true }, { permits: 1, of: 2 }]) {
        await Promise.all(Array.from({ length: 10 }, (_, index) => caller(options, 5 * index)));
      }

      let notAwaited;
      await locks.withLock("b", async () => {
        notAwaited = locks.withLock("b", () => {});
        await locks.lock("b", { waitMs: 0 }).catch(() => {});
        await locks.once("b", () => {});
        await (await Fencepost.open("memory:other")).withLock("b", () => {});
      });
      await notAwaited;`;
    assert.equal(await warningsOf(code), "");
  });

  it("warning: none for a second permit that fits", async () => {
    const code = `const use = (work) => locks.withLock("a", { permits: 1, of: 2 }, work);
      await use(() => use(() => {}));`;
    assert.equal(await warningsOf(code), "");
  });

  it("warning: the check for nesting fails no call if stack traces cannot be formatted", async () => {
    const code = `Error.prepareStackTrace = () => { throw new Error("broken"); };
      let second;
      await locks.withLock("a", async () => {
        second = locks.withLock("a", () => "granted").catch(({ message }) => message);
        await sleep(50);
      });
      console.log(await second);`;
    assert.equal(await warningsOf(code), "granted\n");
  });

  for (const call of [
    `locks.lead("a", { signal }, () => sleep(1e6, 0, { signal }))`,
    `locks.schedule("a", { cron: "@daily", signal }, String)`,
  ]) {
    const name = /lead|schedule/.exec(call)?.[0];
    it(`warning: ${name} on memory: in production`, async () => {
      const code = `process.env.NODE_ENV = "production"; setTimeout(() => warned.abort(), 1000); await ${call}`;
      assert.match(await warningsOf(code), /^\w+ was called for a on a memory: store, .*\n$/);
    });

    it(`warning: a second ${name} for one name, unless the first has been stopped`, async () => {
      const start = (signal: string) => `((signal) => ${call})(${signal})`;
      const second = `setTimeout(() => warned.abort(), 1000); await ${call}`;
      assert.match(await warningsOf(`${call}; ${second}`), /^\w+ was called for a while an earlier call/);
      const reload = `const old = new AbortController(); ${start("old.signal")}; old.abort(); ${call.replace('"a"', '"b"')};`;
      assert.equal(await warningsOf(`${reload} ${second}`), "");
    });
  }
});

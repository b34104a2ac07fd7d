// Lets try-upgrade use the Node client of either release from the shell. UpgradeProbe.java does the same for Java.
//
//   node upgrade-probe.mjs SERVICE lock|several|once|tick NAME COMMAND...
//
// It runs the command as the work of that call, and prints the result, or else the code of the client's error.

import { execFile } from "node:child_process";
import { promisify } from "node:util";
import { Fencepost, FencepostError } from "fencepost";

const [url, call, name, program, ...args] = process.argv.slice(2);
const options = { waitMs: 0, ttlMs: 3000 };
const work = async () => (await promisify(execFile)(program, args)).stdout.trim();

async function tick(locks) {
  const stop = new AbortController();
  let output;
  await locks.schedule(name, { cron: "* * * * * *", signal: stop.signal, succeedAfterStop: true }, async () => {
    output = await work();
    stop.abort();
  });
  return output;
}

const calls = {
  lock: (locks) => locks.withLock(name, options, work),
  several: (locks) => locks.withSeveral([`${name}-too`, name], options, work),
  once: (locks) => locks.once(name, { ...options, payload: "order" }, work),
  tick,
};

try {
  console.log(await calls[call](new Fencepost(url)));
} catch (error) {
  if (!(error instanceof FencepostError)) throw error;
  console.log(error.code);
}

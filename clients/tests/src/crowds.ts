// Hundreds of callers at one lock. MySQL is the hardest store for that, since a client sends one statement at a time.

import assert from "node:assert/strict";
import type { Cases } from "./case.js";
import { distant } from "./relay.js";

/** Long enough for a busy test machine, and too short for one round trip for each caller. */
const waitMs = 3000;

export const CROWDS: Cases = {
  async "a crowd at one lock costs no other lease, and is told in time that the lock is busy"({ client, servers }) {
    const mariadb = await servers.mariadb();
    const holder = await client.hold({ url: mariadb.url, isStore: true }, "crowded");
    const store = mariadb.url.replace(`${mariadb.port}`, `${await distant(servers.test, mariadb, 20)}`);

    for (const target of [{ url: store, isStore: true }, await servers.service(store)]) {
      const { result } = await client.start("crowd", target, "crowded", { waitMs, ttlMs: 4500 }).expect("returned");
      assert(Number(result) < 2 * waitMs, `a call took ${result} ms`);
    }
    await holder.finish();
  },
};

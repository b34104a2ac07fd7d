// A password in the name of a lock, or in the label of a client, appears in no error, warning or log line.

import assert from "node:assert/strict";
import type { Cases } from "./case.js";
import { Driver } from "./driver.js";
import { ask, eventually, who } from "./servers.js";

const LOGIN = "postgres://app:tulip77@db/shop";
const NAME = "https://shop/export?token=tulip77";
const SHOWN = "https://shop/export?token=***";

export const PASSWORDS: Cases = {
  async "a name with a login is refused"({ client, service }) {
    for (const form of ["withLock", "several", "campaign", "once"] as const) {
      const { message } = await client.start(form, service, LOGIN).expectError("InvalidRequest");
      assert.match(`${message}`, /app:\*{3}@db.* contains a password/);
    }
    await client.start("schedule", service, LOGIN, { cron: "@yearly" }).expectError("InvalidRequest");
  },

  async "a website before an e-mail address is a name, and stays masked"({ client, service }) {
    const name = "signup:https://idp.example.com:ann@example.com";
    using own = new Driver(client.language);
    await own.hold(service, name);
    const { message } = await client.start("withLock", service, name, { waitMs: 0 }).expectError("Busy");
    assert.match(`${message}`, /idp\.example\.com:\*{3}@example\.com/);
  },

  async "a token in a name is stored, and no line shows it"({ client, service }) {
    using own = new Driver(client.language);
    const candidate = own.start("lead", service, NAME, { ttlMs: 3000 });
    await candidate.expect("held");
    assert.equal((await who(service, NAME)).holders.length, 1);
    const { message } = await own.start("withLock", service, NAME, { waitMs: 0 }).expectError("Busy");
    await ask(service, "/break", NAME, {});
    await candidate.expect("lost");
    candidate.end();
    await eventually(() => own.warnings.includes(`${SHOWN} has failed, and goes on`));
    assert.doesNotMatch(message + own.warnings, /tulip77/);
  },

  async "a password in a client's label is masked in its rival's error"({ client, service }) {
    using own = new Driver(client.language);
    await own.hold({ ...service, label: LOGIN }, "a");
    const error = await client.start("withLock", service, "a", { waitMs: 0 }).expectError("Busy");
    assert.equal(error.busy?.[1], "postgres://app:***@db/shop");
    assert.doesNotMatch(JSON.stringify(error) + own.warnings, /tulip77/);
  },
};

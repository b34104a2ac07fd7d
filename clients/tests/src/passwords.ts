// A password in the name of a lock, or in the label of a client, appears in no error, warning or log line.

import assert from "node:assert/strict";
import type { Cases } from "./case.js";
import { Driver } from "./driver.js";
import { ask, eventually, who } from "./servers.js";

const NAME = "postgres://app:tulip77@db/shop";
const SHOWN = "postgres://app:***@db/shop";

/** Names, and how messages show them. */
const NAMES = {
  [NAME]: SHOWN,
  "mysql://app:tu@li/p?77@db/shop": "mysql://app:***@db/shop",
  "smtp://ann@shop.example:1234@mail": "smtp://ann@shop.example:***@mail",
  "rediss://tulip77@cache": "rediss://***@cache",
  "redis://ann@shop:tulip77@cache": "redis://ann@shop:***@cache",
  "https://h/x?page=2&Access_Token=tu@lip77&user=ann": "https://h/x?page=2&Access_Token=***&user=ann",
  "a://h?pass=1&secret_key=2&auth=3&credentials=4&b": "a://h?pass=***&secret_key=***&auth=***&credentials=***&b",
  "redis://:12/tulip77@cache": "redis://:***@cache",
  "redis://h:1?moving_to=etcd://$u:tulip77@e": "redis://h:1?moving_to=etcd://$u:***@e",
  "/locks/pg%3A%2F%2Fu%3Atulip77%40h%C3%BC%": "/locks/pg://u:***@hü%",
};
const HARMLESS = [
  "https://h:8443/users/ann@h",
  "etcd://[::1]:2379/a@b",
  "pg://app@db:5432?password_file=/run/a&secret_file=/run/b",
  "search?token=7",
  "https://h/books?author=ann&passenger=7",
  "https://h/books?pageToken=7&secret_name=db&bypass=1",
  "docker://alpine:3.19@sha256:ab",
  "etcd://USER:PASSWORD@HOST",
  "/locks/https%3A%2F%2Fshop.example",
];

export const PASSWORDS: Cases = {
  async "errors mask the password in a name, and nothing else"({ client, servers, redis }) {
    const service = await servers.service(redis.url);
    for (const [name, shown] of [...Object.entries(NAMES), ...HARMLESS.map((name) => [name, name] as const)]) {
      // The client writes this message itself, so the service cannot have masked it.
      const { message } = await client.start("fence", service, name).expectError("Fencepost");
      assert(message?.includes(`no fence for ${shown}`), message);
    }
  },

  async "a password in a name is stored with one warning, and no line shows it"({ client, service }) {
    using own = new Driver(client.language);
    const candidate = own.start("lead", service, NAME, { ttlMs: 3000 });
    await candidate.expect("held");
    assert.equal((await who(service, NAME)).holders.length, 1);
    const { message } = await own.start("withLock", service, NAME, { waitMs: 0 }).expectError("Busy");
    await ask(service, "/break", NAME, {});
    await candidate.expect("lost");
    candidate.end();
    await eventually(() => own.warnings.includes(`${SHOWN} has failed, and goes on`));
    assert.equal(own.warnings.split(`the name "${SHOWN}" seems to contain a password`).length, 2, own.warnings);
    assert.doesNotMatch(message + own.warnings, /tulip77/);
  },

  async "a password in a client's label gets a warning, and its rival's error masks it"({ client, service }) {
    using own = new Driver(client.language);
    await own.hold({ ...service, label: NAME }, "a");
    const { message } = await client.start("withLock", service, "a", { waitMs: 0 }).expectError("Busy");
    await eventually(() => own.warnings.includes(`the label "${SHOWN}" seems to contain a password`));
    assert.doesNotMatch(message + own.warnings, /tulip77/);
  },
};

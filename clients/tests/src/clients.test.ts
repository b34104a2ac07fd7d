import { after, describe, it } from "node:test";
import { CANCELLING } from "./cancelling.js";
import type { Cases } from "./case.js";
import { CROWDS } from "./crowds.js";
import { DEPLOYMENTS } from "./deployments.js";
import { Driver, LANGUAGES, type Language } from "./driver.js";
import { ENDINGS } from "./endings.js";
import { FAULTS } from "./faults.js";
import { FEATURES } from "./features.js";
import { JOB_OPERATIONS } from "./job-operations.js";
import { MANUAL } from "./manual.js";
import { METRICS } from "./metrics.js";
import { OUTAGES } from "./outages.js";
import { OUTDATED } from "./outdated.js";
import { PASSWORDS } from "./passwords.js";
import { RELEASES } from "./releases.js";
import { RESTARTS } from "./restarts.js";
import { SCHEDULES } from "./schedules.js";
import { Servers } from "./servers.js";
import { SEVERAL } from "./several.js";

describe("both clients", () => {
  const clients: { [language in Language]?: Driver } = {};
  after(() => {
    for (const client of Object.values(clients)) client[Symbol.dispose]();
  });
  const define = (cases: Cases) => {
    for (const [promise, check] of Object.entries(cases)) {
      for (const language of Object.keys(LANGUAGES) as Language[]) {
        it(`${language}: ${promise}`, { timeout: 180_000 }, async (test) => {
          clients[language] ??= new Driver(language);
          const client = clients[language];
          const servers = new Servers(test);
          const redis = await servers.redis();
          const store = `${redis.url}?fence=clock`;
          await check({ client, servers, redis, store, service: await servers.service(store) });
        });
      }
    }
  };
  describe("cases that mostly wait", { concurrency: 12 }, () =>
    define({
      ...FEATURES,
      ...SEVERAL,
      ...OUTAGES,
      ...SCHEDULES,
      ...JOB_OPERATIONS,
      ...DEPLOYMENTS,
      ...RESTARTS,
      ...RELEASES,
      ...ENDINGS,
      ...FAULTS,
    }),
  );
  // These would use up the margins of the others.
  describe("cases that keep the machine busy", { concurrency: 3 }, () =>
    define({ ...MANUAL, ...PASSWORDS, ...CANCELLING, ...METRICS, ...OUTDATED }),
  );
  describe("cases that need the machine for themselves", () => define(CROWDS));
});

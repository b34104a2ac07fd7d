// What only the Java client has, and the recipes of its page. The assertions are in the JUnit tests of ../drivers.

import assert from "node:assert/strict";
import { mkdtempSync, readdirSync, symlinkSync } from "node:fs";
import { describe, it, type TestContext } from "node:test";
import { fenceTable } from "fencepost";
import pg from "pg";
import { Driver } from "./driver.js";
import { junit } from "./junit.js";
import { atFirst, relay } from "./relay.js";
import { eventually, pause, run, Servers, TOKEN } from "./servers.js";

describe("Java", { concurrency: 4, timeout: 600_000 }, () => {
  it("java: 300 leases need a few requests, and a handful of threads when a shared service stalls (BatchChecks.stall)", async (test) => {
    const { servers, store, java } = await setUp(test);
    let isStalled = false;
    let renewals = 0;
    const { url } = await relay(test, await servers.service(store), (request, reply, socket) => {
      if (request.includes("/renew")) renewals++;
      if (!isStalled) socket.write(reply);
      isStalled ||= request.includes("name=stall");
    });
    await java("BatchChecks.stall", shared(url));
    assert(renewals > 0 && renewals < 100, `${renewals} requests`);
  });

  it("java: the time that a restart takes counts towards the wait timeout (RestartChecks.waitTimeout)", async (test) => {
    await (await setUp(test)).java("RestartChecks.waitTimeout");
  });

  it("java: a batch of renewals that hangs costs no other lease (r1) (BatchChecks.hangingBatch)", async (test) => {
    const { servers, store, java } = await setUp(test);
    const drop = atFirst("renew", () => {});
    await java("BatchChecks.hangingBatch", shared((await relay(test, await servers.service(store), drop)).url));
  });

  it("java: several takes 1,000 free locks in one request (BatchChecks.thousandLocks)", async (test) => {
    const { servers, store, java } = await setUp(test);
    const paths: string[] = [];
    const { url } = await relay(
      test,
      await servers.service(store),
      (_request, reply, socket) => socket.write(reply),
      (request) => {
        paths.push(...(/^POST (\S+\/take)/.exec(request)?.slice(1) ?? []));
        return request;
      },
    );
    await java("BatchChecks.thousandLocks", shared(url));
    assert.deepEqual(paths, ["/v1/leases/take"]);
  });

  it("java: several waits for all its releases while the service answers, and their delay is no loss (BatchChecks.slowReleases)", async (test) => {
    const { servers, store, java } = await setUp(test);
    let releases = 0;
    const { url } = await relay(test, await servers.service(store), (request, reply, socket) => {
      if (!request.includes("/release")) return socket.write(reply);
      releases++;
      return setTimeout(() => socket.write(reply), 1500);
    });
    await java("BatchChecks.slowReleases", shared(url));
    assert.equal(releases, 100);
  });

  const batchChecks = {
    "BatchChecks.stalledReleases":
      "several releases 1,000 single locks with a few threads, and waits only once for a stalled service",
    "BatchChecks.largeBatches":
      "renewals stay within the limits of a request, and a loss in a batch costs no other lease",
    "BatchChecks.blockingCallbacks": "callbacks that block delay no other report of a loss",
    "BatchChecks.several": "several names the lock that was busy, and also takes locks as a reader",
  };
  for (const [check, promise] of Object.entries(batchChecks)) {
    it(`java: ${promise} (${check})`, async (test) => {
      await (await setUp(test)).java(check);
    });
  }

  for (const [layer, BEANS] of Object.entries({ JDBC: "", JPA: "Jpa" })) {
    for (const threads of ["platform", "virtual"]) {
      const skip = threads === "virtual" && !process.env.NEW_JAVA && "needs scripts/testing/test-clients --all";
      const promise = "lose no update, and report what happened after a loss";
      it(`java: the manual's transfers with ${layer} on ${threads} threads ${promise} (SpringChecks.transfers, SpringChecks.losses)`, {
        skip,
      }, async (test) => {
        const { spring } = await setUpSpring(test, threads === "virtual" ? process.env.NEW_JAVA : "java");
        const variables = { BEANS, JDK_JAVA_OPTIONS: `-Dvirtual=${threads === "virtual"}` };
        for (const check of ["SpringChecks.transfers", "SpringChecks.losses"]) await spring(check, variables);
      });
    }
  }

  it("java: the manual's transaction lock outlasts its holder's pause, and ends at a kill (SpringChecks.transfer)", async (test) => {
    const { url, query, spring } = await setUpSpring(test);
    const blocker = new pg.Client(url).on("error", () => {});
    await blocker.connect();
    const waitsFor = (type: string) =>
      eventually(
        async () => (await query(`SELECT FROM pg_locks WHERE NOT granted AND locktype = '${type}'`)).rowCount === 1,
      );
    const signalAfterDebit = async (signal: NodeJS.Signals) => {
      await blocker.query("BEGIN; SELECT FROM accounts WHERE id = 2 FOR UPDATE");
      const transfer = spring("SpringChecks.transfer");
      test.after(() => transfer.child.kill("SIGKILL"));
      const ending = transfer.then(
        () => "committed",
        (error) => error.signal ?? error.stderr,
      );
      await waitsFor("transactionid");
      if (signal === "SIGSTOP") await pause(transfer.child);
      else transfer.child.kill(signal);
      await blocker.query("ROLLBACK");
      return { child: transfer.child, ending };
    };

    const paused = await signalAfterDebit("SIGSTOP");
    await Promise.all([spring("SpringChecks.transfer"), waitsFor("advisory").then(() => paused.child.kill("SIGCONT"))]);
    assert.equal(await paused.ending, "committed");

    assert.equal(await (await signalAfterDebit("SIGKILL")).ending, "SIGKILL");
    await spring("SpringChecks.transfer");
    const { rows } = await query("SELECT balance FROM accounts WHERE id <= 2 ORDER BY id");
    assert.deepEqual(rows, [{ balance: 70 }, { balance: 130 }]);
  });

  it("java: the manual's /metrics for Spring has the registry's series and ours, and Prometheus reads it (SpringChecks.metrics)", async (test) => {
    const { stdout } = await (await setUpSpring(test)).spring("SpringChecks.metrics", {
      BEANS: "Monitoring PrometheusMeterRegistry",
    });
    assert.match(stdout, /^jvm_threads_live_threads 7.*^fencepost_/ms);
    const check = run("promtool", ["check", "metrics"]);
    check.child.stdin?.end(stdout);
    await check.catch((error) => assert.equal(error.code, 3, error.stderr)); // that is only advice on style
  });

  it("java: fenced reads afresh under open-in-view, and reports Spring's callbacks and rollbacks truly (FencedChecks.features)", async (test) => {
    const { spring } = await setUpOrders(test);
    const { stderr } = await spring("FencedChecks.features", { BEANS: "Jpa OrderRepository" });
    assert.match(stderr, /has committed, but a callback/);
  });

  it("java: after Spring's commit, fenced runs in a transaction of its own (FencedChecks.afterCommit)", async (test) => {
    await (await setUpOrders(test)).spring("FencedChecks.afterCommit", { BEANS: "Jpa OrderRepository" });
  });

  const connectionChecks = {
    "FencedConnectionChecks.endings": "fenced commits nothing once its work has tried to end the transaction",
    "FencedConnectionChecks.rollbacks":
      "fenced commits nothing after its work has rolled back, and passes on the work's own error",
    "FencedConnectionChecks.sharedConnection":
      "fenced refuses a shared connection whose transaction holds a transaction lock",
  };
  for (const [check, promise] of Object.entries(connectionChecks)) {
    for (const [layer, libraries] of Object.entries({ JDBC: [], Spring: ["spring/*"] })) {
      it(`java: with ${layer}, ${promise} (${check})`, async (test) => {
        const { url, java } = await setUpOrders(test);
        await java(check, { DATABASE_URL: url }, libraries);
      });
    }
  }

  const transactionChecks = {
    "OpenTransactionChecks.refusals":
      "withLock or once that would end before Spring's commit is refused before its work",
    "OpenTransactionChecks.earlyReleases":
      "a lease that is closed before Spring's commit stays held until then, so no update is lost",
    "OpenTransactionChecks.takenBefore":
      "a lease that is taken before Spring's transaction and closed inside it stays held until the commit",
    "OpenTransactionChecks.keptLocks":
      "a lock that is kept until Spring's commit reports its loss, and ends a deadlock",
    "OpenTransactionChecks.newTransactions": "a new transaction after Spring's commit refuses locks like any other",
    "OpenTransactionChecks.newTransactionsInTest":
      "a new transaction inside that of Spring's test refuses locks like any other",
    "OpenTransactionChecks.rightUses":
      "permits are allowed, and so are locks in Spring's tests, read-only transactions and callbacks",
  };
  for (const [check, promise] of Object.entries(transactionChecks)) {
    it(`java: ${promise} (${check})`, async (test) => {
      await (await setUpSpring(test)).spring(check);
    });
  }

  it("java: the manual's invitation is sent once for each customer and key, also after a crash (SpringChecks.crashAfterInvitation, SpringChecks.invitations)", async (test) => {
    const { spring } = await setUpSpring(test);
    await assert.rejects(spring("SpringChecks.crashAfterInvitation"), { code: 9 });
    await spring("SpringChecks.invitations");
  });

  it("java: the manual's invitation tells a retry, an outage and a busy lock in its work apart (SpringChecks.invitationsUnderFaults)", async (test) => {
    const { store, spring } = await setUpSpring(test);
    await spring("SpringChecks.invitationsUnderFaults", { REDIS_URL: store.replace(/\?.*/, "") });
  });

  it("java: the manual's job rolls back at SIGTERM, and the next instance repeats the tick (SpringChecks.stoppedRun, SpringChecks.repeatedRun)", async (test) => {
    const { spring, query } = await setUpSpring(test);
    const BEANS = "Jobs CleanerBean";
    const stopped = await spring("SpringChecks.stoppedRun", { BEANS, CLEANUP_MS: "600000" }).catch((error) => error);
    assert.equal(stopped.code, 143, stopped.stderr);
    assert.equal((await query("SELECT * FROM cleaned")).rowCount, 0);
    await spring("SpringChecks.repeatedRun", { BEANS, SCHEDULE: stopped.stdout.trim() });
  });

  it("java: the manual's job overlaps neither with a direct call nor under @Async (SpringChecks.directCall)", async (test) => {
    const { spring, query } = await setUpSpring(test);
    for (const more of ["", "org.springframework.scheduling.annotation.AsyncAnnotationBeanPostProcessor"]) {
      await spring("SpringChecks.directCall", { BEANS: `Jobs CleanerBean ${more}`, SCHEDULE: "* * * * * *" });
      await query("DELETE FROM cleaned");
    }
  });

  const checks = {
    "ClientChecks.stuckThread": "a thread that cannot be interrupted costs no other lease",
    "ClientChecks.close": "close ends jobs and waits, and renews the locks of running work for 10 s",
    "ClientChecks.closeInsideBlock": "close releases its caller's locks, and passes none on to a waiting call",
    "ClientChecks.finishAtClose": "close waits for a run that nobody would repeat",
    "ClientChecks.warnAtClose": "close says which run it is waiting for",
    "ClientChecks.exitInRun": "the shutdown does not wait for a run that has called System.exit",
    "ClientChecks.pausedService":
      "releases wait only once for a paused private service, and their repeats share 16 threads",
    "ClientChecks.reentrant": "a re-entrant lock counts its holds by thread and name",
    "ClientChecks.reentrantInterrupt": "an interrupt does not make tryLock miss a free lock",
    "ClientChecks.reentrantLoss": "a re-entrant lock reports a loss at unlock at the latest",
    "ClientChecks.memory": "clients of one store in memory share a service, which ends with the last of them",
  };
  for (const [check, promise] of Object.entries(checks)) {
    it(`java: ${promise} (${check})`, async (test) => {
      await (await setUp(test)).java(check);
    });
  }

  it("java: a job's task enters its own lock through reentrant, and is warned if it waits for it (ClientChecks.reentrantInJob)", async (test) => {
    const { stderr } = await (await setUp(test)).java("ClientChecks.reentrantInJob");
    assert.match(stderr, /a call waits for scheduled, which the same thread holds/);
  });

  const onceChecks = {
    "ResultChecks.plainResults": "once returns what its work returned, or else stores no result",
    "ResultChecks.typedResults": "a retry of once gets the same generic or sealed type",
    "ResultChecks.ownAdapters": "once prefers the adapters of the program's own Gson",
    "ResultChecks.refusedTypes": "once refuses a type that a retry could not get, before the work",
    "ResultChecks.workThatHasNotRun": "work that has not run yet is neither stored as done nor released as finished",
    "ResultChecks.numberOfAnotherType": "a retry of once refuses a number that its type cannot hold",
    "ResultChecks.stablePayloads": "sets and bytes are stable payloads of once",
    "ResultChecks.payloadsOfOlderHosts": "a payload of once that matched on 0.2.0 still does, in both directions",
    "LateWorkChecks.stalls": "once keeps the result of work that has stalled, unless another came first",
    "LateWorkChecks.earlyReturns": "once runs work again that has returned after a stop",
    "LateWorkChecks.interruptedPause": "an interrupt from its own work does not end a job",
    "LateWorkChecks.tenants": "no stage and no callback runs with the tenant of another caller",
  };
  for (const [check, promise] of Object.entries(onceChecks)) {
    it(`java: ${promise} (${check})`, async (test) => {
      await (await setUp(test)).java(check);
    });
  }

  it("java: once never repeats work that has returned after its caller's interrupt (LateWorkChecks.callersInterrupts)", async (test) => {
    const { stderr } = await (await setUp(test)).java("LateWorkChecks.callersInterrupts");
    const keys = stderr.match(/\S+(?= has returned after its caller interrupted it.*not-kept.*succeedAfterStop)/g);
    assert.deepEqual(keys, ["cancelled", "shut-down", "late"]);
  });

  it("java: a run that leaves its thread interrupted has succeeded, and fails no later one (LateWorkChecks.interruptedRuns)", async (test) => {
    const { stderr } = await (await setUp(test)).java("LateWorkChecks.interruptedRuns");
    assert.equal(stderr, "");
  });

  it("java: once converts its results with the program's Jackson (JacksonChecks.results)", async (test) => {
    await (await setUp(test)).java("JacksonChecks.results", {}, ["jackson/*"]);
  });

  it("java: a second schedule or lead of one name on one client gets a warning (LateWorkChecks.secondJobs)", async (test) => {
    const { stderr } = await (await setUp(test)).java("LateWorkChecks.secondJobs");
    assert.deepEqual(stderr.match(/(?<=already has a job named )[\w-]+/g), ["twice-scheduled", "twice-led"]);
  });

  it("java: with checkManually, only check reports a loss, and each release logs it (ClientChecks.checkManually)", async (test) => {
    const { stderr } = await (await setUp(test)).java("ClientChecks.checkManually");
    assert.equal(stderr.match(/a lock was lost before its release/g)?.length, 4, stderr);
  });

  it("java: close ends the jobs and elections of a shared service's client (ClientChecks.closeShared)", async (test) => {
    const { servers, store, java } = await setUp(test);
    const { stderr } = await java("ClientChecks.closeShared", shared((await servers.service(store)).url));
    assert.equal(stderr, "");
  });

  it("java: private: close removes the socket of a service that it has to kill (ClientChecks.closePaused)", async (test) => {
    const { servers, java } = await setUp(test);
    const TMPDIR = mkdtempSync(`${servers.folder}/paused-`);
    await java("ClientChecks.closePaused", { TMPDIR });
    assert.deepEqual(readdirSync(TMPDIR), []);
  });

  it("java: SIGTERM waits for a run that nobody would repeat (ClientChecks.finishAtSignal)", async (test) => {
    const { java } = await setUp(test);
    await assert.rejects(java("ClientChecks.finishAtSignal"), { code: 143, stdout: "finished" });
  });

  it("java: a run that fails after SIGTERM is logged, although java.util.logging has ended (ClientChecks.failAtSignal)", async (test) => {
    const { java } = await setUp(test);
    await assert.rejects(java("ClientChecks.failAtSignal"), { code: 143, stderr: /a has failed.*no paper/s });
  });

  it("java: a reader inside a reader, and the error that ends a job, reach the log", async () => {
    const store = { url: "memory:log", isStore: true };
    using client = new Driver("java");
    await client.start("nested", store, "catalog", { shared: true }).expect("held");
    client.start("lead", store, "importer", { shared: true });
    await eventually(() => /a call waits for catalog.*importer has failed, and ends/s.test(client.warnings));
  });

  it("java: input past a limit is refused before it is read whole (ClientChecks.limits)", async (test) => {
    await (await setUp(test)).java("ClientChecks.limits", { JDK_JAVA_OPTIONS: "-Xmx100m" });
  });

  it("java: open reports each mistake, without the password (ClientChecks.mistakes)", async (test) => {
    const { stdout, stderr } = await (await setUp(test)).java("ClientChecks.mistakes");
    assert.match(stdout, /call open instead.*\ncannot start the private service.*cargo install/);
    assert.doesNotMatch(stdout + stderr, /secret/);
  });

  it("java: open refuses a namespace that the JVM's locale would garble (ClientChecks.umlaut)", async (test) => {
    const { java } = await setUp(test);
    assert.match((await java("ClientChecks.umlaut", { LC_ALL: "C" })).stdout, /LC_ALL=C.UTF-8/);
    assert.equal((await java("ClientChecks.umlaut", { LC_ALL: "C.UTF-8" })).stdout, "intact");
  });

  it("java: a program without Spring looks for it only once (ClientChecks.withoutSpring)", async (test) => {
    await (await setUp(test)).java("ClientChecks.withoutSpring");
  });

  it("java: the manual's short examples run with only a store", async (test) => {
    const { store, env } = await setUp(test);
    const args = ["-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "Manual", "all", store, ""];
    const options = { env: { ...process.env, ...env }, timeout: 180_000, killSignal: "SIGKILL" } as const;
    const { stdout, stderr } = await run("java", args, options);
    assert.deepEqual([stdout, stderr], ["shipped\nshipped\nGPU 0\nshipped\nreported\n", ""]);
  });
});

// It needs both cores, so it runs after the others.
describe("Java under load", { skip: !process.env.NEW_JAVA && "needs scripts/testing/test-clients --all" }, () => {
  it("java: a burst of 8,000 calls to a shared service costs no lease (r1) (BatchChecks.burst)", async (test) => {
    const { servers, store, java } = await setUp(test, process.env.NEW_JAVA);
    await java("BatchChecks.burst", shared((await servers.service(store)).url));
  });
});

const shared = (url: string) => ({ SERVICE_URL: url, SERVICE_TOKEN: TOKEN });

async function setUp(test: TestContext, program = "java") {
  const servers = new Servers(test);
  const store = `${(await servers.redis()).url}?fence=clock`;
  symlinkSync(`${process.env.FENCEPOST}`, `${servers.folder}/fencepost`);
  const env = { FENCEPOST_STORE: store, PATH: `${servers.folder}:${process.env.PATH}` };
  const java = (check: string, variables = {}, libraries: string[] = []) =>
    junit(test, check, { java: program, libraries, env: { ...env, ...variables } });
  return { servers, store, env, java };
}

async function setUpSpring(test: TestContext, program = "java") {
  const { servers, store, java } = await setUp(test, program);
  const { url } = await servers.postgres();
  const query = async (sql: string) => {
    const database = new pg.Client(url);
    await database.connect();
    return database.query(sql).finally(() => database.end());
  };
  await query(`CREATE TABLE accounts AS SELECT generate_series(1, 10) AS id, 100 AS balance;
    CREATE FUNCTION stall() RETURNS trigger LANGUAGE plpgsql
      AS 'BEGIN PERFORM pg_advisory_xact_lock_shared(1); RETURN NULL; END';
    CREATE CONSTRAINT TRIGGER slow_commit AFTER UPDATE ON accounts INITIALLY DEFERRED
      FOR EACH ROW EXECUTE FUNCTION stall();
    CREATE TABLE mails (key text PRIMARY KEY, receipt text);
    CREATE TABLE cleaned (running int)`);
  const spring = (check: string, variables = {}) => java(check, { DATABASE_URL: url, ...variables }, ["spring/*"]);
  return { servers, store, url, query, java, spring };
}

async function setUpOrders(test: TestContext) {
  const world = await setUpSpring(test);
  await world.query("CREATE TABLE orders (id int PRIMARY KEY, total int); INSERT INTO orders VALUES (1001, 100)");
  await fenceTable(world.url, "orders", { lock: "orders/{id}" });
  return world;
}

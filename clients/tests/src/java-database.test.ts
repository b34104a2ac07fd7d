// How the Java client uses a database, beyond the shared cases. The assertions are in the classes of ../drivers.

import assert from "node:assert/strict";
import { once } from "node:events";
import { chmodSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { connect } from "node:net";
import { tmpdir } from "node:os";
import { describe, it, type TestContext } from "node:test";
import { type Jvm, junit } from "./junit.js";
import { eventually, Server, Servers } from "./servers.js";

/** Without Spring on the class path, the client uses plain JDBC. */
const JDBC = ["HikariCP", "slf4j-api", "slf4j-nop", "tomcat9-jdbc", "tomcat9-juli"].map((name) => `spring/${name}.jar`);
const SPRING = ["spring/*", "hibernate/*"];

const WITH_BOTH = {
  "LossChecks.workThatWaitsForItself": "a loss ends fenced work that waits for its own row",
  "LossChecks.lossAfterCall": "a loss after fenced leaves the connection to its next user",
  "LossChecks.tomcatPool": "the pool of Tomcat replaces the connection that a loss has closed",
  "LossChecks.stop": "a leader that is told to stop can still commit",
  "FencedStepChecks.requests": "fenced needs three requests for any number of rows",
  "FencedStepChecks.cuts": "the database agrees with the outcome of fenced, wherever its connection is cut",
  "FencedRecipes.tenants": "the manual's setup keeps tenants apart behind PgBouncer",
};

const WITH_JDBC = {
  "LossChecks.pendingWork": "a loss frees the rows of fenced work that is still pending",
  "OtherSpringChecks.renamedMembers": "the client warns of a Spring that lacks one of the private names it reads",
  "FencedStepChecks.keys": "fenced finds a row by every type of key that the driver knows",
  "FencedStepChecks.driverOptions": "fenced works with the driver's other modes, and keeps the isolation level",
  "FencedStepChecks.oldTable": "fenced refuses a table that lacks the functions, and names the command",
  "FencedRecipes.schemas": "a setup can choose a role and a search_path behind PgBouncer",
  "FencedRecipes.leader": "the manual's leader cannot overwrite its successor, and goes on when it leads again",
  "HeldLeaseChecks.holders": "fenced writes under several locks and under a run, and releases nothing",
  "HeldLeaseChecks.deposedLeader": "a deposed leader gets no new fence, and is rejected",
  "HeldLeaseChecks.overlaps": "calls that overlap under one lease lose no update",
  "HeldLeaseChecks.refusals": "fenced refuses a nested call, and a lease that cannot protect the rows",
  "HeldLeaseChecks.lossDuringCommit": "a loss interrupts the holder only after the commit of fenced",
  "OnceSequenceChecks.sequences": "after any sequence of transactionOnce, exactly the acknowledged work commits",
  "TransactionOnceChecks.failureAfterWait": "transactionOnce frees its key if the work fails after a wait",
  "TransactionOnceChecks.writeDuringRepeat": "a repeat of transactionOnce undoes no write of another thread",
  "TransactionOnceChecks.workThatCannotBeUndone": "failed work that transactionOnce cannot undo never commits",
  "TransactionOnceChecks.publishers": "no call takes a publisher that has not run for finished work",
  "TransactionOnceChecks.interruptedWork": "transactionOnce and fenced keep work that returns despite an interrupt",
  "TransactionOnceChecks.keptForGood": "transactionOnce can keep a key for good, and once refuses to",
  "TransactionOnceChecks.failedPruning": "removing old keys fails transactionOnce only if the transaction is lost",
  "TransactionOnceChecks.crowd": "transactionOnce places each order once for a crowd that also rolls back",
  "TransactionOnceChecks.cuts": "transactionOnce places an order once, wherever its connection is cut",
  "TransactionOnceChecks.waits": "transactionOnce waits longer than the driver's timeout, but not after an interrupt",
  "TransactionOnceChecks.sharedConnection": "calls of transactionOnce that overlap on one connection take turns",
  "TransactionOnceChecks.mistakes": "transactionOnce refuses wrong input, futures, and work that commits",
  "TransactionOnceChecks.values": "transactionOnce keeps types, sets and bytes in each mode of the driver",
  "PayloadChecks.forms": "transactionOnce gives each payload the fingerprint that tables already have",
  "TransactionOnceChecks.oldKeys": "the old keys of transactionOnce go away by themselves",
};

const WITH_SPRING = {
  "OrmLossChecks.pendingWork": "a loss frees the rows of pending work with JdbcTemplate, Hibernate and EclipseLink",
  "OrmLossChecks.lossAfterFailedCallback": "a loss after Spring's rollback leaves the connection to its next user",
  "LockWaitChecks.overlaps": "transaction locks that overlap on one connection each get their own answer",
  "LockWaitChecks.driverTimeouts": "fenced and a transaction lock wait longer than the driver's timeouts",
  "LockWaitChecks.springTimeout": "the timeout of Spring's transaction ends the wait for a transaction lock",
  "OrmChecks.openInView": "fenced cannot exhaust the pool under open-in-view, and the request goes on",
  "OrmChecks.waitingRequests": "requests hold no connection while fenced waits for the lock",
  "OrmChecks.streamedResult": "fenced leaves a request the connection of a result that it is still reading",
  "OrmChecks.listenersWithHibernate": "fenced cannot exhaust the pool in listeners after Hibernate's commit",
  "OrmChecks.listenersWithJdbc": "fenced cannot exhaust the pool in listeners after JDBC's commit",
  "OrmChecks.wireWithHibernate": "fenced needs three requests with Hibernate too, and survives a cut at each",
  "OrmChecks.sharedCache": "no second-level cache answers the work of fenced",
  "OrmChecks.managerWithSettings": "the work of fenced keeps what the transaction manager has set for it",
  "SpringOnceSequenceChecks.sequences": "after any sequence of transactionOnce, exactly the acknowledged work commits",
  "SpringOnceChecks.schemaTools": "the schema tools of Hibernate and EclipseLink keep the keys of transactionOnce",
  "SpringOnceChecks.callbacks": "failed work of transactionOnce publishes no event, and lets its caller commit",
  "SpringOnceChecks.callbacksOfFailedWork": "the listeners of failed work of transactionOnce hear only of a rollback",
  "SpringOnceChecks.wrongTransactions": "transactionOnce refuses a transaction that nobody will commit",
  "SpringOnceChecks.hibernate": "failed work of transactionOnce leaves none of Hibernate's writes",
  "SpringOnceChecks.eclipseLink": "failed work of transactionOnce leaves none of EclipseLink's writes",
  "SpringOnceChecks.insideFenced": "transactionOnce commits and rolls back with fenced",
  "SpringOnceChecks.fencedOnAnotherPool": "fenced runs inside the transaction of another DataSource",
};

describe("Java and the database", { concurrency: 3, timeout: 900_000 }, () => {
  for (const [check, promise] of Object.entries({ ...WITH_BOTH, ...WITH_JDBC })) {
    it(`java: with JDBC, ${promise} (${check})`, async (test) => {
      await runCheck(test, check, { libraries: JDBC });
    });
  }
  for (const [check, promise] of Object.entries({ ...WITH_BOTH, ...WITH_SPRING })) {
    it(`java: with Spring, ${promise} (${check})`, async (test) => {
      await runCheck(test, check, { libraries: SPRING });
    });
  }

  it("java: transactionOnce hashes or refuses a large payload in little memory (PayloadChecks.sizes)", async (test) => {
    await runCheck(test, "PayloadChecks.sizes", { flags: ["-Xmx256m"], libraries: JDBC });
  });

  it("java: createOnceTable prints the statement that adds a missing index (TransactionOnceChecks.missingIndex)", async (test) => {
    const { stderr } = await runCheck(test, "TransactionOnceChecks.missingIndex", { libraries: JDBC });
    assert.deepEqual(stderr.match(/(?<=CREATE INDEX CONCURRENTLY ON )\S+/g), ['"fencepost_requests"']);
  });

  it("java: a table becomes strict inside a migration's transaction, with the server's warnings (SchemaChecks.inMigration)", async (test) => {
    const { stderr } = await runCheck(test, "SchemaChecks.inMigration", { libraries: JDBC });
    assert.deepEqual(
      stderr.match(/^WARNING: .*/gm)?.map((line) => line.includes("touch")),
      [true],
      stderr,
    );
  });

  it("java: a result that cannot be stored gets a warning with its call and the line to write (TransactionOnceChecks.resultsThatCannotBeStored)", async (test) => {
    const { stderr } = await runCheck(test, "TransactionOnceChecks.resultsThatCannotBeStored", { libraries: JDBC });
    const warning = /^WARNING: .*cannot be stored.* at \w+\.resultsThatCannotBeStored\(.*"return new Receipt/gm;
    assert.equal(stderr.match(warning)?.length, 4, stderr);
  });

  for (const check of ["OrdinaryPrograms.withHibernateAndJackson", "OrdinaryPrograms.withEclipseLinkAndGson"]) {
    it(`java: ordinary programs do under each call what they do without it (${check})`, async (test) => {
      await runCheck(test, check, { libraries: [...SPRING, "jackson/*"] });
    });
  }

  // The other cases use the oldest version that the manual names.
  const { NEW_PGJDBC } = process.env;
  const withNewDriver = { skip: !NEW_PGJDBC && "needs scripts/testing/test-clients --all" };
  for (const [libraries, checks] of [
    [JDBC, { ...WITH_BOTH, ...WITH_JDBC }],
    [SPRING, WITH_SPRING],
  ] as const) {
    for (const [check, promise] of Object.entries(checks)) {
      it(`java: with the newest pgjdbc, ${promise} (${check})`, withNewDriver, async (test) => {
        await runCheck(test, check, { libraries, driver: NEW_PGJDBC });
      });
    }
  }

  const skip = !process.env.NEW_JAVA && "needs scripts/testing/test-clients --all";
  const onVirtualThreads = {
    "HeldLeaseChecks.lossDuringCommit": "a loss during the commit of fenced does not hide its outcome",
    "TransactionOnceChecks.interruptedWork": "an interrupt does not undo work that has returned",
  };
  for (const [check, promise] of Object.entries(onVirtualThreads)) {
    it(`java: on a virtual thread, ${promise} (${check})`, { skip }, async (test) => {
      await runCheck(test, check, { java: process.env.NEW_JAVA, flags: ["-Dvirtual=true"], libraries: JDBC });
    });
  }
});

async function runCheck(test: TestContext, check: string, jvm: Jvm) {
  const servers = new Servers(test);
  const [redis, postgres] = await Promise.all([servers.redis(), servers.postgres()]);
  symlinkSync(`${process.env.FENCEPOST}`, `${servers.folder}/fencepost`);
  const env = {
    PATH: `${servers.folder}:${process.env.PATH}`,
    FENCEPOST_STORE: `${redis.url}?fence=clock`,
    DATABASE_URL: postgres.url,
    POOLER_URL: /tenants|schemas/.test(check) ? await startPooler(test, postgres) : undefined,
  };
  return junit(test, check, { ...jvm, env });
}

/** Starts PgBouncer in transaction mode, and returns the URL for the role `shop`. */
async function startPooler(test: TestContext, postgres: Server): Promise<string> {
  const cwd = mkdtempSync(`${tmpdir()}/pgbouncer-`);
  chmodSync(cwd, 0o755);
  const { port } = postgres; // on another loopback address
  const settings = `[databases]
postgres = host=127.0.0.1 port=${port} user=shop
[pgbouncer]
listen_addr = 127.0.0.2
listen_port = ${port}
unix_socket_dir =
auth_type = any
pool_mode = transaction
default_pool_size = 2
ignore_startup_parameters = extra_float_digits
`;
  writeFileSync(`${cwd}/pgbouncer.ini`, settings, { mode: 0o644 });
  // PgBouncer refuses to run as root.
  const user = process.getuid?.() === 0 ? { uid: 65534, gid: 65534 } : undefined;
  const pooler = new Server(port, "pgbouncer", ["pgbouncer.ini"], { cwd, ...user });
  test.after(() => pooler.kill().then(() => rmSync(cwd, { recursive: true })));
  await pooler.launch();

  const url = `postgresql://127.0.0.2:${port}/postgres?user=shop&prepareThreshold=0`;
  await eventually(async () => {
    const socket = connect(port, "127.0.0.2");
    return once(socket, "connect")
      .then(Boolean, () => false)
      .finally(() => socket.destroy());
  });
  return url;
}

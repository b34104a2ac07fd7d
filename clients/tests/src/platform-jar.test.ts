// The jar that carries the program for Java. ../drivers/PlatformJar.java prints the file that its service runs.

import assert from "node:assert/strict";
import { execSync } from "node:child_process";
import { chmodSync, copyFileSync, mkdtempSync, readdirSync, readFileSync, realpathSync, symlinkSync } from "node:fs";
import { mkdir, writeFile } from "node:fs/promises";
import { resolve } from "node:path";
import { describe, it } from "node:test";
import { run } from "./servers.js";

const JAVA = execSync("command -v java", { encoding: "utf8" }).trim();
const FLAGS = ["-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"];
const PLATFORM = `linux-${process.arch}`;
const JAR = `platform/${readdirSync("platform").find((file) => file.endsWith(".jar"))}`;
const APPLICATION = ["classes", ...readdirSync("lib").flatMap((file) => (file.endsWith(".jar") ? `lib/${file}` : []))];
const WITH_JAR = ["-cp", [...APPLICATION, JAR].join(":"), "PlatformJar"];

const COPY = /\/fencepost-\d+ \(deleted\)\n$/;
const INSTALLED = `${realpathSync(`${process.env.FENCEPOST}`)}\n`;

describe("the platform jar", { concurrency: 2, timeout: 600_000 }, () => {
  it("java: JVMs that start at once need only the platform jar, and run a copy that nobody can replace", async () => {
    const { TMPDIR, java } = setUp();
    chmodSync(TMPDIR, 0o777);
    for (const { stdout } of await Promise.all([1, 2, 3].map(() => java(WITH_JAR)))) {
      assert.match(stdout, COPY);
      assert(stdout.startsWith(TMPDIR), stdout);
    }
    assert.deepEqual(readdirSync(TMPDIR), []);
  });

  it("java: the platform jar works when it is merged into a fat jar, which keeps its licences", async () => {
    const { TMPDIR, java } = setUp();
    const merged = mkdtempSync(resolve("merged-"));
    for (const jar of [...APPLICATION.slice(1), JAR]) await run("jar", ["-xf", resolve(jar)], { cwd: merged });
    await run("jar", ["-c0fe", `${merged}.jar`, "PlatformJar", "-C", merged, ".", "-C", "classes", "."]);
    assert.match((await java(["-jar", `${merged}.jar`])).stdout, COPY);
    assert.deepEqual(readdirSync(TMPDIR), []);
    const files = readdirSync(`${merged}/META-INF/fencepost/${PLATFORM}`).sort();
    assert.deepEqual(files, ["LICENSE-APACHE", "LICENSE-MIT", "fencepost"]);
  });

  it("java: the platform jar works as a nested jar, and a crash during the copy leaves no file", async () => {
    const { TMPDIR, java } = setUp();
    const nested = ["-cp", "classes", "NestedJars", ...APPLICATION, JAR];
    assert.match((await java(nested)).stdout, COPY);
    await assert.rejects(java(["-Dcrash=true", ...nested]), { code: 9 });
    assert.deepEqual(readdirSync(TMPDIR), []);
  });

  it("java: a dead service restarts although the platform jar and the copy are deleted", async () => {
    const { TMPDIR, java } = setUp();
    const jar = `${TMPDIR}/platform.jar`;
    copyFileSync(JAR, jar);
    const { stdout } = await java([`-Ddelete=${jar}`, "-cp", [...APPLICATION, jar].join(":"), "PlatformJar"]);
    assert.match(stdout, COPY);
  });

  it("java: the platform jar comes after program(path) and before the PATH, unless it is for another platform", async () => {
    const { java, PATH } = setUp();
    assert.equal((await java([`-Dprogram=${process.env.FENCEPOST}`, ...WITH_JAR])).stdout, INSTALLED);
    assert.match((await java(WITH_JAR, { PATH })).stdout, COPY);
    assert.equal((await java(["-Dos.arch=riscv64", ...WITH_JAR], { PATH })).stdout, INSTALLED);
  });

  it("java: on noexec, the platform jar gives way to the PATH with a warning, or says what to do", async () => {
    const { TMPDIR, PATH } = setUp();
    const script = `mount -t tmpfs -o noexec none "$TMPDIR" && PATH=$0 exec "$@"`;
    const java = (path: string) =>
      run("unshare", ["--map-root-user", "--mount", "sh", "-c", script, path, JAVA, ...FLAGS, ...WITH_JAR], {
        env: { PATH: process.env.PATH, TMPDIR },
      });
    const { stdout, stderr } = await java(PATH);
    assert.equal(stdout, INSTALLED);
    assert.match(stderr, /runs the program on the PATH.*noexec/);
    await assert.rejects(java("/nowhere"), /UnavailableException.*noexec.*set TMPDIR/);
  });

  it("java: a JVM with a capability runs a named copy, unless others could replace that", async () => {
    const { TMPDIR } = setUp();
    const launcher = realpathSync(JAVA);
    // With a capability, the loader finds the launcher's library only in its cache. With noroot, root is any user.
    const script = `mount -t tmpfs none $0 && mkdir -m $MODE $0/tmp && cp ${launcher} $0/java &&
      setcap cap_net_bind_service=+ep $0/java && mount -t tmpfs none /var/cache &&
      ldconfig -X -C $0/cache ${resolve(launcher, "../../lib")} && mount --bind $0/cache /etc/ld.so.cache &&
      setpriv --securebits +noroot env PATH=/nowhere $0/java -Djava.io.tmpdir=$0/tmp "$@" && ls -A $0/tmp`;
    const java = (MODE: string) =>
      run("unshare", ["--map-root-user", "--mount", "sh", "-c", script, TMPDIR, ...FLAGS, ...WITH_JAR], {
        env: { PATH: process.env.PATH, MODE },
      });
    assert.match((await java("1777")).stdout, /\/tmp\/fencepost-\d+\/fencepost \(deleted\)\n$/);
    await assert.rejects(java("777"), /UnavailableException.*error[=:] ?13.*chmod \+t/i);
  });

  it("java: a program that is damaged, or built for another system, is blamed on the jar and not on TMPDIR", async () => {
    const { TMPDIR, java } = setUp();
    const folder = `${TMPDIR}/META-INF/fencepost/${PLATFORM}`;
    await mkdir(folder, { recursive: true });
    const elf = readFileSync("/bin/true", "latin1");
    const otherMachine = `${elf.slice(0, 18)}\x02${elf.slice(19)}`;
    for (const program of ["exit 0\n", otherMachine, elf.replace("/ld-linux", "/ld-other")]) {
      await writeFile(`${folder}/fencepost`, program, "latin1");
      const started = java(["-cp", [...APPLICATION, TMPDIR].join(":"), "PlatformJar"]);
      await assert.rejects(started, /platform jar cannot run(?!.*set TMPDIR).*put it on the PATH/);
    }
  });

  it("java: the client's POM does not depend on the platform jar, so its error names that", async () => {
    const pom = readdirSync("lib").find((file) => file.endsWith(".pom"));
    assert.doesNotMatch(readFileSync(`lib/${pom}`, "utf8"), /fencepost-linux/);
    assert.match(readFileSync(JAR.replace(/jar$/, "pom"), "utf8"), new RegExp(`<artifactId>fencepost-${PLATFORM}<`));
    const withoutJar = setUp().java(["-cp", APPLICATION.join(":"), "PlatformJar"]);
    await assert.rejects(withoutJar, new RegExp(`add the jar fencepost-${PLATFORM} `));
  });
});

/** Returns a `java` that finds no program, with an empty `TMPDIR`, and a `PATH` that has the program. */
function setUp() {
  const TMPDIR = mkdtempSync(resolve("../tmp-"));
  const PATH = mkdtempSync(resolve("path-"));
  symlinkSync(`${process.env.FENCEPOST}`, `${PATH}/fencepost`);
  const java = (args: string[], variables = {}) =>
    run(JAVA, [...FLAGS, ...args], { env: { PATH: "/nowhere", TMPDIR, ...variables }, timeout: 180_000 });
  return { TMPDIR, PATH, java };
}

"""Builds Rust's test programs, and reads what their tests need. For `run-tests` and `planted-bugs`."""

import json
import os
import re
import subprocess
import sys
from collections.abc import Set
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
ISOLATE = str(ROOT / "scripts/testing/isolate")

# What the tests of each run may need. `scripts/testing/install-test-tools` installs the same groups.
TOOLS = {"full": {"Redis", "PostgreSQL", "PgBouncer", "MariaDB", "etcd", "ZooKeeper", "Debian's servers"}}
TOOLS["full"] |= {"Python", "curl", "gcc", "nginx", "openssl", "strace", "systemd", "root", "user namespaces"}
TOOLS["full"] |= {"gpg", "HAProxy", "ip", "kazoo", "OpenSSH", "procps", "PyYAML", "script", "uWSGI"}
TOOLS["quick"] = TOOLS["full"]
TOOLS["rest-of-ci"] = TOOLS["full"] | {"Azurite", "Deno KV", "Kubernetes", "MinIO", "MySQL", "Prometheus"}
TOOLS["all"] = TOOLS["rest-of-ci"] | {"all servers", "Chromium", "Deno", "Node", "old MinIO", "OpenTofu"}
TOOLS["all"] |= {"Galera", "Pgpool"}
TOOLS["all"] |= {"Kvrocks", "SeaweedFS", "Redis 8", "valgrind", "Valkey 9", "ZooKeeper 3.9"}

# The quick run builds only the unit tests, and the test programs with these names.
QUICK_PROGRAMS = ["client", "command", "service", "suite"]
QUICK_TARGETS = ["--lib", "--bin=fencepost", *(f"--test={name}" for name in QUICK_PROGRAMS)]
QUICK_TARGETS += ["--exclude=fencepost-python"]  # it has no unit tests, and `--lib` would compile it a second time


def _tests_at_once() -> int:
    # Most tests wait, for a TTL or a server, so several share a core.
    number = os.environ.get("FENCEPOST_TESTS_AT_ONCE") or str(4 * len(os.sched_getaffinity(0)))
    if not number.isdecimal() or int(number) < 1:
        sys.exit(f"FENCEPOST_TESTS_AT_ONCE is {number!r}: set it to a whole number from 1 on")
    return int(number)


TESTS_AT_ONCE = _tests_at_once()


@dataclass(frozen=True)
class Label:
    """The reason why `cargo test` ignores a test."""

    needs: frozenset[str]
    marks: frozenset[str]
    is_quick: bool

    @classmethod
    def read(cls, test: str, text: str, *, is_in_quick_program: bool) -> "Label":
        parts = set(filter(None, text.split("; ")))
        needs = {need for part in parts if part.startswith("needs ") for need in part[6:].split(", ")}
        marks = {part for part in parts if not part.startswith("needs ")}
        if unknown := (needs - TOOLS["all"]) | (marks - {"quick", "timed", "load", "extended", "alone"}):
            sys.exit(f"{test} is ignored for a reason that run-tests does not know: {', '.join(unknown)}")
        if "quick" in marks and not (is_in_quick_program and needs <= TOOLS["quick"]):
            sys.exit(f"{test} is marked as quick, but the quick run lacks its program or its tools")
        # Nearly every Linux has `script`, so `cargo test` runs these tests, and they have no label.
        if "terminal" in test:
            needs.add("script")
        return cls(frozenset(needs), frozenset(marks), is_in_quick_program and ("quick" in marks or not needs | marks))

    def why_left_out(self, run: str, missing: Set[str] = frozenset()) -> str | None:
        if run != "all" and "load" in self.marks:
            return "are loads or storms"
        if run != "all" and "extended" in self.marks:
            return "repeat a rule or a scenario on further set-ups"
        if run == "quick" and not self.is_quick:
            return "are further tests with servers or tools" if self.needs else "depend on the machine's speed"
        if os.geteuid() != 0 and "root" in self.needs:
            return "need root"
        if lacking := self.needs - (TOOLS[run] - missing):
            return f"need {min(lacking)}"
        if run == "rest-of-ci" and self.is_quick:
            return "are in ./test"
        return None


@dataclass(frozen=True)
class Program:
    file: Path
    # Its crate's folder, in which it runs.
    folder: Path
    is_quick: bool

    def labels(self) -> dict[str, Label]:
        """Lists the tests. Rust's harness prints a reason only when it is asked to run the ignored test."""
        reasons = self._listed()
        if ignored := [name for name in self._listed("--ignored") if not reasons[name]]:
            reasons |= dict.fromkeys(ignored, "no reason")
            reasons |= dict(re.findall(r"^test (\S+) .*\.\.\. ignored, (.*)$", self._ask("--exact", *ignored), re.M))
        return {name: Label.read(name, text, is_in_quick_program=self.is_quick) for name, text in reasons.items()}

    def _listed(self, *arguments: str) -> dict[str, str]:
        listing = self._ask("--list", *arguments)
        lines = re.findall(r"^(?:\[(.*)\] )?(\S+): test$", listing, re.M)
        if len(lines) != listing.count(": test\n"):
            sys.exit(f"{self.file} lists a test with a space in its name, which this script cannot select")
        return {name: label for label, name in lines}

    def _ask(self, *arguments: str) -> str:
        return subprocess.check_output([self.file, *arguments], cwd=self.folder, text=True)


def launch(command: list[str], folder: Path, log: Path, limit: str) -> "subprocess.Popen[bytes]":
    """Starts a command, which may begin with variables. It ends after `limit`, or with this process."""
    guards = ["setpriv", "--pdeathsig=TERM", "timeout", "--foreground", "--verbose", limit, "env"]
    log.unlink(missing_ok=True)  # a child of a killed run may still write to it
    with log.open("wb") as output:
        return subprocess.Popen(guards + command, cwd=folder, stdin=subprocess.DEVNULL, stdout=output, stderr=output)


def find_missing() -> tuple[set[str], list[str]]:
    """Returns the tools of the full run that this machine lacks, and the Debian packages that have them."""
    listing = subprocess.check_output(["scripts/testing/install-test-tools", "--missing"], cwd=ROOT, text=True)
    found = re.findall(r"^(.+): (.+)$", listing, re.M)
    tools = {tool for tool, _ in found}
    if tools - {"venv"}:
        tools.add("Debian's servers")
    # A container, or a rule of the system, can forbid namespaces even to root.
    for tool, flag in {"user namespaces": "--map-root-user", "root": "--net"}.items():
        probe = ["unshare", flag, "--mount", "mount", "-t", "tmpfs", "none", "/tmp"]
        if subprocess.run(probe, stderr=subprocess.DEVNULL).returncode != 0:
            tools.add(tool)
    return tools, sorted({package for _, packages in found for package in packages.split()})


def use_test_tools() -> None:
    """Lets the tests find the tools that are not from Debian."""
    script = ". scripts/needs.sh && use_test_tools && env --null"
    variables = os.fsdecode(subprocess.check_output(["bash", "-c", script], cwd=ROOT))
    os.environ.update(re.findall("([^=\0]+)=([^\0]*)", variables))


def build(targets: list[str], workspace: Path = ROOT) -> dict[str, Program]:
    """Returns each test program by its name, such as `redis store`."""
    command = ["cargo", "test", "--locked", "--no-run", "--message-format=json-render-diagnostics", *targets]
    built = subprocess.run(command, cwd=workspace, stdout=subprocess.PIPE, text=True)
    if built.returncode != 0:
        sys.exit("the tests cannot be built")
    programs: dict[str, Program] = {}
    for message in map(json.loads, built.stdout.splitlines()):
        if message.get("executable") and message["profile"]["test"]:
            folder = Path(message["manifest_path"]).parent
            target = message["target"]
            name = "lib" if target["kind"] == ["lib"] else target["name"]
            is_quick = name in ["lib", "fencepost", *QUICK_PROGRAMS]
            name = f"{folder.name} {name}"
            if name in programs:
                sys.exit(f"two test programs have the name {name!r}: rename one")
            programs[name] = Program(Path(message["executable"]), folder, is_quick)
    return programs

"""Builds Rust's test programs, and reads what their tests need. For `run-tests` and `planted-bugs`."""

import json
import os
import re
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()

# What tests may need, by the first run that has it. `scripts/install-test-tools` installs the same groups.
SHORT_RUN_TOOLS = {"Redis", "PostgreSQL", "PgBouncer", "MariaDB", "etcd", "ZooKeeper", "Debian's servers"}
SHORT_RUN_TOOLS |= {"Python", "curl", "gcc", "nginx", "openssl", "strace", "systemd", "root", "user namespaces"}
OTHER_STORES = {"Azurite", "Deno KV", "Kubernetes", "MinIO", "MySQL"}
FULL_RUN_TOOLS = {"all servers", "Chromium", "Deno", "Node", "old MinIO", "OpenTofu", "Prometheus", "SeaweedFS"}
FULL_RUN_TOOLS |= {"Redis 8", "Valkey 9", "ZooKeeper 3.9"}

CORES = len(os.sched_getaffinity(0))
# Most tests wait, for a TTL or a server, so several share a core.
TESTS_AT_ONCE = int(os.environ.get("FENCEPOST_TESTS_AT_ONCE", 4 * CORES))


@dataclass(frozen=True)
class Label:
    """The reason why `cargo test` ignores a test."""

    needs: frozenset[str]
    marks: frozenset[str]

    @classmethod
    def read(cls, test: str, text: str) -> "Label":
        parts = set(filter(None, text.split("; ")))
        needs = {need for part in parts if part.startswith("needs ") for need in part[6:].split(", ")}
        marks = {part for part in parts if not part.startswith("needs ")}
        if unknown := (needs - SHORT_RUN_TOOLS - OTHER_STORES - FULL_RUN_TOOLS) | (
            marks - {"load", "extended", "alone"}
        ):
            sys.exit(f"{test} is ignored for a reason that scripts/run-tests does not know: {', '.join(unknown)}")
        return cls(frozenset(needs), frozenset(marks))

    def why_left_out(self, run: str) -> str | None:
        lacking = self.needs - {"short": SHORT_RUN_TOOLS, "other-stores": SHORT_RUN_TOOLS | OTHER_STORES}.get(
            run, self.needs
        )
        if os.geteuid() != 0 and "root" in self.needs:
            return "need root"
        if lacking:
            return f"need {min(lacking)}"
        if run != "all" and "load" in self.marks:
            return "are loads or storms"
        if run != "all" and "extended" in self.marks:
            return "repeat a rule or a scenario on further set-ups"
        if run == "other-stores" and self.needs <= SHORT_RUN_TOOLS:
            return "are in ./test"
        return None


@dataclass(frozen=True)
class Program:
    file: Path
    # Its crate's folder, in which it runs.
    folder: Path

    def labels(self) -> dict[str, Label]:
        """Lists the tests. Rust's harness prints a reason only when it is asked to run the ignored test."""
        reasons = self._listed()
        if ignored := [name for name in self._listed("--ignored") if not reasons[name]]:
            reasons |= dict.fromkeys(ignored, "no reason")
            reasons |= dict(re.findall(r"^test (\S+) .*\.\.\. ignored, (.*)$", self._ask("--exact", *ignored), re.M))
        return {name: Label.read(name, reason) for name, reason in reasons.items()}

    def _listed(self, *arguments: str) -> dict[str, str]:
        listing = self._ask("--list", *arguments)
        lines = re.findall(r"^(?:\[(.*)\] )?(\S+): test$", listing, re.M)
        if len(lines) != listing.count(": test\n"):
            sys.exit(f"{self.file} lists a test with a space in its name, which this script cannot select")
        return {name: label for label, name in lines}

    def _ask(self, *arguments: str) -> str:
        return subprocess.check_output([self.file, *arguments], cwd=self.folder, text=True)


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
            name = f"{folder.name} {name}"
            if name in programs:
                sys.exit(f"two test programs have the name {name!r}: rename one")
            programs[name] = Program(Path(message["executable"]), folder)
    return programs

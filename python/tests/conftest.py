from __future__ import annotations

import os
import re
import ssl
import subprocess
import sys
import textwrap
import time
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import fencepost

STORES = ["redis", "postgres", "mysql", "etcd", "zookeeper"]

# PyMySQL parses all of the system's CA certificates for each connection, and no server of the tests needs them.
ssl.SSLContext.load_default_certs = lambda *_: None  # type: ignore[method-assign]

PAGES = Path(__file__).parents[2] / "docs"


# The tools of `scripts/testing/run-tests --rest-of-ci`.
OTHER_STORES = {"Azurite", "Kubernetes", "MinIO", "MySQL"}
ORACLE_MYSQL = pytest.param("oracle-mysql", marks=pytest.mark.needs("MySQL"))
# The tools that the servers of each set-up need.
TOOLS = {
    "Redis": "redis|sentinel|cluster|redlock",
    "PostgreSQL": "postgres|pgbouncer",
    "PgBouncer": "pgbouncer",
    "MariaDB": "mysql|mariadb",
    "etcd": "etcd",
    "ZooKeeper": "zookeeper",
}
LEFT_OUT = pytest.StashKey[Counter[str]]()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--run", choices=["quick", "full", "rest-of-ci", "all"], help="as in scripts/testing/run-tests")
    parser.addoption("--named", default="", help="run only the tests with this text in their names, if there are any")


def pytest_sessionfinish(session: pytest.Session) -> None:
    if session.config.getoption("named") and session.exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED:
        session.exitstatus = pytest.ExitCode.OK  # another language may have one


def why_left_out(test: pytest.Item, run: str) -> str | None:
    needs = {mark.args[0] for mark in test.iter_markers("needs")}
    if run == "all":
        return None
    if lacking := needs - (OTHER_STORES if run == "rest-of-ci" else set()):
        return f"need {min(lacking)}"
    if test.get_closest_marker("load"):
        return "are loads or storms"
    if test.get_closest_marker("quick") and not needs and not test.get_closest_marker("timed"):
        return "are in ./test" if run == "rest-of-ci" else None
    return "are further tests of Python" if run == "quick" else None


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    names_tests = config.getoption("keyword") or any("::" in argument for argument in config.args)
    run = config.getoption("run") or ("all" if names_tests else "full")
    items[:] = [test for test in items if config.getoption("named") in test.nodeid]
    reasons = {test: why_left_out(test, run) for test in items}
    items[:] = [test for test in items if not reasons[test]]
    config.stash[LEFT_OUT] = Counter(filter(None, reasons.values()))


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    skipped = (str(report.longrepr) for report in terminalreporter.stats.get("skipped", []))
    lacking = Counter(why for text in skipped for why in re.findall(r"Skipped: (need \w+)", text))
    for why, count in (config.stash.get(LEFT_OUT, Counter[str]()) + lacking).items():
        terminalreporter.write_line(f"left out: {count} {why}")


def need(*tools: str) -> None:
    """Skips the test if `run-tests --installed` has found one of these tools missing."""
    if lacking := set(tools) & set(os.environ.get("FENCEPOST_TESTS_LACK", "").split(",")):
        pytest.skip(f"need {min(lacking)}")


def need_servers(set_up: str) -> None:
    need(*(tool for tool, set_ups in TOOLS.items() if re.match(set_ups, set_up)))


class Server:
    """A server of its own, started by the same program as in the Rust tests, for as long as its input is open."""

    def __init__(self, store: str) -> None:
        need_servers(store)
        with_servers = os.environ.get("FENCEPOST_WITH") or pytest.exit("run scripts/testing/test-python")
        words = [with_servers, store, "sh", "-c", 'echo "$FENCEPOST_STORE"; exec cat']
        self._program = subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        assert self._program.stdout is not None
        self.url = self._program.stdout.readline().strip()
        assert self.url, f"{store} has not started (exit code {self._program.wait()}); see the captured stderr"
        if store in ("postgres", "pgbouncer"):
            fencepost.migrate(self.url)

    def end(self) -> None:
        """Ends the server, and gives up its port: nothing may use the URL afterwards."""
        self._program.communicate()


class Servers(dict[str, Server]):
    """Each starts when the first test needs it."""

    def __missing__(self, store: str) -> Server:
        return self.setdefault(store, Server(store))


@pytest.fixture(scope="session")
def servers() -> Iterator[Servers]:
    running = Servers()
    yield running
    for server in running.values():
        server.end()


@pytest.fixture(scope="session")
def redis_url(servers: Servers) -> str:
    return servers["redis"].url


@pytest.fixture
def namespace(request: pytest.FixtureRequest) -> str:
    """A namespace for each test, so that tests can share a server."""
    return re.sub("[^a-z0-9]+", "-", request.node.name.lower()).strip("-")


@pytest.fixture(params=["file", *(pytest.param(store, marks=pytest.mark.timed) for store in STORES)])
def url(request: pytest.FixtureRequest, servers: Servers, tmp_path: Path) -> str:
    return f"file:{tmp_path}/locks" if request.param == "file" else servers[request.param].url


@pytest.fixture
def locks(url: str, namespace: str) -> Iterator[fencepost.Locks]:
    opened = fencepost.open(url, namespace=namespace)
    yield opened
    opened.close()


@pytest.fixture
def redis_locks(redis_url: str, namespace: str) -> Iterator[fencepost.Locks]:
    opened = fencepost.open(redis_url, namespace=namespace)
    yield opened
    opened.close()


Program = Callable[[str], "subprocess.Popen[str]"]


@pytest.fixture
def program(redis_url: str, namespace: str) -> Program:
    """Starts a program in which `locks` is open."""

    def start(text: str) -> subprocess.Popen[str]:
        begin = f"import fencepost\nlocks = fencepost.open({redis_url!r}, namespace={namespace!r})\n"
        words = [sys.executable, "-c", begin + textwrap.dedent(text)]
        return subprocess.Popen(words, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)

    return start


def python(text: str) -> subprocess.CompletedProcess[str]:
    """Runs a program, which must succeed."""
    ended = subprocess.run([sys.executable, "-c", textwrap.dedent(text)], capture_output=True, text=True, timeout=60)
    assert ended.returncode == 0, ended.stderr
    return ended


def until(holds: Callable[[], object]) -> None:
    deadline = time.monotonic() + 30
    while not holds():
        assert time.monotonic() < deadline, "the event has not come"
        time.sleep(0.01)


def examples(page: str, language: str = "python") -> list[tuple[str, str]]:
    """The heading and the code of each example on the pages below `docs` that match this pattern."""
    found = []
    for path in sorted(PAGES.glob(page)):
        heading = ""
        for part in re.finditer(r"^#+ ([^\n]*)|^```([^\n]*)\n(.*?)^```", path.read_text(), re.DOTALL | re.MULTILINE):
            heading = part[1] or heading
            if part[2] == language:
                found.append((heading, part[3]))
    assert found, f"{page} has no example in {language}"
    return found


def recipe(title: str, page: str = "languages/python*.md") -> str:
    """The first program below a heading."""
    found = [code for heading, code in examples(page) if heading == title]
    assert found, f"{page} has no recipe {title!r}"
    return found[0]


def run(text: str, **names: Any) -> dict[str, Any]:
    exec(compile(text, "<recipe>", "exec", dont_inherit=True), names)
    return names

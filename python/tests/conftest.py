from __future__ import annotations

import os
import re
import subprocess
import sys
import textwrap
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

import fencepost

STORES = ["redis", "postgres", "mysql", "etcd", "zookeeper"]


class Server:
    """A server of its own, started by the same program as in the Rust tests, for as long as its input is open."""

    def __init__(self, store: str) -> None:
        with_servers = os.environ.get("FENCEPOST_WITH") or pytest.exit("run scripts/test-python")
        told = 'echo "$FENCEPOST_STORE"; exec cat'
        self._program = subprocess.Popen(
            [with_servers, store, "sh", "-c", told], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )
        self._url: str | None = None

    @property
    def url(self) -> str:
        if self._url is None:
            assert self._program.stdout is not None
            self._url = self._program.stdout.readline().strip()
            if self._url.startswith("postgres:"):
                fencepost.migrate(self._url)
        return self._url

    def end(self) -> None:
        self._program.communicate()


@pytest.fixture(scope="session")
def servers() -> Iterator[dict[str, Server]]:
    """All servers, which start side by side."""
    running = {store: Server(store) for store in STORES}
    yield running
    for server in running.values():
        server.end()


@pytest.fixture(scope="session")
def redis_url(servers: dict[str, Server]) -> str:
    return servers["redis"].url


@pytest.fixture
def namespace(request: pytest.FixtureRequest) -> str:
    """A namespace for each test, so that tests can share a server."""
    return re.sub("[^a-z0-9]+", "-", request.node.name.lower()).strip("-")


@pytest.fixture(params=["file", *STORES])
def url(request: pytest.FixtureRequest, servers: dict[str, Server], tmp_path: Path) -> str:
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

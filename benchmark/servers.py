"""Starts the servers of a measurement, and reads their counters."""

from __future__ import annotations

import contextlib
import os
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import urlsplit

import psycopg
import pymysql
import redis

import fencepost


class Store(NamedTuple):
    """How to start a server."""

    title: str
    kind: str  # for the example `with`
    settings: str = ""


# These undo what the test servers change for speed.
POSTGRES = "fsync=on full_page_writes=on shared_buffers=128MB max_wal_size=1GB max_connections=300"
INNODB = "innodb_flush_log_at_trx_commit=1 innodb_buffer_pool_size=128M max_connections=500"
JAVA = "-Xmx2g -XX:CompileThresholdScaling=1"
STATISTICS = "shared_preload_libraries=pg_stat_statements"

STORES = {
    "directory": Store("directory", "directory"),
    "redis": Store("Redis", "redis", "--appendfsync everysec"),
    "redis-always": Store("Redis, fsync always", "redis", "--appendfsync always"),
    "postgres": Store("PostgreSQL", "postgres", f"{POSTGRES} {STATISTICS}"),
    "mariadb": Store("MariaDB", "mysql", f"{INNODB} innodb_log_file_size=96M"),
    "mariadb-no-flush": Store("MariaDB, no flush at commit", "mysql", "innodb_log_file_size=96M"),
    "mysql": Store("MySQL", "oracle-mysql", f"{INNODB} innodb_redo_log_capacity=100M"),
    "etcd": Store("etcd", "etcd"),
    "zookeeper": Store("ZooKeeper", "zookeeper", "forceSync=yes preAllocSize=65536"),
    "kubernetes": Store("Kubernetes", "kubernetes"),
    "s3": Store("S3 (MinIO)", "s3"),
    "denokv": Store("Deno KV", "denokv"),
}


def _cannot_restart() -> None:
    raise RuntimeError("this store has no server")


@dataclass
class Server:
    """A running server."""

    url: str
    parent: int | None = None
    restart: Callable[[], None] = _cannot_restart
    """Kills an SQL server, and starts it again after two seconds."""

    @property
    def scheme(self) -> str:
        """The scheme of its URL."""
        return urlsplit(self.url).scheme

    def pids(self) -> list[int]:
        """List its processes."""
        return descendants(self.parent) if self.parent else []

    def statements(self) -> int | None:
        """Count the SQL statements that clients have sent, or Redis's commands, including those in scripts."""
        if self.scheme == "redis":
            return int(self._admin("INFO stats")["total_commands_processed"])
        if self.scheme == "postgres":
            return int(self._admin("SELECT sum(calls) FROM pg_stat_statements(false)")[0])
        if self.scheme == "mysql":
            return int(self._admin("SHOW GLOBAL STATUS LIKE 'Questions'")[1])
        return None

    @cached_property
    def _admin(self) -> Callable[[str], Any]:
        if self.scheme == "redis":
            client: Any = redis.Redis.from_url(self.url)
            return lambda command: client.execute_command(*command.split())
        return connect_sql(self.url)


@contextlib.contextmanager
def start(name: str, *, in_memory: bool = False, **overrides: str) -> Iterator[Server]:
    """Run one of `STORES`. With the variable `SERVERS_ON_DISK`, its data is in `TMPDIR`.

    With `in_memory`, a server does not wait for a disk, which would hide the differences between clients.
    `overrides` are variables for the example `with`.
    """
    store = STORES[name]
    if store.kind == "directory":
        with tempfile.TemporaryDirectory() as directory:
            yield Server(f"file:{directory}")
        return
    script = 'echo "$FENCEPOST_STORE"; if read -r _; then exit "$RESTART_AFTER_EXIT"; fi'
    command = [os.environ["FENCEPOST_WITH"], store.kind, "sh", "-c", script]
    variables = {"TMPDIR": "/dev/shm"} if in_memory else {"SERVER_SETTINGS": store.settings}
    with _serve(command, _JAVA_OPTIONS=JAVA, RESTART_AFTER_EXIT="85", **variables | overrides) as server:
        if server.scheme == "postgres":
            fencepost.migrate(server.url)
            server._admin("CREATE EXTENSION pg_stat_statements")
        if server.scheme in ("postgres", "mysql"):
            server._admin("CREATE TABLE counter (id int PRIMARY KEY, n bigint)")
            server._admin("INSERT INTO counter VALUES (1, 0)")
        yield server


@contextlib.contextmanager
def delay(url: str, round_trip_ms: float) -> Iterator[str]:
    """Yield a URL of the same server with a longer round trip."""
    if not round_trip_ms:
        yield url
        return
    with _serve([os.environ["FENCEPOST_RELAY"], url, str(round(round_trip_ms * 1000))]) as relay:
        yield relay.url


def connect_sql(url: str) -> Callable[..., Any]:
    """Return a function that commits a statement with its parameters, and returns the first row."""
    parts = urlsplit(url)
    if parts.scheme == "mysql":
        address = {"host": parts.hostname, "port": parts.port, "user": parts.username, "database": parts.path[1:]}
        cursor = pymysql.connect(**address, autocommit=True, ssl_disabled=True).cursor()
    else:
        cursor = psycopg.connect(url.split("?")[0], autocommit=True).cursor()

    def execute(statement: str, *parameters: str) -> Any:
        cursor.execute(statement, parameters or None)
        return cursor.fetchone() if cursor.description else None

    return execute


def read_threads(pid: int, file: str) -> Iterator[str]:
    """Read a file in /proc for each thread of a process that has not ended meanwhile."""
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        for thread in Path(f"/proc/{pid}/task").iterdir():
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                yield (thread / file).read_text()


def processor_seconds(pids: list[int]) -> float:
    """Sum the processor time of the living threads of these processes."""
    return sum(int(text.split()[0]) for pid in pids for text in read_threads(pid, "schedstat")) / 1e9


def descendants(pid: int) -> list[int]:
    """List the children of a process, and theirs."""
    children = [int(child) for text in read_threads(pid, "children") for child in text.split()]
    return children + [descendant for child in children for descendant in descendants(child)]


@contextlib.contextmanager
def _serve(command: list[str], **variables: str) -> Iterator[Server]:
    """Run a program that prints a URL, and ends when its input closes."""
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True, env=os.environ | variables) as process:
        assert process.stdout
        url = process.stdout.readline().strip()
        if not url:
            raise RuntimeError(f"{command[:2]} did not start; scripts/testing/install-test-tools --ci installs it")

        def restart() -> None:
            assert process.stdout
            print(file=process.stdin, flush=True)
            if not process.stdout.readline():
                raise RuntimeError("the server did not start again")

        yield Server(url, process.pid, restart)

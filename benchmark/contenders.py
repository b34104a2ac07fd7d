"""Fencepost, and what users of each store would pick instead. Each function opens a client."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from urllib.parse import urlsplit

import redis
from filelock import FileLock
from kazoo.client import KazooClient

import fencepost
from benchmark.servers import connect_sql

# Acquires the locks of these names, and releases them.
Turn = Callable[[list[str]], object]
Contender = Callable[[str], Turn]


def _fencepost(url: str) -> Turn:
    locks = fencepost.open(url)

    def turn(names: list[str]) -> None:
        with locks.lock(names[0]) if len(names) == 1 else locks.several(names):
            pass

    return turn


def _filelock(url: str) -> Turn:
    directory = urlsplit(url).path
    return _in_order(lambda name: FileLock(f"{directory}/{name}.lock"))


def _redis_py(url: str) -> Turn:
    client = redis.Redis.from_url(url)
    return _in_order(lambda name: client.lock(name, timeout=30))


def _kazoo(url: str) -> Turn:
    client = KazooClient(urlsplit(url).netloc)
    client.start()
    return _in_order(lambda name: client.Lock(f"/kazoo/{name}"))


def _advisory_lock(url: str) -> Turn:
    return _sql_lock(url, "SELECT pg_advisory_lock(hashtext(%s))", "SELECT pg_advisory_unlock(hashtext(%s))")


def _get_lock(url: str) -> Turn:
    return _sql_lock(url, "SELECT GET_LOCK(%s, 600)", "SELECT RELEASE_LOCK(%s)")


def _update(url: str) -> Turn:
    execute = connect_sql(url)
    return lambda _: execute("UPDATE counter SET n = n + 1 WHERE id = 1")


def _sql_lock(url: str, acquire: str, release: str) -> Turn:
    execute = connect_sql(url)

    @contextlib.contextmanager
    def lock(name: str) -> Iterator[None]:
        execute(acquire, name)
        yield
        execute(release, name)

    return _in_order(lock)


def _in_order(lock: Callable[[str], AbstractContextManager[object]]) -> Turn:
    def turn(names: list[str]) -> None:
        with contextlib.ExitStack() as held:
            for name in sorted(names):
                held.enter_context(lock(name))

    return turn


CONTENDERS: dict[str, Contender] = {
    "Fencepost": _fencepost,
    "filelock": _filelock,
    "redis-py": _redis_py,
    "kazoo": _kazoo,
    "advisory lock": _advisory_lock,
    "GET_LOCK": _get_lock,
    "UPDATE": _update,
}

# By the scheme of the store's URL.
PEERS = {
    "file": ["filelock"],
    "redis": ["redis-py"],
    "zookeeper": ["kazoo"],
    "postgres": ["advisory lock", "UPDATE"],
    "mysql": ["GET_LOCK", "UPDATE"],
}

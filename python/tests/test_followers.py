"""Programs that follow the leader of an election."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import queue
import select
import socket
import socketserver
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest
from conftest import python, recipe, run

import fencepost
from fencepost.testing import MemoryStore


class Link(socketserver.ThreadingTCPServer):
    """A way to the store that can fail for its clients alone."""

    daemon_threads = True

    def __init__(self, url: str) -> None:
        super().__init__(("127.0.0.1", 0), Relay)
        store = urlsplit(url)
        self.target = (store.hostname, store.port or 0)
        self.url = url.replace(f":{store.port}", f":{self.server_address[1]}")
        self.is_up = True
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def server_close(self) -> None:
        self.is_up = False
        self.shutdown()
        super().server_close()


class Relay(socketserver.BaseRequestHandler):
    server: Link

    def handle(self) -> None:
        with socket.create_connection(self.server.target) as store, contextlib.suppress(OSError):
            other = {store: self.request, self.request: store}
            while self.server.is_up:
                for source in select.select(list(other), [], [], 0.05)[0]:
                    if not (data := source.recv(65536)):
                        return
                    other[source].sendall(data)


class Enough(Exception):
    pass


def follow_as_the_page_does(locks: fencepost.Locks, report: Callable[[Any], None]) -> None:
    program = recipe("Follow the leader").replace("10.0.0.5", "127.0.0.1")
    names = run(program, fencepost=fencepost, logging=logging, time=time, use_leader=report)
    names["locks"] = locks  # the page's store is lazy, so nothing has connected to it
    names["follow"]()


def follow_one_iterator(locks: fencepost.Locks, report: Callable[[Any], None]) -> None:
    leaders = locks.election("importer").leaders()
    while True:
        try:
            leader = next(leaders)
        except fencepost.Unavailable:
            leader = None
        report(leader and leader.word)


def follow_in_a_task(locks: fencepost.Locks, report: Callable[[Any], None]) -> None:
    async def follow() -> None:
        leaders = locks.aio.election("importer").leaders()
        while True:
            try:
                leader = await leaders.__anext__()
            except fencepost.Unavailable:
                leader = None
            report(leader and leader.word)

    asyncio.run(follow())


def test_followers_outlast_an_outage(redis_locks: fencepost.Locks, redis_url: str, namespace: str) -> None:
    def start(follow: Callable[..., None]) -> queue.Queue[str | None]:
        seen: queue.Queue[str | None] = queue.Queue()

        def report(address: str | None) -> None:
            seen.put(address)
            if address == "end":
                raise Enough

        def until_enough() -> None:
            with contextlib.suppress(Enough), fencepost.open(link.url, namespace=namespace) as locks:
                follow(locks, report)

        threading.Thread(target=until_enough, daemon=True).start()
        return seen

    def await_all(address: str | None) -> None:
        for seen in followers:
            while seen.get(timeout=40) != address:
                pass

    with Link(redis_url) as link, redis_locks.election("importer").campaign("10.0.0.5") as leadership:
        followers = [start(each) for each in (follow_as_the_page_does, follow_one_iterator, follow_in_a_task)]
        await_all("10.0.0.5")
        link.is_up = False
        await_all(None)
        link.is_up = True
        await_all("10.0.0.5")
        leadership.proclaim("end")
        await_all("end")


def test_a_follower_can_ask_again_after_a_timeout_and_can_be_closed() -> None:
    async def main() -> None:
        leaders: Any = fencepost.open("memory:followers").aio.election("a").leaders()
        assert await leaders.__anext__() is None
        with pytest.raises(asyncio.TimeoutError):
            await asyncio.wait_for(leaders.__anext__(), 0.05)
        assert await leaders.__anext__() is None
        await leaders.aclose()
        assert [leader async for leader in leaders] == []

    asyncio.run(main())
    leaders: Any = fencepost.open("memory:followers").election("a").leaders()
    with contextlib.closing(leaders):
        assert next(leaders) is None
    assert list(leaders) == []


def test_a_blocking_follower_can_ask_again_after_a_timeout_of_gevent() -> None:
    ended = python("""
        from gevent import monkey; monkey.patch_all()
        import fencepost, gevent
        leaders = fencepost.open("memory:followers").election("a").leaders()
        print(next(leaders))
        with gevent.Timeout(0.01, False):
            next(leaders)
        print(next(leaders, "ended"))
    """)
    assert ended.stdout == "None\nNone\n", ended.stderr


@pytest.mark.parametrize("cause", ["close", "aio.close", "an invalid name"])
def test_a_follower_ends_after_an_error_that_would_repeat_for_ever(cause: str) -> None:
    with fencepost.open("memory:followers") as locks:
        name = "" if cause == "an invalid name" else "a"
        leaders, in_a_task = locks.election(name).leaders(), locks.aio.election(name).leaders()
        if cause == "close":
            locks.close()
        elif cause == "aio.close":
            asyncio.run(locks.aio.close())

        with pytest.raises(fencepost.Error):
            next(leaders)
        assert list(leaders) == []

        async def main() -> None:
            with pytest.raises(fencepost.Error):
                await in_a_task.__anext__()
            assert [leader async for leader in in_a_task] == []

        asyncio.run(main())


def test_a_follower_goes_on_although_a_test_has_closed_its_client(tmp_path: Path) -> None:
    obstacle = tmp_path / "obstacle"
    obstacle.touch()
    with fencepost.open(f"file:{obstacle}/locks", lazy=True) as locks:
        with MemoryStore():
            locks.close()

        leaders = locks.election("a").leaders()
        with pytest.raises(fencepost.Error, match="Not a directory"):
            next(leaders)
        obstacle.unlink()
        assert next(leaders, "ended") is None

"""The processes in the database: the clients of the fleet, and the application."""

from __future__ import annotations

import contextlib
import logging
import multiprocessing
import os
import time
from collections import deque
from collections.abc import Callable, Iterator
from multiprocessing.connection import Connection
from typing import Any

import fencepost
from benchmark.fleet.database import ERRORS, connect

TIMEOUT = 300
APPLICATION_CONNECTIONS = 20

_context = multiprocessing.get_context("fork")


class Client:
    """The steps of one client, which has default settings. Each returns how many of its operations failed."""

    def __init__(self, url: str, number: int) -> None:
        self._url = url
        self._name = f"worker/{number}"
        self._locks = fencepost.open(url, lazy=True)
        self._lease: fencepost.Lease | None = None

    def hold(self) -> int:
        """Take this client's own lock, and keep it."""
        try:
            self._lease = self._locks.lock(self._name, wait=20).acquire()
        except fencepost.Error:
            return 1
        time.sleep(0.5)  # a client may open a second connection for a lock that it holds this long
        return 0

    def await_renewal(self) -> int:
        """Wait until the lease is renewed or lost."""
        before = float("inf")
        while self._lease and 0 < (remaining := self._lease.remaining or 0) <= before:
            before = remaining
            time.sleep(0.1)
        return 0

    def release(self) -> int:
        """Release the lock. It fails if the lease was lost."""
        lease, self._lease = self._lease, None
        try:
            with lease or contextlib.nullcontext():
                return 0
        except fencepost.Error:
            return 1

    def take_turns(self, turns: int) -> int:
        """Take a lock that all clients want."""
        failed = 0
        for _ in range(turns):
            try:
                self._locks.lock("shared", wait=60).acquire().release()
            except fencepost.Error:
                failed += 1
        return failed

    def use_new_keys(self, keys: range) -> int:
        """Store results in the namespace `stream`, with a client that closes afterwards."""
        try:
            with fencepost.open(self._url, namespace="stream") as locks:
                for key in keys:
                    locks.once(f"payment/{key:09}", lambda: "receipt")
        except fencepost.Error:
            return 1
        return 0


class Worker:
    """A process that runs the steps of a `Client`."""

    def __init__(self, url: str, number: int) -> None:
        self._pipe, theirs = _context.Pipe()
        self._process = _context.Process(target=_work, args=(url, number, theirs, os.getpid()), daemon=True)
        self._process.start()
        theirs.close()

    def begin(self, step: Callable[..., int], *arguments: object) -> None:
        """Start a step."""
        self._pipe.send((step, arguments))

    def result(self) -> int:
        """Wait for the end of the step."""
        if not self._pipe.poll(TIMEOUT):
            raise TimeoutError("a client hangs")
        return int(self._pipe.recv())

    def end(self) -> None:
        """Kill the process."""
        self._process.kill()
        self._process.join()
        self._pipe.close()


def together(workers: list[Worker], step: Callable[..., int], *arguments: object) -> int:
    """Run a step in all of these workers at once, and return the number of failures."""
    for worker in workers:
        worker.begin(step, *arguments)
    return sum(worker.result() for worker in workers)


@contextlib.contextmanager
def application(url: str) -> Iterator[Callable[[], int]]:
    """Keep a pool of connections, and replace two a second. Yield a function that counts the refused logins."""
    refused = _context.RawValue("q", 0)
    is_ready = _context.Event()
    process = _context.Process(target=_keep_pool, args=(url, refused, is_ready, os.getpid()), daemon=True)
    process.start()
    try:
        if not is_ready.wait(TIMEOUT):
            raise TimeoutError("the application did not start")
        yield lambda: refused.value
        if not process.is_alive():
            raise RuntimeError("the application has failed, so the counts would be wrong")
    finally:
        process.kill()
        process.join()


def _work(url: str, number: int, pipe: Connection, parent: int) -> None:
    logging.disable()  # the restart would fill the screen
    client = Client(url, number)
    while os.getppid() == parent:
        if pipe.poll(1):
            step, arguments = pipe.recv()
            pipe.send(step(client, *arguments))


def _keep_pool(url: str, refused: Any, is_ready: Any, parent: int) -> None:
    pool: deque[Any] = deque()
    while os.getppid() == parent:
        try:
            while len(pool) < APPLICATION_CONNECTIONS:
                pool.append(connect(url))
            is_ready.set()
        except ERRORS as error:  # a server that is down does not count
            refused.value += any(words in str(error).lower() for words in ("too many", "connection slots"))
        time.sleep(0.5)
        # After a restart, this drops all connections.
        while pool and not _retire(pool.popleft()):
            pass


def _retire(connection: Any) -> bool:
    """Close a connection, and return whether it still worked."""
    try:
        with contextlib.closing(connection):
            connection.cursor().execute("SELECT 1")
    except ERRORS:
        return False
    return True

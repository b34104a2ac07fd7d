"""What the server does for one hand-over between separate clients, counted with `strace`.

All waiters queue up first. Then the lock passes down the queue, one step at a time. Only the first half counts, where
each hand-over has bystanders that it should not wake.
"""

from __future__ import annotations

import contextlib
import re
import subprocess
import tempfile
import time
from collections.abc import Callable, Generator, Iterator
from concurrent.futures import FIRST_COMPLETED, ThreadPoolExecutor, wait
from typing import NamedTuple

import fencepost
from benchmark.servers import Server, read_threads

WAITERS = 8
TIMEOUT = 60


class Counts(NamedTuple):
    """From the release until the next waiter holds the lock."""

    flushes: int
    statements: int
    connections: int  # on which the server sent something
    signals: int  # by which one process of PostgreSQL wakes another for a notification


def hand_overs(server: Server, names: list[str]) -> Generator[list[Counts], None, None]:
    """Count the hand-overs of a queue for each name. The first queues also connect, and prepare statements."""
    with contextlib.ExitStack() as stack:
        threads = stack.enter_context(ThreadPoolExecutor(WAITERS))
        url = f"{server.url}{'&' if '?' in server.url else '?'}timeout={TIMEOUT}s&connect_timeout={TIMEOUT}s"
        clients = [stack.enter_context(fencepost.open(url)) for _ in range(1 + WAITERS)]
        trace = stack.enter_context(_strace(server))
        for name in names:
            yield list(_serve_queue(server, name, clients, threads, trace))[: WAITERS // 2]


def _serve_queue(
    server: Server, name: str, clients: list[fencepost.Locks], threads: ThreadPoolExecutor, trace: Callable[[], str]
) -> Iterator[Counts]:
    first, *others = [client.lock(name, ttl=600, wait=TIMEOUT) for client in clients]
    lease = first.acquire()
    waiters = {threads.submit(lock.acquire) for lock in others}
    _wait_until(lambda: len(clients[0].state(name).waiters) == WAITERS, "the waiters did not queue up")
    while waiters:
        before = server.statements() or 0
        trace()
        lease.release()
        (granted,), waiters = wait(waiters, return_when=FIRST_COMPLETED)
        lease = granted.result()
        calls = trace()
        yield Counts(
            flushes=len(re.findall(r" f(?:data)?sync\(", calls)),
            statements=(server.statements() or 0) - before - 1,  # one read the counter
            connections=len(set(re.findall(r"<socket:\[\d+", calls))),
            signals=calls.count("SIGUSR1"),
        )
    lease.release()


@contextlib.contextmanager
def _strace(server: Server) -> Iterator[Callable[[], str]]:
    """Yield a function that returns the server's new system calls. `strace` logs a call before it takes effect."""
    calls = "trace=fsync,fdatasync,write,writev,sendto,kill"
    pids = server.pids()
    threads = _untraced_threads(pids)  # it can miss one that starts while it attaches
    with tempfile.NamedTemporaryFile("r") as log:
        command = ["strace", "-f", "-qq", "-y", "-s0", "-e", calls, "-e", "signal=none", "-o", log.name]
        with subprocess.Popen(command + [f"-p{pid}" for pid in pids]) as strace:
            try:
                _wait_until(lambda: threads.isdisjoint(_untraced_threads(pids)), "strace may not trace the server")
                yield log.read
            finally:
                strace.kill()


def _untraced_threads(pids: list[int]) -> set[str]:
    states = [status for pid in pids for status in read_threads(pid, "status")]
    return {status.split("\nPid:")[1].split()[0] for status in states if "TracerPid:\t0\n" in status}


def _wait_until(condition: Callable[[], bool], otherwise: str) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(otherwise)
        time.sleep(0.01)

"""Free locks on Redis, beside those of rslock in Rust and of redis-py in Python.

The threads or tasks of a load share a client, and each has its own lock. After an untimed round, the libraries take
turns on one server. Each figure is the median over the rounds of Fencepost's value divided by the other library's.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import os
import re
import subprocess
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from functools import partial
from statistics import median
from typing import NamedTuple

import redis
import redis.asyncio

import fencepost
from benchmark import clients
from benchmark.servers import Server, processor_seconds
from benchmark.tables import table
from benchmark.worker import program

ROUNDS = 21
TURNS = 200  # of each thread or task in a round
PYTHON_TURNS = 1600  # at most, of all threads or tasks in a round
RATIOS = ["throughput", "client's CPU time", "server's CPU time"]


class Spent(NamedTuple):
    """The seconds of one library's round."""

    elapsed: float
    client: float  # on a processor


Load = Callable[[], Spent]


def beside_rslock(server: Server, rounds: int = ROUNDS) -> str:
    """Return a table. rslock issues no fence, so both of Fencepost's modes have the same peer."""
    modes = {"no fences": server.url, "`fence=clock`": f"{server.url}?fence=clock"}
    rows = []
    for (mode, url), threads in itertools.product(modes.items(), (1, 2)):
        with _rust("fencepost", url, threads) as ours, _rust("rslock", server.url, threads) as theirs:
            for tasks in (1, 8, 64):
                ratios = compare(server, partial(ours, tasks), partial(theirs, tasks), rounds)
                rows.append([mode, threads, tasks, *ratios])
    return table(["mode", "threads", "tasks", *RATIOS], rows)


def instructions(server: Server) -> str:
    """Return a table of the instructions that a Rust client on one thread runs for a lock."""
    few, many = 128, 3328  # the difference leaves out the start of the program
    libraries = [("rslock", server.url), ("fencepost", server.url), ("fencepost", f"{server.url}?fence=clock")]

    def per_lock(library: str, url: str, tasks: int) -> float:
        fewer, more = (_count_instructions(library, url, tasks, locks // tasks) for locks in (few, many))
        return (more - fewer) / (many - few)

    rows = [[tasks, *(per_lock(*library, tasks) for library in libraries)] for tasks in (1, 8, 64)]
    return table(["tasks", "rslock", "no fences", "`fence=clock`"], rows)


def beside_redis_py(server: Server, rounds: int = ROUNDS) -> str:
    """Return a table for threads and for asyncio."""
    rows = []
    with (
        fencepost.open(server.url) as locks,
        redis.Redis.from_url(server.url) as client,
        contextlib.closing(asyncio.new_event_loop()) as loop,
    ):
        for count, title in ((1, "1 thread"), (8, "8 threads")):
            ours = partial(_threads, locks.lock, count)
            theirs = partial(_threads, partial(client.lock, timeout=30), count)
            rows.append([title, *compare(server, ours, theirs, rounds)])
        async_client = redis.asyncio.Redis.from_url(server.url)
        for count, title in ((1, "1 asyncio task"), (64, "64 asyncio tasks")):
            ours = partial(_tasks, loop, locks.aio.lock, count)
            theirs = partial(_tasks, loop, partial(async_client.lock, timeout=30), count)
            rows.append([title, *compare(server, ours, theirs, rounds)])
        loop.run_until_complete(async_client.aclose())
    return table(["load", *RATIOS], rows)


def compare(server: Server, ours: Load, theirs: Load, rounds: int) -> list[float]:
    """Return the `RATIOS` of two loads that take the same number of locks."""

    def measure(load: Load) -> list[float]:
        pids = server.pids()
        before = processor_seconds(pids)
        spent = load()
        return [1 / spent.elapsed, spent.client, processor_seconds(pids) - before]

    ours()
    theirs()
    ratios = []
    for number in range(rounds):
        # Each goes first in every other round, so that the order does not affect the result.
        figures = {load: measure(load) for load in ((ours, theirs) if number % 2 else (theirs, ours))}
        ratios.append([our / their for our, their in zip(figures[ours], figures[theirs])])
    return [median(column) for column in zip(*ratios)]


@contextlib.contextmanager
def _rust(library: str, url: str, threads: int) -> Iterator[Callable[[int], Spent]]:
    def run(tasks: int) -> Spent:
        before = processor_seconds([worker.pid])
        return Spent(float(worker.ask("free", tasks, TURNS)), processor_seconds([worker.pid]) - before)

    with clients.rust(library, url, threads) as worker:
        yield run


def _count_instructions(library: str, url: str, tasks: int, turns: int) -> int:
    callgrind = ["valgrind", "--tool=callgrind", f"--callgrind-out-file={os.devnull}"]
    command = [*callgrind, program("rslock"), library, url, "1"]
    run = subprocess.run(command, input=f"free {tasks} {turns}\n", capture_output=True, text=True, check=True)
    (count,) = re.findall(r"Collected : (\d+)", run.stderr)
    return int(count)


def _threads(lock: Callable[[str], AbstractContextManager[object]], count: int) -> Spent:
    def take_turns(number: int) -> None:
        for _ in range(min(TURNS, PYTHON_TURNS // count)):
            with lock(f"thread-{number}"):
                pass

    with ThreadPoolExecutor(count) as threads:
        return _timed(lambda: list(threads.map(take_turns, range(count))))


def _tasks(
    loop: asyncio.AbstractEventLoop, lock: Callable[[str], AbstractAsyncContextManager[object]], count: int
) -> Spent:
    async def take_turns(number: int) -> None:
        for _ in range(min(TURNS, PYTHON_TURNS // count)):
            async with lock(f"task-{number}"):
                pass

    async def all_tasks() -> None:
        await asyncio.gather(*map(take_turns, range(count)))

    return _timed(lambda: loop.run_until_complete(all_tasks()))


def _timed(work: Callable[[], object]) -> Spent:
    """The processor time includes the threads of Fencepost's native module."""
    began, used = time.perf_counter(), time.process_time()
    work()
    return Spent(time.perf_counter() - began, time.process_time() - used)

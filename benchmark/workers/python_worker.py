"""The worker for Python. ../clients.py has its arguments and its protocol."""

from __future__ import annotations

import asyncio
import random
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from functools import partial

import redis
import redis.asyncio

import fencepost

Lock = Callable[[str], AbstractContextManager[object]]


def _open(library: str, url: str) -> Lock:
    if library == "fencepost":
        return fencepost.open(url).lock
    lock = partial(redis.Redis.from_url(url).lock, timeout=30)
    return partial(lock, sleep=0.001) if library == "tuned" else lock


def _free(lock: Lock, tasks: int, turns: int) -> list[float]:
    def take_turns(task: int) -> None:
        for _ in range(turns):
            with lock(f"task-{task}"):
                pass

    with ThreadPoolExecutor(tasks) as threads:
        began = time.perf_counter()
        list(threads.map(take_turns, range(tasks)))
        return [time.perf_counter() - began]


def _contend(lock: Lock, work_ms: int, pause_ms: int, duration_ms: int) -> list[float]:
    end = time.perf_counter() + duration_ms / 1e3
    waits: list[float] = []
    turns = 0
    while True:
        time.sleep(random.uniform(0, 2 * pause_ms) / 1e3)
        asked = time.perf_counter()
        if asked >= end:
            return [turns, *waits]
        with lock("contended"):
            waits.append((time.perf_counter() - asked) * 1e3)
            time.sleep(work_ms / 1e3)
            turns += time.perf_counter() < end


def _serve(lock: Lock) -> None:
    requests: dict[str, Callable[..., list[float]]] = {"free": _free, "contend": _contend}
    for request, *numbers in map(str.split, sys.stdin):
        print(*requests[request](lock, *map(int, numbers)), flush=True)


async def _serve_asyncio(library: str, url: str) -> None:
    lock: Callable[[str], AbstractAsyncContextManager[object]]
    if library == "fencepost":
        lock = fencepost.open(url).aio.lock
    else:
        lock = partial(redis.asyncio.Redis.from_url(url).lock, timeout=30)

    async def take_turns(task: int, turns: int) -> None:
        for _ in range(turns):
            async with lock(f"task-{task}"):
                pass

    for _request, tasks, turns in map(str.split, sys.stdin):
        began = time.perf_counter()
        await asyncio.gather(*(take_turns(task, int(turns)) for task in range(int(tasks))))
        print(time.perf_counter() - began, flush=True)


if __name__ == "__main__":
    _, library, url, style = sys.argv
    if style == "asyncio":
        asyncio.run(_serve_asyncio(library, url))
    else:
        _serve(_open(library, url))

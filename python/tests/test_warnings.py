"""Mistakes that the package cannot refuse, since some programs do the same on purpose."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
from collections.abc import Callable
from typing import Any

import pytest
from conftest import Program

import fencepost
from fencepost.testing import MemoryStore


def test_a_dropped_lease_warns_by_default_at_the_users_line(program: Program) -> None:
    errors = program("if locks.lock('a').acquire(): pass").communicate()[1]
    assert errors.startswith("<string>:3: LockWarning: the lease of 'a' was dropped without a release")


def test_a_lease_that_has_ended_is_dropped_silently(
    fencepost_store: MemoryStore, recwarn: pytest.WarningsRecorder
) -> None:
    fencepost_store.locks.lock("a").acquire().release()
    lease = fencepost_store.locks.lock("a").acquire()
    fencepost_store.end_lease("a")
    del lease
    assert not recwarn


REQUESTS: dict[str, Callable[[Any], Any]] = {
    "lock": lambda locks: locks.lock("a"),
    "reader": lambda locks: locks.read_write("a").read(),
    "writer": lambda locks: locks.read_write("a").write(),
    "several": lambda locks: locks.several(["b", "a"]),
    "permits": lambda locks: locks.semaphore("a", 3, permits=2),
    "leader": lambda locks: locks.election("a").campaign(),
    "entry": lambda locks: locks.reentrant("a"),
}


# These tests turn the warning into an exception, as all do: see pyproject.toml.
@pytest.mark.parametrize(
    "pair",
    ["lock lock", "writer reader", "reader writer", "several lock", "permits permits", "leader leader", "lock entry"],
)
def test_a_thread_or_task_that_waits_for_itself_is_told(pair: str) -> None:
    outer, inner = (REQUESTS[name] for name in pair.split())
    locks = fencepost.open("memory:deadlocks")
    with outer(locks), pytest.raises(fencepost.LockWarning, match=r"deadlock: .* holds 'a'"):
        inner(fencepost.open("memory:deadlocks")).acquire()

    async def in_task() -> None:
        async with outer(locks.aio):
            await inner(locks.aio).acquire()

    with pytest.raises(fencepost.LockWarning, match="deadlock"):
        asyncio.run(in_task())


def test_a_reader_inside_a_reader_is_told_before_any_writer_comes() -> None:
    locks = fencepost.open("memory:readers")
    prices = locks.read_write("a")
    with prices.read(), pytest.raises(fencepost.LockWarning, match=r"deadlock: .* holds 'a' .* a writer"):
        prices.read().acquire()
    with prices.read(), locks.read_write("b").read(), prices.read(wait=1):
        pass

    async def in_task() -> None:
        async with locks.aio.read_write("a").read():
            await locks.aio.read_write("a").read().acquire()

    with pytest.raises(fencepost.LockWarning, match="deadlock"):
        asyncio.run(in_task())


def test_a_thread_that_takes_readers_for_others_is_not_told() -> None:
    prices = fencepost.open("memory:pooled-readers").read_write("a")
    with contextlib.ExitStack() as requests:
        for _ in range(2):  # as a worker thread of FastAPI enters the dependencies of two requests
            contextvars.copy_context().run(requests.enter_context, prices.read().acquire())
    for lease in [prices.read().acquire() for _ in range(2)]:  # as a dispatcher does for its jobs
        lease.release()


def test_once_inside_the_work_of_the_same_key_is_told() -> None:
    locks = fencepost.open("memory:nested-once")
    with pytest.raises(fencepost.LockWarning, match=r"deadlock: .* 'a'"):
        locks.once("a", lambda: locks.once("a", int, wait=None))
    with pytest.raises(fencepost.LockWarning, match="deadlock"):
        nested = locks.aio.once("a", lambda: locks.aio.once("a", lambda: asyncio.sleep(0), wait=None), shield=True)
        asyncio.run(asyncio.wait_for(nested, 10))
    assert locks.once("a", lambda: locks.once("b", int, wait=None), wait=None) == 0


def test_work_that_waits_for_its_own_lease_is_told(redis_locks: fencepost.Locks) -> None:
    async def main() -> None:
        async with redis_locks.aio.lock("a") as lease:
            await lease.run(redis_locks.aio.lock("a").acquire())

    with pytest.raises(fencepost.LockWarning, match="deadlock"):
        asyncio.run(asyncio.wait_for(main(), 10))


def test_a_wait_that_will_end_is_no_deadlock() -> None:
    locks = fencepost.open("memory:no-deadlocks")
    with locks.lock("a"), fencepost.open("memory:another").lock("a"), pytest.raises(fencepost.Busy):
        locks.lock("a", wait=0.01).acquire()
    limited = locks.lock("a", max_hold=0.2).acquire()
    with locks.lock("a"):
        assert limited.lost.is_set()


def test_a_blocking_wait_on_an_event_loop_warns(redis_locks: fencepost.Locks) -> None:
    async def handler() -> None:
        with redis_locks.lock("a", wait=0) as lease:
            for wait in (
                redis_locks.lock("b").acquire,
                lambda: lease.lost.wait(0.01),
                lambda: redis_locks.once("c", int, wait=1),
            ):
                with pytest.raises(RuntimeWarning, match="blocks the event loop"):
                    wait()

    asyncio.run(handler())


def test_errors_name_the_mistake(redis_locks: fencepost.Locks) -> None:
    async def handler() -> None:
        async with redis_locks.lock("a"):  # type: ignore[attr-defined]
            pass

    with pytest.raises(TypeError, match=r"locks\.aio"):
        asyncio.run(handler())
    with pytest.raises(TypeError, match="async with"), redis_locks.aio.lock("a"):  # type: ignore[attr-defined]
        pass
    with pytest.raises(TypeError, match="the label 'order'"):
        redis_locks.lock("a", labels={"order": 42})  # type: ignore[dict-item]

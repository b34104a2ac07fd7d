"""Uses that look right, and must not run work without its lock or hide what went wrong."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import gc
import sys
import time
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

import fencepost


def test_a_body_that_would_run_after_the_release_is_refused(redis_locks: fencepost.Locks) -> None:
    def steps() -> Iterator[int]:
        yield 1

    async def work() -> None:
        pytest.fail("the body runs without its lock")

    with pytest.raises(fencepost.Invalid, match="without the lock"):
        _ = redis_locks.exclusive("work")(lambda: work())()
    with pytest.raises(fencepost.Invalid, match="without the lock"):
        redis_locks.exclusive("steps")(lambda: steps())()
    with pytest.raises(fencepost.Invalid, match="without the lock"):
        redis_locks.exclusive()(contextlib.contextmanager(steps))()
    with pytest.raises(fencepost.Invalid, match="has not run"):
        redis_locks.once("steps", contextlib.contextmanager(steps))
    assert redis_locks.exclusive()(functools.wraps(steps)(lambda: list(steps())))() == [1]


def test_names_that_would_lock_something_else_are_refused(redis_locks: fencepost.Locks) -> None:
    with pytest.raises(fencepost.Invalid, match="list of names"):
        redis_locks.several("stock")
    with pytest.raises(fencepost.Invalid, match="lambda"):
        redis_locks.once_per("1h")(lambda: None)
    with pytest.raises(fencepost.Invalid, match="give the lock a name"):
        redis_locks.exclusive()(functools.partial(print))
    with pytest.raises(fencepost.Invalid, match="above this decorator"):
        redis_locks.once_per("1h")(staticmethod(print))
    with pytest.raises(fencepost.Invalid, match="parentheses"):
        redis_locks.exclusive(print)  # type: ignore[arg-type]


def test_a_release_within_the_block_is_no_loss(redis_locks: fencepost.Locks) -> None:
    with redis_locks.lock("a") as lease:
        assert lease.release()
    with pytest.raises(fencepost.Lost), lease:
        pytest.fail("the block runs without its lock")


def test_a_block_does_not_begin_after_its_lease_has_ended(redis_locks: fencepost.Locks) -> None:
    lease = redis_locks.lock("a", max_hold=0.3).acquire()
    lease.lost.wait(10)
    with pytest.raises(fencepost.Lost), lease:
        pytest.fail("the block runs without its lock")


def test_a_thread_waits_for_the_reader_of_another_thread(redis_locks: fencepost.Locks) -> None:
    prices = redis_locks.read_write("prices")
    with prices.read(), ThreadPoolExecutor() as threads:
        with pytest.raises(fencepost.Busy):
            threads.submit(prices.write(wait=1).acquire).result()
        with pytest.raises(fencepost.Invalid, match="deadlock"):
            prices.write().acquire()


def test_a_failed_release_does_not_replace_the_exception_of_the_block(
    redis_locks: fencepost.Locks, monkeypatch: pytest.MonkeyPatch
) -> None:
    def denied() -> bool:
        raise fencepost.Denied("the user has lost its permissions")

    lease = redis_locks.lock("a").acquire()
    monkeypatch.setattr(lease, "_release", denied)
    with pytest.raises(KeyError), lease:
        raise KeyError


def test_a_release_that_raises_leaves_the_lock_to_the_client(
    redis_locks: fencepost.Locks, monkeypatch: pytest.MonkeyPatch
) -> None:
    def interrupted() -> bool:
        raise KeyboardInterrupt

    lease = redis_locks.lock("a").acquire()
    monkeypatch.setattr(lease, "_release", interrupted)
    with pytest.raises(KeyboardInterrupt), lease:
        pass
    assert redis_locks.lock("a", wait=10).acquire().release()


def test_two_decorators_that_take_one_lock_are_refused(redis_locks: fencepost.Locks) -> None:
    def report() -> int:
        return 1

    with pytest.raises(fencepost.Invalid, match="two decorators take the lock"):
        redis_locks.exclusive()(redis_locks.once_per("1h")(report))
    with pytest.raises(fencepost.Invalid, match="two decorators take the lock"):
        redis_locks.once_per("1h")(redis_locks.exclusive()(report))
    assert redis_locks.exclusive("another")(redis_locks.once_per("1h")(report))() == 1


def test_a_lease_that_keeps_its_name_after_the_block_is_in_nobodys_way(redis_locks: fencepost.Locks) -> None:
    prices = redis_locks.read_write("prices")
    with pytest.raises(fencepost.Lost), prices.read(max_hold=0.05) as lease:
        lease.lost.wait(10)
    with prices.write(wait=10):
        assert lease.lost.is_set()


def test_an_inner_block_does_not_release_the_lease_of_an_outer_one(redis_locks: fencepost.Locks) -> None:
    with redis_locks.lock("a") as lease:
        with pytest.raises(fencepost.Invalid, match="already"), lease:
            pass
        lease.check()


def test_an_empty_name_is_not_the_name_of_the_function(redis_locks: fencepost.Locks) -> None:
    with pytest.raises(fencepost.Invalid):
        redis_locks.exclusive("")(time.time)()


def test_a_cell_refuses_keys_that_come_back_as_strings(redis_locks: fencepost.Locks) -> None:
    with pytest.raises(fencepost.Invalid, match="not a string"):
        redis_locks.cell("counts").write({"by id": [{42: 1}]})


def test_asynchronous_work_that_has_not_run_is_not_done(redis_locks: fencepost.Locks) -> None:
    async def steps() -> AsyncIterator[int]:
        yield 1

    async def main() -> None:
        with pytest.raises(fencepost.Invalid, match="has not run"):
            redis_locks.once("pay", steps)
        assert await redis_locks.aio.once("pay", steps) == [1]  # type: ignore[arg-type]

    asyncio.run(main())


def test_no_work_begins_under_a_lease_that_ended_while_the_loop_was_busy(redis_locks: fencepost.Locks) -> None:
    begun: list[str] = []

    async def block() -> None:
        async with redis_locks.aio.lock("a", max_hold=0.1):
            begun.append("block")

    async def work() -> None:
        begun.append("work")

    async def main() -> None:
        holder, waiter = redis_locks.lock("a", wait=0).acquire(), asyncio.create_task(block())
        while not (await redis_locks.aio.state("a")).waiters:
            pass
        holder.release()
        time.sleep(1)  # noqa: ASYNC251
        with pytest.raises(fencepost.Lost):
            await waiter
        lease = await redis_locks.aio.lock("b", max_hold=0.1).acquire()
        await lease.lost.wait()
        if sys.version_info >= (3, 12):
            asyncio.get_running_loop().set_task_factory(asyncio.eager_task_factory)
        with pytest.raises(fencepost.Lost):
            await lease.run(work())

    asyncio.run(main())
    assert not begun


@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")
def test_a_task_that_was_abandoned_frees_the_lock_of_its_decorator(redis_locks: fencepost.Locks) -> None:
    @redis_locks.aio.exclusive("a")
    async def job() -> None:
        await asyncio.sleep(0)
        asyncio.get_running_loop().stop()
        await asyncio.sleep(3600)

    loop = asyncio.new_event_loop()
    asyncio.ensure_future(job(), loop=loop)  # noqa: RUF006
    loop.run_forever()
    loop.close()
    gc.collect()
    redis_locks.lock("a", wait=5).acquire().release()

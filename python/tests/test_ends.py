"""A lock is held for as long as the program believes so, and the program learns of each loss."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import inspect
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import fastapi
import pytest
from conftest import until
from fastapi.testclient import TestClient

import fencepost
from fencepost._locking import leases
from fencepost.testing import MemoryStore

pytestmark = pytest.mark.quick


def done(result: Any) -> Any:
    return asyncio.run(result) if inspect.iscoroutine(result) else result


@pytest.fixture(params=["threads", "asyncio"])
def locks(request: pytest.FixtureRequest, fencepost_store: MemoryStore) -> Any:
    return fencepost_store.locks if request.param == "threads" else fencepost_store.locks.aio


def test_acquire_keeps_its_lock_until_the_release(locks: Any) -> None:
    lock = locks.lock("a")
    assert done(lock.acquire())
    done(locks.lock("for life").acquire())
    gc.collect(0)
    for name in ("a", "for life"):
        with pytest.raises(fencepost.Busy):
            done(locks.lock(name, wait=0.05).acquire())
    assert [done(lock.release()), done(lock.release())] == [True, False]
    assert [state.name for state in done(locks.states())] == ["for life"]


def test_a_release_through_another_request_is_refused(fencepost_store: MemoryStore) -> None:
    lease = fencepost_store.locks.lock("a").acquire()
    with pytest.raises(fencepost.Invalid, match="still held"):
        fencepost_store.locks.lock("a").release()
    assert lease.release()


def test_leases_that_end_by_themselves_do_not_pile_up(fencepost_store: MemoryStore) -> None:
    for number in range(500):
        fencepost_store.locks.lock(str(number), max_hold=1).acquire()
        fencepost_store.advance(2)
    assert len(leases._pinned.leases) < 200


def test_a_shared_request_releases_no_lease_of_another_thread_or_task(fencepost_store: MemoryStore) -> None:
    lock = fencepost_store.locks.lock("a")
    with ThreadPoolExecutor(1) as other:
        lease = other.submit(lock.acquire).result()
        with pytest.raises(fencepost.Invalid, match="another thread"):
            lock.release()
        lease.check()
    assert lock.release(), "the thread is over, as the task of a notebook's earlier cell is"

    async def main() -> None:
        lock = fencepost_store.locks.aio.lock("a")
        await asyncio.wait_for(lock.acquire(), 30)

        async def other() -> None:
            await lock.release()

        with pytest.raises(fencepost.Invalid, match="another thread or task"):
            await asyncio.ensure_future(other())
        assert await asyncio.shield(lock.release())

    asyncio.run(main())


@pytest.mark.parametrize("is_checked", [False, True])
def test_l1_a_release_raises_a_loss_once(locks: Any, fencepost_store: MemoryStore, is_checked: bool) -> None:
    lease = done(locks.several(["a", "b"]).acquire())
    fencepost_store.end_lease("a")
    with pytest.raises(fencepost.Lost):
        done(lease.check() if is_checked else lease.release())
    assert done(lease.release()) is False
    assert not fencepost_store.locks.states()


def test_a_loss_at_the_release_replaces_no_interrupt(fencepost_store: MemoryStore) -> None:
    lease = fencepost_store.locks.lock("a").acquire()
    with pytest.raises(SystemExit):
        try:
            fencepost_store.end_lease("a")
            raise SystemExit
        finally:
            lease.release()


@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")
def test_an_abandoned_generator_or_task_releases_its_lock(fencepost_store: MemoryStore) -> None:
    locks = fencepost_store.locks

    def rows() -> Iterator[None]:
        with locks.lock("a").acquire():
            yield

    async def job() -> None:
        async with await locks.aio.lock("b").acquire():
            await asyncio.Future()

    async def main() -> None:
        asyncio.ensure_future(job())  # noqa: RUF006
        await asyncio.sleep(0.1)
        gc.collect()
        await asyncio.to_thread(until, lambda: not locks.states())

    next(rows())
    asyncio.run(main())


@contextlib.asynccontextmanager
async def wrapped(lock: Any) -> AsyncIterator[None]:
    async with lock:
        yield


@contextlib.asynccontextmanager
async def stacked(lock: Any) -> AsyncIterator[None]:
    async with contextlib.AsyncExitStack() as stack:
        await stack.enter_async_context(lock)
        yield


@contextlib.asynccontextmanager
async def nested(lock: Any) -> AsyncIterator[None]:
    async with lock, await lock.acquire():
        yield


@pytest.mark.parametrize("block", [lambda lock: lock, wrapped, stacked, nested])
def test_l2_a_loss_stops_the_block_and_not_its_task(fencepost_store: MemoryStore, block: Callable[[Any], Any]) -> None:
    async def main() -> None:
        with pytest.raises(fencepost.Lost):
            async with block(fencepost_store.locks.aio.reentrant("a")):
                fencepost_store.end_lease("a")
                await asyncio.sleep(10)
                pytest.fail("it works without its lock")
        await asyncio.sleep(0.05)

    asyncio.run(main())


@pytest.mark.parametrize("way", ["check_manually", "run", "generator"])
def test_a_block_that_is_not_stopped_gets_the_loss_at_its_end(fencepost_store: MemoryStore, way: str) -> None:
    lock = fencepost_store.locks.aio.lock("a", check_manually=way == "check_manually")
    steps = []

    async def lose(seconds: float) -> None:
        fencepost_store.end_lease("a")
        await asyncio.sleep(seconds)

    async def rows() -> AsyncIterator[None]:
        async with lock:
            yield

    async def main() -> None:
        if way == "generator":
            async for _ in rows():
                await lose(0.1)
                steps.append(way)
        async with lock as lease:
            with contextlib.suppress(fencepost.Lost):
                await (lease.run(lose(10)) if way == "run" else lose(0))
            await asyncio.sleep(0.1)
            steps.append(way)

    with pytest.raises(fencepost.Lost):
        asyncio.run(main())
    assert steps == [way]


@pytest.mark.parametrize(("path", "expected"), [("/async", ["closed"]), ("/blocking", ["finished", "closed"])])
def test_a_loss_in_a_dependency_stops_a_coroutine_and_lets_a_thread_finish(
    fencepost_store: MemoryStore, path: str, expected: list[str]
) -> None:
    app = fastapi.FastAPI()
    steps = []

    def session() -> Iterator[None]:
        try:
            yield
        finally:
            steps.append("closed")

    async def lock(_session: None = fastapi.Depends(session)) -> Any:
        async with fencepost_store.locks.aio.lock("a"):
            yield

    @app.get("/async", dependencies=[fastapi.Depends(lock, scope="function")])
    async def coroutine() -> None:
        fencepost_store.end_lease("a")
        await asyncio.sleep(10)
        steps.append("finished")

    @app.get("/blocking", dependencies=[fastapi.Depends(lock, scope="function")])
    def blocking() -> None:
        fencepost_store.end_lease("a")
        threading.Event().wait(0.2)
        steps.append("finished")

    with pytest.raises(fencepost.Lost), TestClient(app) as client:
        client.get(path)
    assert steps == expected


@pytest.mark.parametrize("worker", ["thread", "task"])
def test_close_lets_other_work_finish_under_its_lock(tmp_path: Path, worker: str) -> None:
    locks, observer = (fencepost.open(f"file:{tmp_path}") for _ in range(2))
    begun = threading.Event()

    def work() -> bool:
        begun.set()
        until(lambda: not observer.state("own").holders)  # `close` has begun, and has released its caller's lock
        return bool(observer.state("a").holders)

    def beside_a_thread() -> bool:
        with ThreadPoolExecutor(1) as pool:
            locks.lock("own").acquire()
            working = pool.submit(locks.exclusive("a")(work))
            until(begun.is_set)
            locks.close()
            return working.result()

    async def beside_a_task() -> bool:
        await locks.aio.lock("own").acquire()
        working = asyncio.ensure_future(locks.aio.exclusive("a")(asyncio.to_thread)(work))
        await asyncio.to_thread(until, begun.is_set)
        await locks.aio.close()
        return await working

    assert beside_a_thread() if worker == "thread" else asyncio.run(beside_a_task())
    assert not observer.states()

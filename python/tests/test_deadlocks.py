"""A wait that is certain to hang is refused, and one that only looks like it goes on."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from conftest import until

import fencepost
from fencepost.testing import MemoryStore

REQUESTS: dict[str, Callable[[Any], Any]] = {
    "lock": lambda locks: locks.lock("a"),
    "reader": lambda locks: locks.read_write("a").read(),
    "writer": lambda locks: locks.read_write("a").write(),
    "several": lambda locks: locks.several(["b", "a"]),
    "permits": lambda locks: locks.semaphore("a", 3, permits=2),
    "leader": lambda locks: locks.election("a").campaign(),
    "entry": lambda locks: locks.reentrant("a"),
}


@pytest.mark.quick
@pytest.mark.parametrize(
    "pair",
    ["lock lock", "writer reader", "reader writer", "several lock", "permits permits", "leader leader", "lock entry"],
)
def test_a_block_that_waits_for_itself_is_refused(fencepost_store: MemoryStore, pair: str) -> None:
    outer, inner = (REQUESTS[name] for name in pair.split())
    locks = fencepost_store.locks
    with outer(locks), pytest.raises(fencepost.Invalid, match=r"deadlock: .* holds 'a'"):
        inner(fencepost.open("memory:testing")).acquire()

    async def main() -> None:
        async with outer(locks.aio) as lease:
            with pytest.raises(fencepost.Invalid, match="deadlock"):
                await inner(locks.aio).acquire()
            with pytest.raises(fencepost.Invalid, match="deadlock"):
                await lease.run(inner(locks.aio).acquire())

    asyncio.run(main())


@pytest.mark.quick
def test_decorators_and_wrappers_count_as_blocks(fencepost_store: MemoryStore) -> None:
    locks = fencepost_store.locks

    @contextlib.contextmanager
    def locked() -> Iterator[None]:
        with locks.lock("orders/1"):
            yield

    ship = locks.exclusive(name_from="orders/{order}")(lambda order, then: then())
    assert ship(1, lambda: ship(2, int)) == 0
    with pytest.raises(fencepost.Invalid, match="deadlock"):
        ship(1, lambda: ship(1, int))
    with locked(), pytest.raises(fencepost.Invalid, match="deadlock"):
        locks.lead("orders/1", print)


@pytest.mark.quick
@pytest.mark.filterwarnings("ignore:this wait blocks the event loop")
def test_a_running_loop_may_block_unless_one_of_its_tasks_has_the_lock(fencepost_store: MemoryStore) -> None:
    locks = fencepost_store.locks

    async def cell() -> None:  # a notebook runs each cell in a task
        with locks.reentrant("a"), locks.reentrant("a"):
            await asyncio.sleep(0)
        assert locks.once("b", int, wait=None) == 0

    async def main() -> None:
        for _ in range(2):
            await asyncio.ensure_future(cell())
        with pytest.raises(fencepost.Invalid, match="a task of this event loop holds 'a'"):
            await asyncio.gather(cell(), cell())
        with pytest.raises(fencepost.Invalid, match="a task of this event loop holds 'once/c'"):
            await locks.aio.once("c", lambda: asyncio.ensure_future(retry()))

    async def retry() -> None:
        locks.once("c", int, wait=None)

    asyncio.run(main())


@pytest.mark.quick
def test_a_lease_that_another_thread_could_release_only_warns(fencepost_store: MemoryStore) -> None:
    lock = fencepost_store.locks.lock("a")
    lock.acquire()
    with pytest.raises(fencepost.LockWarning, match="deadlock"):  # pyproject.toml turns the warning into an exception
        lock.acquire()


@pytest.mark.quick
@pytest.mark.filterwarnings("ignore:deadlock")
def test_a_pooled_thread_waits_for_a_block_that_it_has_left(fencepost_store: MemoryStore) -> None:
    locks = fencepost_store.locks

    def dependency() -> Iterator[None]:
        with locks.lock("a"):
            yield

    with ThreadPoolExecutor(1) as pool:
        for block in (lambda: locks.lock("a"), contextlib.contextmanager(dependency)):
            first, second = block(), block()
            pool.submit(first.__enter__).result()
            waiting = pool.submit(second.__enter__)
            until(lambda: waiting.done() or locks.state("a").waiters)  # noqa: B023
            first.__exit__(None, None, None)
            waiting.result()
            second.__exit__(None, None, None)


@pytest.mark.quick
def test_a_task_waits_for_the_block_that_has_started_it(fencepost_store: MemoryStore) -> None:
    async def take() -> None:
        async with fencepost_store.locks.aio.lock("a"):
            pass

    async def main() -> None:
        async with fencepost_store.locks.aio.lock("a"):
            later = asyncio.ensure_future(take())
            await asyncio.sleep(0)
        await later

    asyncio.run(main())


def test_a_reader_inside_a_reader_is_told_before_any_writer_comes() -> None:
    locks = fencepost.open("memory:readers")
    prices = locks.read_write("a")
    with prices.read(), pytest.raises(fencepost.LockWarning, match=r"deadlock: .* 'a', .* a writer"):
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
    with ThreadPoolExecutor(1) as pool:  # as a worker thread of FastAPI enters the dependencies of two requests
        entered = [pool.submit(request.__enter__).result() for request in (prices.read(), prices.read())]
    assert all(lease.release() for lease in entered)
    for lease in [prices.read().acquire() for _ in range(2)]:  # as a dispatcher does for its jobs
        lease.release()


@pytest.mark.quick
@pytest.mark.parametrize("shield", [None, False, True])
def test_once_inside_the_work_of_the_same_key_is_refused(fencepost_store: MemoryStore, shield: bool | None) -> None:
    locks = fencepost_store.locks
    with pytest.raises(fencepost.Invalid, match=r"deadlock: .* 'once/a'"):
        locks.once("a", lambda: locks.once("a", int, wait=None))
    with pytest.raises(fencepost.Invalid, match="deadlock"):
        asyncio.run(
            locks.aio.once("a", lambda: locks.aio.once("a", lambda: asyncio.sleep(0), wait=None), shield=shield)
        )
    assert locks.once("a", lambda: locks.once("b", int, wait=None), wait=None) == 0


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


@pytest.mark.quick
@pytest.mark.parametrize("kind", ["permit", "reader"])
def test_a_request_does_not_look_at_all_other_holds(
    fencepost_store: MemoryStore, kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    locks, looks = fencepost_store.locks, []
    monkeypatch.setattr(fencepost.Lease, "_lasts", lambda _: looks.append(1) or True)  # type: ignore[func-returns-value]
    request = locks.semaphore(kind, 50) if kind == "permit" else locks.read_write(kind).read()
    leases = [request.acquire() for _ in range(50)]
    assert len(looks) < 50
    with pytest.raises(fencepost.LockWarning, match="deadlock"):
        (request if kind == "permit" else locks.lock(kind)).acquire()
    assert all(lease.release() for lease in leases)


@pytest.mark.quick
def test_an_endless_list_of_names_is_refused(fencepost_store: MemoryStore) -> None:
    def names() -> Iterator[str]:
        yield from map(str, range(2000))
        pytest.fail("it reads on")

    with pytest.raises(fencepost.Invalid, match="more than 1000"):
        fencepost_store.locks.several(names()).acquire()

"""Whoever waits for a kept lock or key gets it only after the commit, and never waits for ever for its own."""

# ruff: noqa: F811 (the fixtures are imported)
from __future__ import annotations

import asyncio
import contextlib
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import anyio
import pytest
import sqlalchemy as sa
from conftest import until
from shops import Order
from sqlalchemy.orm import Session
from test_kept_locks import ADD, engine, impatient, locks, total, writer  # noqa: F401

import fencepost

pytestmark = pytest.mark.quick


@pytest.fixture
def session(engine: sa.Engine, locks: fencepost.Locks) -> Iterator[Session]:
    with Session(engine) as opened:
        yield opened


@contextlib.contextmanager
def unless_it_hangs(session: Session) -> Iterator[None]:
    """Ends a deadlock with a rollback, and then fails."""
    hangs = threading.Event()

    def end() -> None:
        hangs.set()
        session.rollback()

    timer = threading.Timer(30, end)
    timer.start()
    try:
        yield
    finally:
        timer.cancel()
        assert not hangs.is_set()


def adding(locks: fencepost.Locks, session: Session) -> Callable[[], None]:
    """The first call ends its lock only when the second waits in the store."""

    @locks.exclusive("a")
    def add() -> None:
        order = session.get_one(Order, 42)
        until(lambda: order.total or locks.state("a").waiters)
        order.total += 1

    return add


def test_sibling_threads_of_a_task_enter_one_at_a_time(
    locks: fencepost.Locks, session: Session, engine: sa.Engine
) -> None:
    async def main() -> None:
        add = adding(locks, session)
        await asyncio.gather(asyncio.to_thread(add), asyncio.to_thread(add))
        session.commit()

    with unless_it_hangs(session):
        asyncio.run(main())
    assert (total(engine), locks.states()) == (2, [])


@pytest.mark.usefixtures("impatient")
def test_a_wait_for_a_sibling_in_a_pool_has_a_limit(locks: fencepost.Locks, session: Session) -> None:
    add = adding(locks, session)
    with unless_it_hangs(session), ThreadPoolExecutor() as pool:
        errors = [job.exception() for job in [pool.submit(add), pool.submit(add)]]
    assert {type(each) for each in errors} == {type(None), fencepost.Busy}


@pytest.mark.usefixtures("impatient")
def test_a_wait_for_a_sibling_in_a_task_group_has_a_limit(locks: fencepost.Locks, session: Session) -> None:
    async def add(name: str) -> None:
        with contextlib.suppress(fencepost.Busy):
            async with locks.aio.lock(name):
                await asyncio.to_thread(until, lambda: locks.state(name).waiters)
                session.get_one(Order, 42).total += 1

    async def main() -> None:
        async with anyio.create_task_group() as group:
            for name in "aa":
                group.start_soon(add, name)

    with unless_it_hangs(session):
        asyncio.run(main())
    assert session.get_one(Order, 42).total == 1


@pytest.mark.parametrize("way", ["tasks", "threads"])
def test_siblings_that_wait_for_one_key_get_its_result(locks: fencepost.Locks, session: Session, way: str) -> None:
    def add() -> int:
        until(lambda: locks.state("once/a").waiters)
        session.get_one(Order, 42).total += 1
        return 1

    def call() -> Any:
        if way == "tasks":
            return locks.aio.once("a", lambda: asyncio.to_thread(add), wait=None)
        return asyncio.to_thread(locks.once, "a", add, wait=None)

    async def main() -> None:
        assert [*await asyncio.gather(call(), call())] == [1, 1]

    with unless_it_hangs(session):
        asyncio.run(main())


@pytest.mark.usefixtures("impatient")
def test_a_wait_for_a_key_out_of_order_has_a_limit(locks: fencepost.Locks, session: Session) -> None:
    ends = threading.Event()
    with ThreadPoolExecutor() as pool:
        pool.submit(locks.once, "a", lambda: ends.wait(30))
        until(locks.states)
        locks.once("b", lambda: session.add(Order(id=43, total=0)))
        with pytest.raises(fencepost.Busy, match="this caller keeps 'once/b'") as raised:
            locks.once("a", pytest.fail, wait=None)
        ends.set()
    assert raised.value.http_status == 409


@pytest.mark.parametrize("kind", ["reentrant", "write", "read"])
def test_the_next_job_of_a_thread_is_another_owner(locks: fencepost.Locks, session: Session, kind: str) -> None:
    both = locks.read_write("a")
    first = locks.reentrant("a") if kind == "reentrant" else both.write()
    second = locks.reentrant("a", wait=0) if kind == "reentrant" else getattr(both, kind)(wait=0)

    def add() -> None:
        with first:
            session.get_one(Order, 42).total += 1

    with ThreadPoolExecutor(1) as pool:
        outer = pool.submit(locks.reentrant("b").acquire).result()
        pool.submit(add).result()
        with pytest.raises(fencepost.Busy):
            pool.submit(second.acquire).result()
        pool.submit(locks.reentrant("b", wait=0).acquire).result().release()
        outer.release()
        session.commit()
        pool.submit(second.acquire).result().release()
    assert not locks.states()


@pytest.mark.parametrize("reader", ["same", "other", "elsewhere"])
def test_a_second_entry_warns_if_it_cannot_see_the_writes_of_the_first(
    locks: fencepost.Locks, writer: Any, engine: sa.Engine, reader: str, caplog: pytest.LogCaptureFixture
) -> None:
    with locks.lock("a"):
        writer.execute(ADD)
    with locks.lock("a"), Session(engine if reader == "other" else sa.create_engine("sqlite://")) as other:
        for _ in range(2):
            (writer if reader == "same" else other).execute(sa.select(1))
    assert caplog.text.count("does not see the uncommitted writes") == (reader == "other")

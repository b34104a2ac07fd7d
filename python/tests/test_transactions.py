"""A lock must outlast the commit of the transaction that it protects."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
import sqlalchemy as sa
from conftest import python
from django.db import transaction
from shops import Base, Order, Shop
from sqlalchemy.ext.asyncio import AsyncSession
from sqlalchemy.orm import Session

import fencepost
from fencepost.testing import MemoryStore


@pytest.fixture(params=["django", "session", "connection"])
def begin(request: pytest.FixtureRequest, fencepost_store: MemoryStore) -> Iterator[Any]:
    shop = Shop("sqlite://")
    with shop.django(), Session(shop.engine) as session, shop.engine.connect() as connection:
        yield {"django": transaction.atomic, "session": session.begin, "connection": connection.begin}[request.param]


def test_a_lock_that_ends_before_the_commit_warns(begin: Any, fencepost_store: MemoryStore) -> None:
    locks = fencepost_store.locks
    for work in (locks.exclusive("a")(lambda: None), lambda: locks.several(["a", "b"]).acquire().release()):
        with begin(), pytest.raises(fencepost.LockWarning, match="'a' has ended inside a transaction"):
            work()
        assert not locks.states()


def test_other_orders_of_lock_and_transaction_do_not_warn(
    begin: Any, fencepost_store: MemoryStore, recwarn: pytest.WarningsRecorder
) -> None:
    locks = fencepost_store.locks
    with locks.reentrant("a"), begin(), locks.reentrant("a"):
        pass
    with begin():
        lease = locks.lock("a").acquire()
    with begin():
        lease.release()
    with begin(), locks.read_write("a").read(), locks.semaphore("b", 2), ThreadPoolExecutor() as threads:
        threads.submit(locks.exclusive("c")(lambda: None)).result()
    with contextlib.suppress(KeyError), begin(), locks.lock("a"):
        raise KeyError
    assert not recwarn


def test_each_task_has_its_own_transactions(fencepost_store: MemoryStore) -> None:
    @fencepost_store.locks.exclusive("a")
    async def work() -> None:
        pass

    async def main() -> None:
        async with AsyncSession() as session, session.begin():
            await asyncio.ensure_future(work())
            with pytest.raises(fencepost.LockWarning, match="SQLAlchemy"):
                await work()

    asyncio.run(main())


@pytest.mark.parametrize("change", ["statement", "flushed", "added", "changed", "deleted"])
def test_a_lock_that_ends_before_the_commit_of_its_own_writes_warns(fencepost_store: MemoryStore, change: str) -> None:
    def work() -> None:
        order = session.get_one(Order, 42)
        if change == "statement":
            session.execute(sa.text("/* a comment */ update orders set total = total + 1"))
        elif change == "added":
            session.add(Order(total=0, id=session.scalar(sa.select(sa.func.max(Order.id) + 1))))
        elif change == "deleted":
            session.delete(order)
        else:
            order.total += 1
        if change == "flushed":
            session.flush()

    engine = sa.create_engine("sqlite://")
    Base.metadata.create_all(engine)
    lock = fencepost_store.locks.lock("a")
    with Session(engine) as session:
        session.add(Order(id=42, total=0))
        session.commit()
        with lock:
            session.get_one(Order, 42).total = 0  # a read and no real change
        session.commit()
        with pytest.raises(fencepost.LockWarning, match="uncommitted writes"), lock:
            work()
        session.rollback()
        with lock:
            work()
            session.commit()


def test_the_writes_of_a_blocking_endpoint_count_for_its_dependency(fencepost_store: MemoryStore) -> None:
    def endpoint() -> None:
        session.get_one(Order, 42).total += 1

    async def request() -> None:
        await asyncio.to_thread(session.execute, sa.select(1))  # a login begins the transaction
        async with fencepost_store.locks.aio.lock("a"):
            await asyncio.to_thread(endpoint)

    engine = sa.create_engine("sqlite://", poolclass=sa.StaticPool, connect_args={"check_same_thread": False})
    Base.metadata.create_all(engine)
    with Session(engine) as session:
        session.add(Order(id=42, total=0))
        session.commit()
        with pytest.raises(fencepost.LockWarning, match="uncommitted writes"):
            asyncio.run(request())


def test_a_connection_with_autocommit_has_no_transaction(
    fencepost_store: MemoryStore, recwarn: pytest.WarningsRecorder
) -> None:
    with sa.create_engine("sqlite://", isolation_level="AUTOCOMMIT").connect() as connection:
        connection.execute(sa.select(1))
        with fencepost_store.locks.lock("a"):
            Base.metadata.create_all(connection)
            connection.execute(sa.delete(Order))
    assert not recwarn


def test_a_lock_imports_no_framework_and_needs_no_settings() -> None:
    python("""
        import sys, fencepost
        locks = fencepost.open("memory:a")
        locks.lock("a").acquire().release()
        assert not {"django", "sqlalchemy"} & set(sys.modules)
        import django.db.transaction
        locks.lock("a").acquire().release()
    """)

"""A holder that is paused between its write and its commit keeps its row locked, and the next one waits for that."""

from __future__ import annotations

import asyncio
import contextlib
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import sqlalchemy as sa
from conftest import until
from shops import Order, Shop
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session
from writers import LIBRARIES, Writer

import fencepost
from fencepost import sql
from fencepost.sqlalchemy import bypass, fenced, fenced_async
from fencepost.testing import MemoryStore

pytest_plugins = ["shops"]

on_both = pytest.mark.parametrize("shop", ["postgres", "mysql"], indirect=True)
on_mysql = pytest.mark.parametrize("shop", ["mysql"], indirect=True)
ORDER = sql.Rows("orders", id=42)
LOCK_ROW = sa.select(Order).filter_by(id=42).with_for_update()


@on_mysql  # the shared cases have PostgreSQL
@pytest.mark.parametrize("library", LIBRARIES)
def test_the_wait_for_a_row_ends_with_the_timeout_and_is_logged_meanwhile(
    shop: Shop, fencepost_store: MemoryStore, caplog: pytest.LogCaptureFixture, library: str
) -> None:
    def write(wait: float) -> None:
        lock = (fencepost_store.locks.aio if library == "asyncio" else fencepost_store.locks).lock("a", wait=wait)
        writer.run(lambda execute: execute("UPDATE orders SET total = 1"), lock, writer.rows(id=42))

    writer = Writer(shop, library)
    with ThreadPoolExecutor() as threads, shop.engine.connect() as frozen:
        frozen.execute(LOCK_ROW)
        began = time.monotonic()
        busy = threads.submit(write, 0).exception(30)
        assert isinstance(busy, fencepost.Busy)
        assert (busy.lock, time.monotonic() - began >= 1) == ("a", True)

        writing = threads.submit(write, 600)
        until(lambda: "is waiting" in caplog.text)
        frozen.rollback()
        writing.result()
    assert shop.total() == 1


@on_mysql
def test_the_sessions_own_timeout_ends_the_wait_and_holds_for_the_work(
    shop: Shop, fencepost_store: MemoryStore
) -> None:
    show = "SELECT @@innodb_lock_wait_timeout"
    with shop.connect(init_command="SET innodb_lock_wait_timeout = 3") as connection:
        with shop.engine.connect() as frozen:
            frozen.execute(LOCK_ROW)
            began = time.monotonic()
            with (
                pytest.raises(connection.OperationalError, match="1205"),
                sql.fenced(connection, fencepost_store.locks.lock("a"), ORDER),
            ):
                pass
            assert time.monotonic() - began >= 3
        with sql.fenced(connection, fencepost_store.locks.lock("a"), ORDER) as cursor:
            cursor.execute(show)
            assert cursor.fetchone() == (3,)


@on_both
def test_a_loss_ends_the_wait_for_a_row(
    shop: Shop, fencepost_store: MemoryStore, caplog: pytest.LogCaptureFixture
) -> None:
    with ThreadPoolExecutor() as threads, shop.engine.connect() as frozen:
        frozen.execute(LOCK_ROW)
        writing = threads.submit(Writer(shop, "dbapi").run, print, fencepost_store.locks.lock("a"), ORDER)
        until(lambda: "is waiting" in caplog.text)
        fencepost_store.end_lease("a")
        assert isinstance(writing.exception(30), fencepost.Lost)


@on_mysql
def test_the_timeout_also_ends_the_wait_for_a_turn_in_the_process(shop: Shop, fencepost_store: MemoryStore) -> None:
    def meanwhile(_: object) -> None:
        waiting = threads.submit(writer.run, print, lease, ORDER, wait=0)
        assert isinstance(waiting.exception(30), fencepost.Busy)

    writer = Writer(shop, "dbapi")
    with ThreadPoolExecutor() as threads, fencepost_store.locks.lock("a") as lease:
        writer.run(meanwhile, lease, ORDER)
    with pytest.raises(fencepost.Invalid, match="is for a lease"):
        writer.run(print, fencepost_store.locks.lock("a"), ORDER, wait=0)


@pytest.mark.parametrize("shop", ["postgres"], indirect=True)
def test_the_wait_for_a_row_outlasts_the_timeout_of_pg8000(shop: Shop, fencepost_store: MemoryStore) -> None:
    address = shop.engine.url.set(drivername="postgresql+pg8000")
    engine = sa.create_engine(address, poolclass=sa.NullPool, connect_args={"timeout": 2})
    with shop.engine.connect() as frozen, engine.connect() as connection:
        frozen.execute(LOCK_ROW)
        lock = fencepost_store.locks.lock("a", wait=2.5)
        with pytest.raises(fencepost.Busy, match="paused holder") as busy, fenced(connection, lock, sa.select(Order)):
            pass
    assert busy.value.lock == "a"


def test_a_caller_that_gives_up_frees_its_connection_and_logs_the_cause(
    shop: Shop, fencepost_store: MemoryStore, caplog: pytest.LogCaptureFixture
) -> None:
    address = shop.engine.url.set(drivername="mysql+aiomysql" if shop.is_mysql else "postgresql+asyncpg")
    engine = create_async_engine(address, pool_size=1, max_overflow=0)

    async def write(order: int) -> None:
        async with (
            fencepost_store.locks.aio.lock(f"orders/{order}") as lease,
            AsyncSession(engine) as session,
            fenced_async(session, lease, sa.select(Order).filter_by(id=order)),
        ):
            await session.execute(sa.update(Order).filter_by(id=order).values(total=1))

    async def give_up_and_write_another() -> None:
        blocked = asyncio.create_task(write(42))
        await asyncio.to_thread(until, lambda: "is waiting" in caplog.text)
        blocked.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await blocked

        await write(43)
        await engine.dispose()

    with shop.engine.connect() as connection, bypass(connection):
        connection.execute(sa.insert(Order).values(id=43, total=7))
    with shop.engine.connect() as frozen:
        frozen.execute(LOCK_ROW)
        asyncio.run(asyncio.wait_for(give_up_and_write_another(), 30))

    (warning,) = [message for message in caplog.messages if "orders/42" in message]
    assert ("idle_transaction_timeout" if shop.is_mysql else "idle_in_transaction_session_timeout") in warning


@pytest.mark.parametrize("shop", ["postgres"], indirect=True)
@pytest.mark.parametrize("library", LIBRARIES)
def test_the_statement_timeout_ends_the_wait_for_a_row(shop: Shop, fencepost_store: MemoryStore, library: str) -> None:
    writer = Writer(shop, library, setup=["SET LOCAL statement_timeout = 2500"])
    lock = (fencepost_store.locks.aio if library == "asyncio" else fencepost_store.locks).lock("a", wait=10)
    with shop.engine.connect() as frozen:
        frozen.execute(LOCK_ROW)
        began = time.monotonic()
        with pytest.raises(Exception, match="statement timeout"):
            writer.run(print, lock, writer.rows(id=42))
    assert time.monotonic() - began >= 2.5


@pytest.mark.parametrize("shop", ["postgres"], indirect=True)
def test_work_after_a_wait_has_the_whole_statement_timeout(
    shop: Shop, fencepost_store: MemoryStore, caplog: pytest.LogCaptureFixture
) -> None:
    def show() -> object:
        with shop.engine.connect() as outer:  # as in a test, the transaction goes on after the advance
            outer.execute(sa.text("SET LOCAL statement_timeout = '1min'"))
            session = Session(outer, join_transaction_mode="create_savepoint")
            with session, fenced(session, fencepost_store.locks.lock("a"), sa.select(Order)):
                return session.scalar(sa.text("SHOW statement_timeout"))

    with ThreadPoolExecutor() as threads, shop.engine.connect() as frozen:
        frozen.execute(LOCK_ROW)
        showing = threads.submit(show)
        until(lambda: "is waiting" in caplog.text)
    assert showing.result() == "1min"

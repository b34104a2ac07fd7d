"""A `fenced` block whose lease is lost frees its rows, even if its work hangs."""

from __future__ import annotations

import asyncio
import contextlib
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import psycopg
import psycopg2
import pytest
import sqlalchemy as sa
from conftest import python, until
from shops import Order, Shop
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session
from writers import LIBRARIES, Writer, column

import fencepost
import fencepost.sqlalchemy
from fencepost import sql
from fencepost._sql import fenced_losses
from fencepost.testing import MemoryStore

pytest_plugins = ["shops"]

on_postgres = pytest.mark.parametrize("shop", ["postgres"], indirect=True)
ORDER = sql.Rows("orders", id=42)
WRITE = "UPDATE orders SET total = total + 1"
PAST_THE_CUT = 3 * fenced_losses._GRACE
Execute = Callable[[str], Any]


def succeed(shop: Shop, store: MemoryStore) -> None:
    """Ends the lease, and adds 100 as the next holder, which fails unless it gets the row."""

    def add() -> None:
        store.end_lease("a")
        with shop.connect() as connection, sql.fenced(connection, store.locks.lock("a", wait=15), ORDER) as cursor:
            cursor.execute("UPDATE orders SET total = total + 100")

    threads = ThreadPoolExecutor()
    threads.submit(add).result(20)
    threads.shutdown()


@pytest.mark.parametrize("shop", ["postgres", "mysql"], indirect=True)
@pytest.mark.parametrize("library", LIBRARIES)
@pytest.mark.parametrize("then", ["returns", "writes", "raises"])
def test_the_next_holder_gets_the_row_while_the_work_hangs(
    shop: Shop, fencepost_store: MemoryStore, caplog: pytest.LogCaptureFixture, library: str, then: str
) -> None:
    def work(execute: Execute) -> None:
        execute(WRITE)
        succeed(shop, fencepost_store)
        if then == "writes":
            execute(WRITE)
        elif then == "raises":
            raise KeyError

    writer = Writer(shop, library)
    lease = fencepost_store.locks.lock("a").acquire()  # no loss cancels a task under this lease
    with pytest.raises(KeyError if then == "raises" else fencepost.Lost):
        writer.run(work, lease, writer.rows(id=42))
    assert shop.total() == 100
    assert "its connection is now closed" in caplog.text


@on_postgres
@pytest.mark.parametrize("driver", ["psycopg2", "pg8000"])
def test_a_running_statement_ends_too_and_the_pool_recovers(
    shop: Shop, fencepost_store: MemoryStore, driver: str
) -> None:
    def succeed_during_statement() -> None:
        until(lambda: column(shop, "SELECT pid FROM pg_stat_activity WHERE wait_event = 'PgSleep'"))
        succeed(shop, fencepost_store)

    engine = sa.create_engine(shop.engine.url.set(drivername=f"postgresql+{driver}"), pool_size=1, max_overflow=0)
    with ThreadPoolExecutor() as threads, Session(engine) as session:
        succeeding = threads.submit(succeed_during_statement)
        lock = fencepost_store.locks.lock("a")
        with pytest.raises(fencepost.Lost), fencepost.sqlalchemy.fenced(session, lock, sa.select(Order)):
            session.execute(sa.text(WRITE))
            session.execute(sa.text("SELECT pg_sleep(25)"))
        succeeding.result()
        assert session.get_one(Order, 42).total == 100
    engine.dispose()


@on_postgres
@pytest.mark.parametrize("driver", ["asyncpg", "psycopg"])
def test_a_task_that_swallows_its_cancellation_frees_its_rows(
    shop: Shop, fencepost_store: MemoryStore, driver: str
) -> None:
    async def main() -> None:
        engine = create_async_engine(shop.engine.url.set(drivername=f"postgresql+{driver}"), poolclass=sa.NullPool)
        lock = fencepost_store.locks.aio.lock("a")
        async with AsyncSession(engine) as session, fencepost.sqlalchemy.fenced_async(session, lock, sa.select(Order)):
            await session.execute(sa.text(WRITE))
            succeeding = asyncio.ensure_future(asyncio.to_thread(succeed, shop, fencepost_store))
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.shield(succeeding)
            await succeeding

    with pytest.raises(fencepost.Lost):
        asyncio.run(main())
    assert shop.total() == 100


@on_postgres
def test_a_block_that_ends_soon_keeps_its_connection(
    shop: Shop, fencepost_store: MemoryStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(fenced_losses, "_GRACE", 600)
    with contextlib.closing(psycopg2.connect(shop.url)) as connection:
        with pytest.raises(fencepost.Lost), sql.fenced(connection, fencepost_store.locks.lock("a"), ORDER):
            fencepost_store.end_lease("a")
            time.sleep(0.3)
        connection.cursor().execute("SELECT 1")


@on_postgres
@pytest.mark.parametrize("end", ["commit", "rollback", "close"])
def test_a_connection_that_is_back_in_its_pool_stays_open(shop: Shop, fencepost_store: MemoryStore, end: str) -> None:
    engine = sa.create_engine(shop.engine.url, pool_size=1, max_overflow=0)
    lease = fencepost_store.locks.lock("a").acquire()
    with Session(engine) as session, fencepost.sqlalchemy.fenced(session, lease, sa.select(Order)):
        getattr(session, end)()
        with engine.connect() as next_user:
            fencepost_store.end_lease("a")
            next_user.execute(sa.text(f"SELECT pg_sleep({PAST_THE_CUT})"))
    engine.dispose()


@on_postgres
@pytest.mark.parametrize("is_own", [False, True], ids=["at_the_end", "by_the_block"])
def test_a_commit_that_was_sent_keeps_its_outcome(shop: Shop, fencepost_store: MemoryStore, is_own: bool) -> None:
    def lose_during_commit() -> None:
        until(lambda: column(shop, "SELECT pid FROM pg_locks WHERE NOT granted"))
        fencepost_store.end_lease("a")
        time.sleep(PAST_THE_CUT)
        gate.close()

    with ThreadPoolExecutor() as threads, shop.connect() as connection, shop.connect(autocommit=True) as gate:
        gate.execute("SELECT pg_advisory_lock(1)")
        threads.submit(lose_during_commit)
        outcome: Any = (
            pytest.raises(fencepost.Lost, match="do not run it again") if is_own else contextlib.nullcontext()
        )
        with outcome, sql.fenced(connection, fencepost_store.locks.lock("a"), ORDER) as cursor:
            cursor.execute(WRITE)
            cursor.execute("DECLARE at_commit CURSOR WITH HOLD FOR SELECT pg_advisory_xact_lock(1)")
            if is_own:
                connection.commit()
    assert shop.total() == 1


@on_postgres
@pytest.mark.parametrize("connect", [psycopg.connect, psycopg2.connect], ids=["statement", "psycopg2"])
@pytest.mark.parametrize("then", ["returns", "reads"])
def test_a_commit_that_we_cannot_see_is_not_reported_as_rolled_back(
    shop: Shop, fencepost_store: MemoryStore, caplog: pytest.LogCaptureFixture, connect: Any, then: str
) -> None:
    with contextlib.closing(connect(shop.url)) as connection:
        lock = fencepost_store.locks.lock("a")
        with pytest.raises(fencepost.Lost) as caught, sql.fenced(connection, lock, ORDER) as cursor:
            cursor.execute(WRITE)
            connection.commit() if connect is psycopg2.connect else cursor.execute("COMMIT")
            fencepost_store.end_lease("a")
            until(lambda: "its connection is now closed" in caplog.text)
            if then == "reads":
                cursor.execute("SELECT 1")
    assert shop.total() == 1
    assert caught.value.applied is None
    assert "repeat the work" not in str(caught.value)


@on_postgres
def test_a_leader_that_is_told_to_stop_can_still_commit(shop: Shop, fencepost_store: MemoryStore) -> None:
    def lead(lease: fencepost.Lease) -> None:
        with shop.connect() as connection, sql.fenced(connection, lease, ORDER) as cursor:
            stop.set()
            time.sleep(PAST_THE_CUT)
            cursor.execute(WRITE)

    stop = threading.Event()
    fencepost_store.locks.lead("a", lead, stop=stop)
    assert shop.total() == 1


@on_postgres
def test_a_child_leaves_the_block_of_its_parent_alone(shop: Shop, tmp_path: Any) -> None:
    python(f"""
        import os, time, fencepost, psycopg
        from fencepost.sql import Rows, fenced

        def block(name, key):
            lock = fencepost.open("file:{tmp_path}/locks").lock(name)
            return fenced(psycopg.connect({shop.url!r}), lock, Rows("orders", id=key), missing_ok=True)

        with block("a", 42) as cursor:
            if not (child := os.fork()):
                with block("b", 43):
                    time.sleep({PAST_THE_CUT})
                os._exit(0)
            assert os.waitpid(child, 0)[1] == 0
            cursor.execute({WRITE!r})
    """)
    assert shop.total() == 1

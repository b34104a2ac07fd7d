"""Transaction locks whose calls overlap on one connection, or wait for longer than their driver would."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import asyncpg  # type: ignore[import-untyped]
import psycopg
import psycopg2
import pytest
import sqlalchemy as sa
from django.db import connections
from shops import Shop
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session
from test_transaction_lock import KEY_OF_A, connected, in_transaction, keys
from test_transaction_lock import database as database

import fencepost
import fencepost.sqlalchemy
from fencepost import _native, sql

Lock = Callable[..., Awaitable[None]]
# Five names are too many for a try, so each call sends the three statements of a wait. Every other call needs "a".
CALLS = [[f"{call}/{number}" for number in range(5)] + ["a"] * (call % 2) for call in range(12)]


@contextlib.asynccontextmanager
async def in_async_transaction(url: str, library: str, **options: Any) -> AsyncIterator[Lock]:
    async with contextlib.AsyncExitStack() as ends:
        connection: Any
        if library.startswith("postgresql+"):
            engine = create_async_engine(Shop(url).engine.url.set(drivername=library), connect_args=options)
            ends.push_async_callback(engine.dispose)
            session = await ends.enter_async_context(AsyncSession(engine))
            yield functools.partial(fencepost.sqlalchemy.transaction_lock_async, session)
            return
        if library == "asyncpg":
            pool = await ends.enter_async_context(asyncpg.create_pool(url, min_size=1, **options))
            connection = await ends.enter_async_context(pool.acquire())
        else:
            connection = await ends.enter_async_context(await psycopg.AsyncConnection.connect(url, autocommit=True))
        if library == "pipeline":
            await ends.enter_async_context(connection.pipeline())
        await ends.enter_async_context(connection.transaction())
        yield functools.partial(sql.transaction_lock_async, connection)


def assert_each_call_has_its_own_answer(url: str, outcomes: list[Any]) -> None:
    assert [outcome and (type(outcome), getattr(outcome, "lock", outcome)) for outcome in outcomes] == [
        (fencepost.Busy, "a") if "a" in names else None for names in CALLS
    ]
    taken = {_native.advisory_key(None, name) for names in CALLS if "a" not in names for name in names}
    assert keys(url) == {KEY_OF_A, *taken}


@pytest.mark.parametrize("library", ["psycopg", "pipeline", "asyncpg", "postgresql+asyncpg", "postgresql+psycopg"])
def test_gathered_calls_get_their_own_answers(database: str, library: str) -> None:
    async def main() -> None:
        async with in_async_transaction(database, library) as lock:
            outcomes = await asyncio.gather(*(lock(names, wait=0.02) for names in CALLS), return_exceptions=True)
            assert_each_call_has_its_own_answer(database, outcomes)

    with in_transaction(database) as holder:
        holder.lock("a")
        asyncio.run(main())


@pytest.mark.parametrize("library", ["psycopg", "pipeline", "psycopg2", "django", "sqlalchemy"])
def test_threads_on_one_connection_get_their_own_answers(database: str, library: str) -> None:
    with in_transaction(database) as holder, in_transaction(database, library) as client:
        holder.lock("a")
        share: Callable[[], object] = int
        if library == "django":
            connections["default"].inc_thread_sharing()
            share = functools.partial(connections.__setitem__, "default", connections["default"])
        with ThreadPoolExecutor(len(CALLS), initializer=share) as threads:
            calls = [threads.submit(client.lock, names, wait=0.02) for names in CALLS]
        assert_each_call_has_its_own_answer(database, [call.exception() for call in calls])


def test_a_call_that_outlives_its_transaction_begins_no_other(database: str) -> None:
    async def main() -> None:
        async with await psycopg.AsyncConnection.connect(database) as connection:
            calls = [asyncio.ensure_future(sql.transaction_lock_async(connection, name, wait=0)) for name in "abcdefg"]
            with pytest.raises(fencepost.Busy):
                await asyncio.gather(*calls)
            await connection.rollback()
            await asyncio.wait(calls)
            assert keys(database) == {KEY_OF_A}
            assert [call.exception() for call in calls][-1], "the last call has returned without a lock"

    with in_transaction(database) as holder:
        holder.lock("a")
        asyncio.run(main())


def test_a_wait_can_outlast_the_drivers_timeout(database: str) -> None:
    timeout = 4

    async def with_asyncpg(library: str, wait: int | None) -> None:
        async with in_async_transaction(database, library, command_timeout=timeout) as lock:
            await lock("a", wait=wait)

    def with_pg8000(wait: int | None) -> None:
        address = Shop(database).engine.url.set(drivername="postgresql+pg8000")
        with Session(sa.create_engine(address, poolclass=sa.NullPool, connect_args={"timeout": timeout})) as session:
            fencepost.sqlalchemy.transaction_lock(session, "a", wait=wait)

    with ThreadPoolExecutor(6) as threads:
        with in_transaction(database) as holder:
            holder.lock("a")
            waiting = [threads.submit(with_pg8000, wait) for wait in (None, 600)] + [
                threads.submit(asyncio.run, with_asyncpg(library, wait))
                for library in ("asyncpg", "postgresql+asyncpg")
                for wait in (None, 600)
            ]
            time.sleep(timeout + 1)
        assert [call.exception() for call in waiting] == [None] * len(waiting)


@pytest.mark.parametrize("wait", [None, 1])
def test_a_call_after_a_commit_statement_is_refused(database: str, wait: int | None) -> None:
    """These drivers don't notice the statement, and so begin no new transaction."""
    refused = functools.partial(pytest.raises, fencepost.Invalid, match="no transaction is open")
    for names in ("a", ["a", "b"], CALLS[0]):
        with contextlib.closing(psycopg2.connect(database)) as connection, refused():
            connection.cursor().execute("COMMIT")
            sql.transaction_lock(connection, names, wait=wait)
        with connected(database, "async-sqlalchemy") as client, refused():
            client.value("COMMIT")
            client.lock(names, wait=wait)

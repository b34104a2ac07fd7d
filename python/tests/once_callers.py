"""`transaction_once` on each library, behind one interface. Async ones wait in a greenlet. PYTEST_DONT_REWRITE"""

from __future__ import annotations

import asyncio
import contextlib
import functools
from collections.abc import Callable, Iterator
from typing import Any

import asyncpg  # type: ignore[import-untyped]
import django.db
import psycopg
import psycopg2
import sqlalchemy as sa
from shops import Shop
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session
from sqlalchemy.util import await_only, greenlet_spawn

import fencepost.django
import fencepost.sqlalchemy
from fencepost import sql

BLOCKING = ["psycopg", "pipeline", "psycopg2", "django", "session+psycopg", "session+pg8000", "connection+psycopg2"]
ASYNC = ["asyncpg", "async psycopg", "async session+asyncpg", "async connection+psycopg"]
DATABASE_ERRORS = (psycopg.Error, psycopg2.Error, asyncpg.PostgresError, sa.exc.DBAPIError, django.db.Error)


class Rollback(Exception):
    pass


class Caller:
    """A connection with or without a transaction."""

    def __init__(self, once: Callable[..., Any], execute: Callable[[str], Any]) -> None:
        self.once = once
        self.execute = execute

    @classmethod
    def of_asyncio(cls, once: Callable[..., Any], execute: Callable[[str], Any]) -> Caller:
        return cls(
            lambda key, work, **options: await_only(once(key, lambda: greenlet_spawn(work), **options)),
            lambda statement: await_only(execute(statement)),
        )


def transact(url: str, library: str, body: Callable[[Caller], object], *, autocommit: bool = False) -> None:
    """Runs the body in a transaction, and commits unless it raises `Rollback`."""
    with contextlib.suppress(Rollback):
        if library in ASYNC:
            asyncio.run(_transact_async(url, library, body, autocommit))
        else:
            with _transaction(url, library, autocommit) as caller:
                body(caller)


@contextlib.contextmanager
def _transaction(url: str, library: str, autocommit: bool) -> Iterator[Caller]:
    kind, _, driver = library.partition("+")
    with contextlib.ExitStack() as ends:
        if library == "django":
            connection = ends.enter_context(Shop(url).django())
            if not autocommit:
                ends.enter_context(django.db.transaction.atomic())
            yield Caller(fencepost.django.transaction_once, connection.cursor().execute)
        elif driver:
            engine = sa.create_engine(_address(url, driver), **_options(autocommit))
            given: Any = ends.enter_context(Session(engine) if kind == "session" else engine.connect())
            ends.enter_context(given.begin())
            once = functools.partial(fencepost.sqlalchemy.transaction_once, given)
            yield Caller(once, lambda statement: given.execute(sa.text(statement)))
        else:
            connect: Any = psycopg2.connect if library == "psycopg2" else psycopg.connect
            connection = ends.enter_context(contextlib.closing(connect(url)))
            connection.autocommit = autocommit
            pipeline = ends.enter_context(connection.pipeline()) if library == "pipeline" else None

            def execute(statement: str) -> None:
                try:
                    connection.cursor().execute(statement)
                finally:
                    if pipeline:
                        pipeline.sync()

            yield Caller(functools.partial(sql.transaction_once, connection), execute)
            connection.commit()


@contextlib.asynccontextmanager
async def async_transaction(url: str, library: str, autocommit: bool = False) -> Any:
    """Yields the coroutine functions that make the call and run a statement."""
    kind, _, driver = library.partition("+")
    async with contextlib.AsyncExitStack() as ends:
        given: Any
        if driver:
            engine = create_async_engine(_address(url, driver), **_options(autocommit))
            given = await ends.enter_async_context(AsyncSession(engine) if "session" in kind else engine.connect())
            await ends.enter_async_context(given.begin())
            once: Any = functools.partial(fencepost.sqlalchemy.transaction_once_async, given)
            yield once, lambda statement: given.execute(sa.text(statement))
            return
        given = await (
            asyncpg.connect(url) if kind == "asyncpg" else psycopg.AsyncConnection.connect(url, autocommit=True)
        )
        ends.push_async_callback(given.close)
        if not autocommit:
            await ends.enter_async_context(given.transaction())
        yield functools.partial(sql.transaction_once_async, given), given.execute


async def _transact_async(url: str, library: str, body: Callable[[Caller], object], autocommit: bool) -> None:
    async with async_transaction(url, library, autocommit) as (once, execute):
        await greenlet_spawn(body, Caller.of_asyncio(once, execute))


def _address(url: str, driver: str) -> sa.URL:
    address = Shop(url).engine.url
    return address if url.startswith("sqlite") else address.set(drivername=f"postgresql+{driver}")


def _options(autocommit: bool) -> dict[str, Any]:
    return {"poolclass": sa.NullPool, **({"isolation_level": "AUTOCOMMIT"} if autocommit else {})}

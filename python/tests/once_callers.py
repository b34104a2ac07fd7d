"""`transaction_once` on each library, behind one interface. Async ones wait in a greenlet. PYTEST_DONT_REWRITE"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import inspect
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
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


Body = Callable[["Caller"], object]


class Caller:
    """A connection with or without a transaction. `given` is the library's own object."""

    def __init__(self, once: Callable[..., Any], execute: Callable[[str], Any], given: Any = None) -> None:
        self.once = once
        self.execute = execute
        self.given = given

    def value(self, query: str) -> Any:
        """Returns the first value of a query."""
        if hasattr(self.given, "fetchval"):
            return await_only(self.given.fetchval(query))
        row = self.execute(query).fetchone()
        return (await_only(row) if inspect.isawaitable(row) else row)[0]


class AsyncCaller(Caller):
    """The same for asyncio, from the functions that `async_transaction` yields."""

    def __init__(self, once: Callable[..., Any], execute: Callable[[str], Any]) -> None:
        self._once = once
        super().__init__(
            lambda *arguments, **options: await_only(self.once_async(*arguments, **options)),
            lambda statement: await_only(execute(statement)),
            once.args[0],  # type: ignore[attr-defined]
        )

    async def once_async(self, key: str, work: Callable[[], object], **options: Any) -> Any:
        return await self._once(key, lambda: greenlet_spawn(work), **options)


def transact(url: str, library: str, body: Body) -> None:
    """Runs the body in a transaction, and commits unless it raises `Rollback`."""
    transact_each(url, library, [(body, False)])


def transact_each(url: str, library: str, bodies: Iterable[tuple[Body, bool]]) -> None:
    """The same for several transactions on one connection. Each body comes with whether it runs in autocommit."""

    async def with_asyncio() -> None:
        async with _async_connection(url, library) as connection:
            for body, autocommit in bodies:
                with contextlib.suppress(Rollback):
                    async with _async_transaction(connection, library, autocommit) as functions:
                        await greenlet_spawn(body, AsyncCaller(*functions))

    if library in ASYNC:
        return asyncio.run(with_asyncio())
    with _connection(url, library) as connection:
        for body, autocommit in bodies:
            with contextlib.suppress(Rollback), _transaction(connection, library, autocommit) as caller:
                body(caller)


@contextlib.asynccontextmanager
async def async_transaction(url: str, library: str, **of_driver: Any) -> AsyncIterator[Any]:
    """Yields the coroutine functions that make the call and run a statement."""
    async with (
        _async_connection(url, library, **of_driver) as connection,
        _async_transaction(connection, library, autocommit=False) as functions,
    ):
        yield functions


@contextlib.contextmanager
def _connection(url: str, library: str) -> Iterator[Any]:
    """Yields a connection, or an engine that has only one."""
    if library == "django":
        with Shop(url).django() as connection:
            yield connection
    elif driver := library.partition("+")[2]:
        engine = sa.create_engine(_address(url, driver), poolclass=sa.StaticPool)
        with contextlib.ExitStack() as ends:
            ends.callback(engine.dispose)
            yield engine
    else:
        with contextlib.closing((psycopg2 if library == "psycopg2" else psycopg).connect(url)) as connection:
            yield connection


@contextlib.contextmanager
def _transaction(connection: Any, library: str, autocommit: bool) -> Iterator[Caller]:
    with contextlib.ExitStack() as ends:
        if library == "django":
            if not autocommit:
                ends.enter_context(django.db.transaction.atomic())
            yield Caller(fencepost.django.transaction_once, functools.partial(_in_cursor, connection), connection)
        elif "+" in library:
            engine = connection.execution_options(isolation_level="AUTOCOMMIT") if autocommit else connection
            given: Any = ends.enter_context(Session(engine) if "session" in library else engine.connect())
            ends.enter_context(given.begin())
            once = functools.partial(fencepost.sqlalchemy.transaction_once, given)
            yield Caller(once, lambda statement: given.execute(sa.text(statement)), given)
        else:
            connection.autocommit = autocommit
            pipeline = ends.enter_context(connection.pipeline()) if library == "pipeline" else None

            def execute(statement: str) -> Any:
                try:
                    return _in_cursor(connection, statement)
                finally:
                    if pipeline:
                        pipeline.sync()

            try:
                yield Caller(functools.partial(sql.transaction_once, connection), execute, connection)
            except Rollback:
                connection.rollback()
                raise
            connection.commit()


@contextlib.asynccontextmanager
async def _async_connection(url: str, library: str, **of_driver: Any) -> AsyncIterator[Any]:
    connection: Any
    if driver := library.partition("+")[2]:
        connection = create_async_engine(_address(url, driver), poolclass=sa.StaticPool, connect_args=of_driver)
    elif library == "asyncpg":
        connection = await asyncpg.connect(url, **of_driver)
    else:
        connection = await psycopg.AsyncConnection.connect(url, autocommit=True, **of_driver)
    try:
        yield connection
    finally:
        await (connection.dispose() if driver else connection.close())


@contextlib.asynccontextmanager
async def _async_transaction(connection: Any, library: str, autocommit: bool) -> AsyncIterator[Any]:
    async with contextlib.AsyncExitStack() as ends:
        if "+" in library:
            engine = connection.execution_options(isolation_level="AUTOCOMMIT") if autocommit else connection
            given = await ends.enter_async_context(AsyncSession(engine) if "session" in library else engine.connect())
            await ends.enter_async_context(given.begin())
            once = functools.partial(fencepost.sqlalchemy.transaction_once_async, given)
            yield once, lambda statement: given.execute(sa.text(statement))
        else:
            if not autocommit:
                await ends.enter_async_context(connection.transaction())
            yield functools.partial(sql.transaction_once_async, connection), connection.execute


def _in_cursor(connection: Any, statement: str) -> Any:
    cursor = connection.cursor()
    cursor.execute(statement)
    return cursor


def _address(url: str, driver: str) -> sa.URL:
    address = Shop(url).engine.url
    return address if url.startswith("sqlite") else address.set(drivername=f"postgresql+{driver}")

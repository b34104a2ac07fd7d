"""Runs a program of `test_ordinary_programs.py` on one library, with one of our calls or with none."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import uuid
from collections.abc import Awaitable, Callable, Iterator
from typing import Any

import asyncpg  # type: ignore[import-untyped]
import django.db
import psycopg
import sqlalchemy as sa
from shops import Shop
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session
from sqlalchemy.util import await_only, greenlet_spawn
from test_database_cases import query, query_set

import fencepost
import fencepost.django
import fencepost.sqlalchemy
from fencepost import sql

LIBRARIES = ("psycopg", "django", "sqlalchemy", "asyncpg", "async sqlalchemy")
CALLS = ("lock", "exclusive", "once", "transaction_lock", "transaction_once", "fenced")

Work = Callable[[], Any]


class Host:
    """A connection of one library. `given` is the library's own object."""

    def __init__(self, library: str, given: Any, call: str | None, locks: fencepost.Locks, other: Any) -> None:
        self.given = given
        self.session: Session = getattr(given, "sync_session", given)
        self._library = library
        self._is_async = library.startswith("async")
        self._call = call
        self._locks: Any = locks.aio if self._is_async else locks
        self._other = other

    def run(self, work: Work, *, before: Work = int, then: Work = int) -> Any:
        """Does the work in a transaction. `before` and `then` belong to it too, but are outside a call in it."""
        key = str(uuid.uuid4())

        def transact() -> Any:
            with self._fenced() if self._call == "fenced" else self.transaction():
                before()
                if self._call == "transaction_lock":
                    self._function("transaction_lock")(key)
                result = self.transaction_once(key, work) if self._call == "transaction_once" else work()
                then()
                return result

        async def transact_async() -> Any:
            return await greenlet_spawn(transact)

        unit = transact_async if self._is_async else transact
        if self._call == "exclusive":
            return self._finished(self._locks.exclusive(key)(unit)())
        if self._call == "once":
            return self._finished(self._locks.once(key, unit))
        with self._entered(self._locks.lock(key)) if self._call == "lock" else contextlib.nullcontext():
            return transact()

    def transaction_once(self, key: str, work: Work) -> Any:
        return self._function("transaction_once")(key, (lambda: greenlet_spawn(work)) if self._is_async else work)

    def transaction(self) -> Any:
        if self._library == "django":
            return django.db.transaction.atomic()
        return self.session.begin() if "sqlalchemy" in self._library else self._entered(self.given.transaction())

    def savepoint(self) -> Any:
        return self.session.begin_nested() if "sqlalchemy" in self._library else self.transaction()

    def execute(self, statement: str) -> Any:
        if "sqlalchemy" in self._library:
            with contextlib.nullcontext() if self.session.in_transaction() else self.session.begin():
                return self.session.connection().exec_driver_sql(statement)
        if self._library == "asyncpg":
            return await_only(self.given.fetchrow(statement))
        cursor = self.given.cursor()
        cursor.execute(statement)
        return cursor

    def value(self, statement: str) -> Any:
        found = self.execute(statement)
        return (found if self._library == "asyncpg" else found.fetchone())[0]

    def committed(self) -> str:
        """Returns the names and titles that another connection sees."""
        rows = self._other.execute("SELECT name FROM authors UNION ALL SELECT title FROM books ORDER BY 1")
        return " ".join(name for (name,) in rows)

    def wait(self, pending: Awaitable[object]) -> object:
        return await_only(pending)

    def _fenced(self) -> Any:
        lock = self._locks.lock("accounts/1")
        if self._library == "django":
            return fencepost.django.fenced(lock, query_set("accounts", {"id": 1}))
        if self._library == "psycopg":
            return sql.fenced(self.given, lock, sql.Rows("accounts", id=1))
        fenced = fencepost.sqlalchemy.fenced_async if self._is_async else fencepost.sqlalchemy.fenced
        return self._entered(fenced(self.given, lock, query("accounts", {"id": 1})))

    def _function(self, name: str) -> Callable[..., Any]:
        if self._library == "django":
            return getattr(fencepost.django, name)  # type: ignore[no-any-return]
        module = fencepost.sqlalchemy if "sqlalchemy" in self._library else sql
        function = getattr(module, f"{name}_async" if self._is_async else name)
        return lambda *arguments: self._finished(function(self.given, *arguments))

    def _finished(self, result: Any) -> Any:
        return await_only(result) if self._is_async else result

    def _entered(self, manager: Any) -> Any:
        return _Blocking(manager) if self._is_async else manager


class _Blocking:
    def __init__(self, manager: Any) -> None:
        self._manager = manager

    def __enter__(self) -> Any:
        return await_only(self._manager.__aenter__())

    def __exit__(self, *outcome: object) -> Any:
        return await_only(self._manager.__aexit__(*outcome))


def outcome_of(
    program: Callable[[Host], object], url: str, library: str, call: str | None, locks: fencepost.Locks, other: Any
) -> tuple[object, str]:
    """Returns the program's result, and the rows that it has left."""

    def run() -> tuple[object, str]:
        with _connection(url, library) as given:
            host = Host(library, given, call, locks, other)
            return program(host), host.committed()

    other.execute("DELETE FROM books; DELETE FROM authors; ALTER SEQUENCE authors_id_seq RESTART")
    return asyncio.run(greenlet_spawn(run)) if library.startswith("async") else contextvars.copy_context().run(run)


@contextlib.contextmanager
def _connection(url: str, library: str) -> Iterator[Any]:
    shop = Shop(url)
    with contextlib.ExitStack() as ends:
        if library == "psycopg":
            yield ends.enter_context(psycopg.connect(url, autocommit=True))
        elif library == "django":
            yield ends.enter_context(shop.django())
        elif library == "sqlalchemy":
            engine = sa.create_engine(shop.engine.url)
            ends.callback(engine.dispose)
            yield ends.enter_context(Session(engine))
        elif library == "asyncpg":
            connection = await_only(asyncpg.connect(url))
            ends.callback(lambda: await_only(connection.close()))
            yield connection
        else:
            async_engine = create_async_engine(shop.engine.url.set(drivername="postgresql+asyncpg"))
            ends.callback(async_engine.sync_engine.dispose)
            yield ends.enter_context(_Blocking(AsyncSession(async_engine)))

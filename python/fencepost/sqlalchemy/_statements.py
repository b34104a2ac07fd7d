"""The statements of `transaction_lock` and `transaction_once` in a transaction of SQLAlchemy."""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Callable, Iterator, Sequence
from typing import Any, TypeVar
from weakref import WeakSet

import sqlalchemy as sa
from sqlalchemy.orm import Session, SessionTransaction
from sqlalchemy.util import await_only

from fencepost._frameworks.sqlalchemy_writes import is_autocommit
from fencepost._runtime.turns import Turn
from fencepost._sql import advisory_locks, drivers
from fencepost._sql.advisory_locks import Request, Statement, Style
from fencepost._sql.driver_savepoints import DriverTransaction
from fencepost._sql.once_savepoints import (
    Rows,
    Transaction,
    aborted_work,
    ended_transaction,
    is_stored,
    outside_transaction,
    with_markers,
)
from fencepost.errors import Invalid

Result = TypeVar("Result")

COMMIT_EVENTS = ("before_commit", "after_commit")

_NO_AUTOCOMMIT = "use a connection without the isolation level AUTOCOMMIT"

_open_savepoints: WeakSet[Any] = WeakSet()


class SessionOrConnection(Transaction):
    """The transaction of a session or a connection. With SQLAlchemy's own savepoint, a rollback also resets objects."""

    _savepoint: SessionTransaction | sa.NestedTransaction | None = None
    _name: str | None = None
    """The savepoint's name, once the server has it."""
    _root: object = None
    _connection: sa.Connection

    def __init__(self, given: Any, model: type | None) -> None:
        self._given = given
        self._model = model
        self.is_async = hasattr(given, "run_sync")
        self._session: Session | sa.Connection = given
        if self.is_async:
            self._session = given.sync_session if hasattr(given, "sync_session") else given.sync_connection
        self.identity = id(self._session)
        bound = self._session.get_bind(model) if isinstance(self._session, Session) else self._session
        self.dialect = bound.dialect.name
        if isinstance(self._session, sa.Connection):
            self._connection = self._session

    async def prepare(self, *, has_waited: bool) -> None:
        """See `Transaction`. The flush is here so that the user's listeners run in the user's task."""

        def prepare() -> None:
            if has_waited and not self._session.in_transaction():
                raise outside_transaction("wait for this call before you commit or roll back")
            self._connection = connection_of(self._session, self._model)
            if is_autocommit(self._connection):
                raise outside_transaction(_NO_AUTOCOMMIT)
            # The driver of SQLite begins only at the first write, so the savepoint's release would commit.
            driver = self._connection.connection.driver_connection
            if self.dialect == "sqlite" and not getattr(driver, "in_transaction", True):
                self._connection.exec_driver_sql("BEGIN")
            if isinstance(self._session, Session):
                self._session.flush()

        await self._call(prepare)

    async def begin(self, savepoint: str, statement: Statement) -> Rows:
        """See `Transaction`."""

        def begin() -> Rows:
            with _naming_savepoint(self._connection, savepoint), muting(self._session, "after_begin"):
                self._savepoint = self._session.begin_nested()
                self._root = self._session.get_transaction()
                _open_savepoints.add(self._savepoint)
                connection_of(self._session, self._model)  # a session sends the SAVEPOINT only now
            self._name = savepoint
            return self._execute(statement)

        return await self._call(begin)

    async def execute(self, statement: Statement) -> Rows:
        """See `Transaction`."""
        return await self._call(lambda: self._execute(statement))

    async def lock(self, request: Request) -> None:
        """See `Transaction`."""
        await self._call(lambda: acquire(self._connection, request))

    async def flush(self) -> None:
        """See `Transaction`."""
        if not (self._savepoint and self._savepoint.is_active):
            # A failed flush leaves our savepoint in place, whereas a commit or a rollback removes it.
            raise aborted_work() if self._session.get_nested_transaction() is self._savepoint else ended_transaction()
        if isinstance(self._session, Session):
            await self._call(self._session.flush)

    async def keep(self, statement: Statement) -> Rows:
        """See `Transaction`."""

        def keep() -> Rows:
            if is_stored(rows := self._execute(statement)):
                self._release()
            return rows

        return await self._call(keep)

    async def release(self) -> None:
        """See `Transaction`."""
        await self._call(self._release)
        self._savepoint = None

    async def roll_back(self) -> None:
        """See `Transaction`."""
        await self._call(self._roll_back)

    async def clean(self, statement: Statement) -> None:
        """See `Transaction`. SQLAlchemy would drop the connection after the `command_timeout` of asyncpg."""
        driver = self._connection.connection.driver_connection
        if self.is_async and drivers.is_asyncpg(driver):
            return await DriverTransaction(driver).clean(statement)
        await super().clean(statement)

    def _release(self) -> None:
        assert self._savepoint is not None
        _open_savepoints.discard(self._savepoint)
        with muting(self._session, *COMMIT_EVENTS):
            self._savepoint.commit()

    def _roll_back(self) -> None:
        savepoint = self._savepoint
        if savepoint is None:
            return
        if savepoint.is_active or self._session.get_nested_transaction() is savepoint:
            has_failed_before = not savepoint.is_active
            savepoint.rollback()
            if self._name and has_failed_before:  # SQLAlchemy has rolled back then, and the work may have gone on
                self._connection.exec_driver_sql(f"ROLLBACK TO {self._name}")
            if self._name:  # SQLAlchemy leaves it in place
                self._connection.exec_driver_sql(f"RELEASE {self._name}")
        elif self._session.get_transaction() is self._root:
            self._connection.invalidate()  # after a rollback, a commit would succeed without the caller's earlier work
        else:
            self._session.rollback()  # the work has ended our transaction, and its later writes would commit alone

    async def _call(self, step: Callable[[], Result]) -> Result:
        return await self._given.run_sync(lambda _: step()) if self.is_async else step()

    def _execute(self, statement: Statement) -> Rows:
        result = _execute(self._connection, Statement(with_markers(statement.sql, ":key_{}"), statement.values))
        return result.all() if result.returns_rows else ()


@sa.event.listens_for(Session, "before_commit")
def _refuse_commit_in_work(session: Session) -> None:
    if session.get_nested_transaction() in _open_savepoints:
        raise Invalid(
            "the work of `transaction_once` cannot commit, since its result is not stored yet; nothing is committed; "
            "call `session.flush()` in the work, and commit after the call"
        )


def connection_of(session: Session | sa.Connection, model: type | None) -> sa.Connection:
    """Return the connection on which the session keeps this model."""
    return session.connection(bind_arguments={"mapper": model}) if isinstance(session, Session) else session


def acquire(connection: sa.Connection, request: Request) -> None:
    """Take advisory locks."""
    if request.is_pending and is_autocommit(connection):
        raise advisory_locks.outside_transaction(_NO_AUTOCOMMIT)
    driver = connection.connection.driver_connection
    # A driver that prepares each text cannot take several statements in one.
    takes_scripts = connection.dialect.driver.startswith("psycopg") and getattr(driver, "prepare_threshold", None) != 0

    def send(statements: Sequence[Statement]) -> str:
        *earlier, last = statements
        if earlier and takes_scripts:  # but SQLAlchemy would return the result of the first
            earlier = [Statement("; ".join(sql for sql, _ in earlier))]
        for statement in earlier:
            _execute(connection, statement).close()
        return str(_execute(connection, last).scalar())

    request.acquire_through(driver, send, lambda turn: wait_for(turn, connection), Style(":key_{}", takes_scripts))


def wait_for(turn: Turn, session: Session | sa.Connection, model: type | None = None) -> None:
    """Wait without blocking the event loop, if the driver is for asyncio and this code thus runs below `run_sync`."""
    if turn.was_queued:
        bound = session.get_bind(model) if isinstance(session, Session) else session
        await_only(turn.wait_async()) if bound.dialect.is_async else turn.wait()


@contextlib.contextmanager
def muting(session: Session | sa.Connection, *events: str) -> Iterator[None]:
    """Hide a step of ours from the session's listeners, which would take it for the user's begin or commit.

    SQLAlchemy fires these events for savepoints too, and has no switch for that. Rejected: a savepoint on the
    connection alone, whose rollback would leave the objects of failed work in the session.
    """
    with contextlib.ExitStack() as ends:
        for event in events if isinstance(session, Session) else ():
            ends.callback(setattr, session.dispatch, event, getattr(session.dispatch, event))
            setattr(session.dispatch, event, lambda *_: None)
        yield


@contextlib.contextmanager
def _naming_savepoint(connection: sa.Connection, name: str) -> Iterator[None]:
    """Give the next savepoint this name. SQLAlchemy numbers them, which would flood `pg_stat_statements`.

    `begin_nested` takes no name, but the method that it calls does.
    """
    attributes = vars(connection)

    def set_savepoint() -> str:
        del attributes["_savepoint_impl"]
        return connection._savepoint_impl(name)

    attributes["_savepoint_impl"] = set_savepoint
    try:
        yield
    finally:
        attributes.pop("_savepoint_impl", None)


def _execute(connection: sa.Connection, statement: Statement) -> sa.CursorResult[Any]:
    named = {f"key_{number}": value for number, value in enumerate(statement.values or (), 1)}
    return connection.execute(_text(statement.sql), named) if named else connection.exec_driver_sql(statement.sql)


_text = functools.lru_cache(64)(sa.text)

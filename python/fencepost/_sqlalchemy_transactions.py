"""The statements of `transaction_lock` and `transaction_once` in a transaction of SQLAlchemy."""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from typing import Any, TypeVar
from weakref import WeakSet

import sqlalchemy as sa
from sqlalchemy.orm import Session, SessionTransaction
from sqlalchemy.util import await_only

from fencepost import _advisory
from fencepost._advisory import Request, Statement, Style
from fencepost._transaction_once import (
    Rows,
    Transaction,
    aborted_work,
    ended_transaction,
    outside_transaction,
    with_markers,
)
from fencepost._transactions import is_autocommit
from fencepost._turns import Turn
from fencepost.errors import Invalid

Result = TypeVar("Result")

_NO_AUTOCOMMIT = "use a connection without the isolation level AUTOCOMMIT"

_open_savepoints: WeakSet[Any] = WeakSet()


class SessionOrConnection(Transaction):
    """The transaction of a session or a connection. With SQLAlchemy's own savepoint, a rollback also resets objects."""

    _savepoint: SessionTransaction | sa.NestedTransaction | None = None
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

    async def begin(self, savepoint: str, statement: Statement, *, has_waited: bool) -> Rows:
        """See `Transaction`."""

        def begin() -> Rows:
            if has_waited and not self._session.in_transaction():
                raise outside_transaction("wait for this call before you commit or roll back")
            connection = connection_of(self._session, self._model)
            if is_autocommit(connection):
                raise outside_transaction(_NO_AUTOCOMMIT)
            # The driver of SQLite begins only at the first write, so the savepoint's release would commit.
            driver = connection.connection.driver_connection
            if self.dialect == "sqlite" and not getattr(driver, "in_transaction", True):
                connection.exec_driver_sql("BEGIN")
            self._savepoint = self._session.begin_nested()
            _open_savepoints.add(self._savepoint)
            self._connection = connection_of(self._session, self._model)  # a session sends the SAVEPOINT only now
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

    async def release(self, statement: Statement | None = None) -> Rows:
        """See `Transaction`."""

        def release() -> Rows:
            rows = self._execute(statement) if statement else ()
            if self._savepoint and (rows or not statement):
                _open_savepoints.discard(self._savepoint)
                self._savepoint.commit()
            return rows

        return await self._call(release)

    async def roll_back(self) -> None:
        """See `Transaction`."""

        def roll_back() -> None:
            savepoint = self._savepoint
            if savepoint and (savepoint.is_active or self._session.get_nested_transaction() is savepoint):
                savepoint.rollback()
            elif savepoint:  # the work has ended our transaction, and its later writes would commit without a key
                self._session.rollback()

        await self._call(roll_back)

    async def _call(self, step: Callable[[], Result]) -> Result:
        return await self._given.run_sync(lambda _: step()) if self.is_async else step()

    def _execute(self, statement: Statement) -> Rows:
        result = _execute(self._connection, Statement(with_markers(statement, ":key_{}"), statement.values))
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
        raise _advisory.outside_transaction(_NO_AUTOCOMMIT)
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

    request.acquire_through(driver, send, wait_for, Style(":key_{}", takes_scripts))


def wait_for(turn: Turn) -> None:
    """Wait without blocking the event loop, if this code runs below `run_sync`."""
    if turn.was_queued:
        current = getattr(sys.modules.get("greenlet"), "getcurrent", object)()
        await_only(turn.wait_async()) if hasattr(current, "__sqlalchemy_greenlet_provider__") else turn.wait()


def _execute(connection: sa.Connection, statement: Statement) -> sa.CursorResult[Any]:
    named = {f"key_{number}": value for number, value in enumerate(statement.values or (), 1)}
    return connection.execute(sa.text(statement.sql), named) if named else connection.exec_driver_sql(statement.sql)

"""Finds the open transactions of Django and SQLAlchemy. It imports neither, since the program may not use them.

A lock that ends before such a transaction commits protects nothing: the next holder reads the old rows. So a
lease asks `open_transactions` when it begins, and warns at its release if one of them is still open. Django lists its
open `atomic` blocks, whereas for SQLAlchemy, listeners record the transactions and the writes as they happen.
"""

from __future__ import annotations

import contextlib
import functools
import re
import sys
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary, WeakSet, ref

from fencepost import _django_connections
from fencepost._callers import Caller, current_caller

_WRITE = re.compile(
    r"\s*(?:/\*.*?\*/\s*)?(?:INSERT|UPDATE|DELETE|MERGE|REPLACE|WITH\b.*\b(?:INSERT INTO|DELETE FROM|SET))\b",
    re.IGNORECASE | re.DOTALL,
)

is_in_test = False
"""Whether a `MemoryStore` is active."""

_is_watching = False
# A context variable, since FastAPI runs a blocking endpoint in another thread than the dependency with the lock.
_work_under_leases: ContextVar[tuple[ref[Work], ...]] = ContextVar("fencepost_work", default=())
_sessions: WeakKeyDictionary[Any, ref[Any]] = WeakKeyDictionary()
"""The session of each connection."""
_of_tests: WeakSet[Any] = WeakSet()
"""The connections whose transaction surrounds a test's session. The test rolls it back, so no commit is missing."""


class Transaction(NamedTuple):
    """A transaction that must not outlast a lock."""

    description: str
    remedy: str
    is_open: Callable[[], bool]


class Work:
    """The sessions and writes of SQLAlchemy under one lease. The listeners fill it while the lease keeps it alive."""

    def __init__(self) -> None:
        self.sessions: WeakSet[Any] = WeakSet()
        self.writers: WeakSet[Any] = WeakSet()
        """The transactions that have sent a write."""
        _work_under_leases.set((*(work for work in _work_under_leases.get() if work()), ref(self)))

    def is_uncommitted(self) -> bool:
        """Return whether a write is sent and not committed, or not even sent."""
        with contextlib.suppress(RuntimeError):  # another thread is still at work
            return any(writer.is_active for writer in self.writers) or any(map(has_changes, self.sessions))
        return False


def open_transactions(caller: Caller) -> list[Transaction]:
    """Return the open transactions of the running thread or task, and one that stands for its writes from now on."""
    watch_sqlalchemy()
    found = list(_of_django()) if "django.db.transaction" in sys.modules else []
    if caller.transactions:
        found += _of_sqlalchemy(caller)
    if _is_watching:
        remedy = "commit before the lock ends; with FastAPI, commit in the endpoint"
        found.append(Transaction("SQLAlchemy that has uncommitted writes", remedy, Work().is_uncommitted))
    return found


def has_changes(session: Any) -> bool:
    """Return whether a session of SQLAlchemy has changes that it has not flushed."""
    return bool(session.new or session.deleted or any(map(session.is_modified, session.dirty)))


def is_autocommit(connection: Any) -> bool:
    """Return whether the driver below a connection of SQLAlchemy commits each statement."""
    if level := connection.get_execution_options().get("isolation_level"):
        return bool(level.upper() == "AUTOCOMMIT")
    driver = connection.connection.dbapi_connection
    if hasattr(driver, "get_autocommit"):  # MySQL
        return bool(driver.get_autocommit())
    return getattr(driver, "autocommit", None) is True or (
        connection.dialect.name == "sqlite" and getattr(driver, "isolation_level", "") is None
    )


def watch_sqlalchemy() -> None:
    """Record from now on which thread or task begins each transaction. SQLAlchemy has no list of them."""
    global _is_watching
    if _is_watching or "sqlalchemy" not in sys.modules:
        return
    # Another thread may still be importing it, and versions before 1.4 do not show their transactions.
    event = getattr(sys.modules["sqlalchemy"], "event", None)
    engine = sys.modules.get("sqlalchemy.engine")
    if hasattr(event, "listen") and hasattr(getattr(engine, "Connection", None), "get_transaction"):
        from sqlalchemy import engine as engines
        from sqlalchemy import event as events
        from sqlalchemy import orm

        _is_watching = True
        events.listen(engines.Engine, "begin", _note_connection)
        events.listen(engines.Engine, "after_cursor_execute", _note_statement)
        events.listen(orm.Session, "after_begin", _note_owner)
        # A session sends nothing to a connection before its first statement.
        events.listen(orm.Session, "after_transaction_create", _note_session)


def _note_connection(connection: Any) -> None:
    if not is_autocommit(connection):
        current_caller().transactions.add(connection)


def _note_session(session: object, transaction: Any) -> None:
    if transaction.parent is None:
        current_caller().transactions.add(transaction)
        for work in _current_work():
            work.sessions.add(session)


def _note_owner(session: Any, _transaction: object, connection: Any) -> None:
    _sessions[connection] = ref(session)
    if is_in_test and session.bind is connection:
        _of_tests.add(connection)


def _note_statement(connection: Any, _cursor: object, statement: str, *_: object) -> None:
    for work in _current_work():
        # The session's transaction may have begun before the lock, in another thread.
        if (session := session_of(connection)) is not None:
            work.sessions.add(session)
        if _WRITE.match(statement) and connection.in_transaction() and not is_autocommit(connection):
            # In a test, the session's commit can leave the connection's transaction open.
            work.writers.add((session and session.get_transaction()) or connection.get_transaction())


def session_of(connection: Any) -> Any:
    """Return the session that uses a connection of SQLAlchemy, or None."""
    return _sessions[connection]() if connection in _sessions else None


def _current_work() -> Iterator[Work]:
    return filter(None, (work() for work in _work_under_leases.get()))


def _of_sqlalchemy(caller: Caller) -> Iterator[Transaction]:
    for noted in list(caller.transactions):
        transaction = noted.get_transaction() if hasattr(noted, "get_transaction") else noted
        if transaction is not None and transaction.is_active:
            remedy = "commit before the lock ends, or end the transaction before you take the lock"
            yield Transaction(
                "SQLAlchemy that began before it", remedy, functools.partial(_is_active, ref(transaction), ref(noted))
            )


def _is_active(transaction: ref[Any], owner: ref[Any]) -> bool:
    return bool(getattr(transaction(), "is_active", False)) and owner() not in _of_tests


def _of_django() -> Iterator[Transaction]:
    for connection in _django_connections.of_this_thread():
        blocks = getattr(connection, "atomic_blocks", [])
        if outermost := next((block for block in blocks if not block._from_testcase), None):
            remedy = "take the lock outside `atomic`; with ATOMIC_REQUESTS, mark the view `non_atomic_requests`"
            yield Transaction("Django that began before it", remedy, functools.partial(blocks.__contains__, outermost))

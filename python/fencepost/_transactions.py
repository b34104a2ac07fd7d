"""Keeps a lock or `once` from ending before the transaction that it protects.

Otherwise the next holder would read the old rows, or a retry would get the result of work that was rolled back.

Django's `atomic` blocks are explicit, so we refuse to begin inside one, before anything has happened. SQLAlchemy begins
a transaction with any query, and the program may still commit it in time. There, listeners record the writes, and we
raise at the end if some are not committed. We import neither library, since the program may not use them.

Rejected: holding the lock until the commit. Django has no hook for a rollback, and two locks that are taken one after
the other would become nested, which can deadlock.
"""

from __future__ import annotations

import asyncio
import contextlib
import re
import sys
from collections.abc import Iterator
from contextvars import ContextVar
from typing import Any
from weakref import WeakKeyDictionary, ref

from fencepost import _atomic_blocks
from fencepost._callers import is_current, running
from fencepost.errors import Invalid

_UNLESS_NO_ROWS = "if it protects no rows, pass `in_transaction=True`"
_WRITE = re.compile(
    r"\s*(?:(?:/\*(?:(?!\*/).)*\*/|--[^\n]*\n)\s*)*"  # comments
    r"(?:INSERT|UPDATE|DELETE|MERGE|REPLACE|WITH\b.*\b(?:INSERT INTO|DELETE FROM|SET))\b",
    re.IGNORECASE | re.DOTALL,
)

is_in_test = False
"""Whether a `MemoryStore` is active."""

_is_watching = False
# Context variables, since FastAPI runs a blocking endpoint in another thread than the dependency with the lock.
_guards: ContextVar[tuple[ref[TransactionGuard], ...]] = ContextVar("fencepost.guards", default=())
_begun: ContextVar[tuple[tuple[ref[Any], ref[Any]], ...]] = ContextVar("fencepost.transactions", default=())
"""The transactions that sessions have begun, each with its thread or task."""
_sessions: WeakKeyDictionary[Any, ref[Any]] = WeakKeyDictionary()
"""The session of each connection."""


def refuse_atomic_block(name: str) -> None:
    """Raise if the running code is inside an `atomic` block of Django."""
    if alias := _atomic_blocks.open_database():
        using = "" if alias == "default" else f'(using="{alias}")'
        raise Invalid(
            f"{name!r} would end before Django commits the open transaction, so others could act on rows that "
            "are not committed; put `atomic` inside it, and with ATOMIC_REQUESTS, mark the view "
            f"`@transaction.non_atomic_requests{using}`; {_UNLESS_NO_ROWS}",
            lock=name,
        )


class TransactionGuard:
    """Records the writes of SQLAlchemy under one lock, for as long as something refers to it."""

    def __init__(self, name: str) -> None:
        watch_sqlalchemy()
        self._name = name
        self._ref = ref(self)
        if not _is_watching:
            return  # nothing will be recorded, since this guard stays out of `_guards`
        # Each with the thread or task that has used it.
        self.sessions: WeakKeyDictionary[Any, ref[Any]] = WeakKeyDictionary()
        self.writers: WeakKeyDictionary[Any, ref[Any]] = WeakKeyDictionary()
        _guards.set((*(guard for guard in _guards.get() if guard()), self._ref))
        # `Session.delete` fires no event, so we watch the caller's open sessions from the start.
        for transaction, runner in _open_transactions():
            if is_current(runner()) and not has_changes(transaction.session):
                self.sessions[transaction.session] = runner

    def check(self) -> None:
        """Raise if a transaction would outlast the lock."""
        refuse_atomic_block(self._name)
        if self._ref in _guards.get() and self._has_uncommitted_writes():
            raise Invalid(
                f"{self._name!r} ends before SQLAlchemy has committed the writes that were made under it, so others "
                "could act on the old rows; roll them back, and call `session.commit()` before it ends (with FastAPI, "
                f"in the endpoint); {_UNLESS_NO_ROWS}",
                lock=self._name,
            )

    def _has_uncommitted_writes(self) -> bool:
        with contextlib.suppress(RuntimeError):  # another thread is still at work
            has_sent_writes = any(writer.is_active for writer in _of_finished_work(self.writers))
            return has_sent_writes or any(map(has_changes, _of_finished_work(self.sessions)))
        return False


def _of_finished_work(used: WeakKeyDictionary[Any, ref[Any]]) -> Iterator[Any]:
    """Leave out what belongs to a task that was started under the lock and goes on in the background."""
    for each, user in list(used.items()):
        runner = user()
        if not asyncio.isfuture(runner) or runner.done() or is_current(runner):
            yield each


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
    """Record from now on what sessions and connections do, since SQLAlchemy has no list of them."""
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
        events.listen(engines.Engine, "after_cursor_execute", _note_statement)
        events.listen(orm.Session, "after_begin", _note_owner)
        # A session sends its changes only when it flushes them.
        events.listen(orm.Session, "after_transaction_create", _note_transaction)
        events.listen(orm.Session, "after_attach", _note_session)
        for change in ("set", "append", "remove", "modified"):
            events.listen(orm.attributes.QueryableAttribute, change, _note_change, raw=True)


def _note_transaction(session: object, transaction: Any) -> None:
    if transaction.parent is None:
        still_open = ((ref(each), runner) for each, runner in _open_transactions())
        _begun.set((*still_open, (ref(transaction), ref(running()))))
        _note_session(session)


def _note_session(session: object, *_: object) -> None:
    for guard in _current_guards():
        guard.sessions[session] = ref(running())


def _note_change(state: Any, *_: object) -> None:
    if _guards.get() and (session := state.session) is not None:
        _note_session(session)


def _note_owner(session: Any, _transaction: object, connection: Any) -> None:
    _sessions[connection] = ref(session)


def _note_statement(connection: Any, _cursor: object, statement: str, *_: object) -> None:
    for guard in _current_guards():
        # The session's transaction may have begun before the lock, in another thread.
        if (session := session_of(connection)) is not None:
            guard.sessions[session] = ref(running())
        if _WRITE.match(statement) and connection.in_transaction() and not is_autocommit(connection):
            # A test may wrap its session in a transaction that it never commits.
            writer = (is_in_test and session and session.get_transaction()) or connection.get_transaction()
            guard.writers[writer] = ref(running())


def session_of(connection: Any) -> Any:
    """Return the session that uses a connection of SQLAlchemy, or None."""
    return _sessions[connection]() if connection in _sessions else None


def _current_guards() -> Iterator[TransactionGuard]:
    return filter(None, (guard() for guard in _guards.get()))


def _open_transactions() -> list[tuple[Any, ref[Any]]]:
    return [(each, runner) for begun, runner in _begun.get() if (each := begun()) and each.is_active]

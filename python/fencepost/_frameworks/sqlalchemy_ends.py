"""Tells the keepers of locks when a transaction of SQLAlchemy is about to commit, and when it has ended.

A session has events for both. A plain connection has none after its commit, so we wrap the methods of its engine's
dialect, but only once a lock has to wait for such a connection.

We refer to transactions only weakly, so that the garbage collector can still end a session that was dropped.
"""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Callable
from typing import Any
from weakref import WeakKeyDictionary, WeakSet, WeakValueDictionary, ref

from fencepost import _native
from fencepost._checks.open_transactions import Transaction
from fencepost._runtime.callers import running_loop
from fencepost._runtime.native_calls import run, run_async
from fencepost.errors import Lost

_of_sessions: WeakKeyDictionary[Any, list[_SessionTransaction]] = WeakKeyDictionary()
_of_connections: WeakValueDictionary[int, _ConnectionTransaction] = WeakValueDictionary()
"""By the id of the pool's proxy of the connection, which is all that a dialect gets."""
_after_errors: WeakSet[Any] = WeakSet()
_wrapped_dialects: WeakSet[Any] = WeakSet()


def listen_to_sessions(listen: Callable[..., None], session_class: type) -> None:
    """Listen on the class, since SQLAlchemy lets no listener of one session remove itself."""

    def tell(method: Callable[..., None]) -> Callable[..., None]:
        def listener(session: Any, *arguments: object) -> None:
            for each in list(_of_sessions.get(session, ())):
                method(each, *arguments)

        return listener

    listen(session_class, "before_commit", tell(_SessionTransaction.check_commit))
    listen(session_class, "after_commit", tell(_SessionTransaction.note_commit))
    listen(session_class, "after_transaction_end", tell(_SessionTransaction.note_end))


def of_session(session: Any) -> Transaction:
    """Return the open transaction of a session."""
    innermost = session.get_nested_transaction() or session.get_transaction()
    watched = _of_sessions.setdefault(session, [])
    if not watched or watched[-1].levels[0]() is not innermost:
        watched.append(_SessionTransaction(session, innermost))
    return watched[-1]


def of_connection(connection: Any) -> Transaction:
    """Return the open transaction of a connection that no session owns."""
    watched = _of_connections.get(id(connection.connection))
    if watched is None or not watched.is_open():
        watched = _of_connections[id(connection.connection)] = _ConnectionTransaction(connection)
    watched.has_savepoint |= connection.in_nested_transaction()
    return watched


def note_error(context: Any) -> None:
    """Note that a statement has failed, which on PostgreSQL aborts its transaction."""
    if context.connection is not None and context.connection.dialect.name == "postgresql":
        _after_errors.add(context.connection)


def note_if_aborted(connection: Any, session: Any) -> None:
    """Call this before a commit. PostgreSQL rolls an aborted transaction back instead, and reports no error."""
    if connection not in _after_errors:
        return
    watched: list[Transaction] = [*(_of_sessions.get(session, ()) if session is not None else ())]
    watched.extend(filter(None, [_of_connections.get(id(connection.connection))]))
    try:
        if watched:
            connection.exec_driver_sql("SELECT 1")
    except Exception:
        for each in watched:
            each.is_undone = True
    finally:
        _after_errors.discard(connection)


def is_hidden_from(transaction: Transaction, connection: Any, session: Any) -> bool:
    """Return whether the writes of a transaction are in the database of this connection, which cannot see them yet."""
    if not (isinstance(transaction, (_SessionTransaction, _ConnectionTransaction)) and transaction.is_open()):
        return False
    owner = transaction.owner()
    bind = getattr(owner, "bind", owner)
    return owner is not session and bind is not connection and getattr(bind, "engine", None) is connection.engine


class _SessionTransaction(Transaction):
    """The transaction of a session, as seen from the savepoint in which the work has ended."""

    _has_just_committed = False

    def __init__(self, session: Any, level: Any) -> None:
        super().__init__()
        self.owner = ref(session)
        self.levels: list[ref[Any]] = []
        """The savepoints around the writes, and last the transaction. The rollback of any of them undoes the writes."""
        while level is not None:
            self.levels.append(ref(level))
            level = level.parent

    def is_open(self) -> bool:
        return super().is_open() and self.owner() is not None

    def note_commit(self) -> None:
        self._has_just_committed = True

    def note_end(self, level: Any) -> None:
        is_committed, self._has_just_committed = self._has_just_committed, False
        self.is_undone |= ref(level) in self.levels and not is_committed
        if level.parent is None:
            _of_sessions[level.session].remove(self)
            self.end(_wait, is_committed=not self.is_undone)


class _ConnectionTransaction(Transaction):
    """The transaction of a plain connection. Each `do_` method stands in for the dialect's method of that name."""

    has_savepoint = False

    def __init__(self, connection: Any) -> None:
        super().__init__()
        self.owner = ref(connection)
        self._transaction = ref(connection.get_transaction())
        if connection.dialect not in _wrapped_dialects:
            _wrapped_dialects.add(connection.dialect)
            for name in ("do_commit", "do_rollback", "do_rollback_to_savepoint"):
                setattr(connection.dialect, name, _reporting(getattr(connection.dialect, name), name))

    def is_open(self) -> bool:
        return super().is_open() and bool(getattr(self._transaction(), "is_active", False))

    def do_commit(self, commit: Callable[..., None], proxy: Any) -> None:
        try:
            self.check_commit()
        except Lost:
            proxy.rollback()  # after a failed commit, SQLAlchemy assumes that the server has rolled back
            self.end(_wait, is_committed=False)
            raise
        commit(proxy)
        self.end(_wait, is_committed=not self.is_undone)

    def do_rollback(self, rollback: Callable[..., None], proxy: Any) -> None:
        rollback(proxy)
        self.end(_wait, is_committed=False)

    def do_rollback_to_savepoint(self, rollback: Callable[..., None], connection: Any, name: str) -> None:
        # We cannot tell whether this savepoint has the work's writes. If it hasn't, `once` merely stores no result.
        self.is_undone |= self.has_savepoint
        rollback(connection, name)


def _reporting(method: Callable[..., None], name: str) -> Callable[..., None]:
    def report(target: Any, *arguments: object) -> None:
        watched = _of_connections.get(id(target.connection if arguments else target))
        if watched and watched.is_open():
            getattr(watched, name)(method, target, *arguments)
        else:
            method(target, *arguments)

    return report


def _wait(call: _native.Call) -> Any:
    """Wait for the store. In the commit of an `AsyncSession`, do so without blocking the event loop."""
    if "greenlet" in sys.modules and running_loop():
        from sqlalchemy import exc, util

        with contextlib.suppress(exc.MissingGreenlet):
            return util.await_only(run_async(call))
    return run(call)

"""Records which of SQLAlchemy's transactions have uncommitted writes of the work under a lock.

SQLAlchemy begins a transaction with any query, and the program may still commit it in time, so we refuse nothing before
the work. It has no list of its sessions, so listeners note what each one sends, and what it keeps back for its flush.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from typing import Any
from weakref import WeakKeyDictionary, WeakSet, ref

from fencepost._checks import open_transactions
from fencepost._checks.open_transactions import Framework, Transaction, Work
from fencepost._frameworks import sqlalchemy_ends, sqlalchemy_scopes
from fencepost._masking import masked
from fencepost._runtime.callers import is_current, running
from fencepost._runtime.import_hooks import after_import
from fencepost._runtime.logs import logger
from fencepost._runtime.waiting_tasks import worker

_WRITE = re.compile(
    r"\s*(?:(?:/\*(?:(?!\*/).)*\*/|--[^\n]*\n)\s*)*"  # comments
    r"(?:INSERT|UPDATE|DELETE|MERGE|REPLACE|WITH\b.*\b(?:INSERT INTO|DELETE FROM|SET))\b",
    re.IGNORECASE | re.DOTALL,
)

_begun: ContextVar[tuple[tuple[ref[Any], ref[Any]], ...]] = ContextVar("fencepost.transactions", default=())
"""The transactions that sessions have begun, each with its thread or task."""
_sessions: WeakKeyDictionary[Any, ref[Any]] = WeakKeyDictionary()
"""The session of each connection."""
_flushes: WeakKeyDictionary[Any, ref[Any]] = WeakKeyDictionary()
"""The latest flush of each session, until its transaction ends."""
_inspect: Callable[[object], Any]
"""`sqlalchemy.inspect`, once the program has imported SQLAlchemy."""


class SQLAlchemy(Framework):
    """Keeps a `_Writes` in the records of each work that has used SQLAlchemy."""

    in_own_task = staticmethod(sqlalchemy_scopes.closing)

    def watch(self) -> None:
        """Record from now on what sessions and connections do."""
        after_import("sqlalchemy", _watch_connections)
        after_import("sqlalchemy.orm", _watch_sessions)

    def begin(self, work: Work) -> None:
        """`Session.delete` fires no event, so we watch the caller's open sessions from the start."""
        for transaction, runner in _open_transactions():
            if is_current(runner()):
                _writes(work).use(transaction.session).earlier_deletions.update(_deletions(transaction.session))

    def uncommitted(self, work: Work) -> list[Transaction]:
        """Return the transactions that have sent writes of the work, or will do so."""
        sessions, connections = _uncommitted(work)
        return [*map(sqlalchemy_ends.of_session, sessions), *map(sqlalchemy_ends.of_connection, connections)]

    def why_never_committed(self, work: Work, *, is_task_ending: bool) -> str | None:
        """Return advice if the writes are in a session that an `async_scoped_session` has made for our task."""
        if self not in work.records:
            return None
        will_be_dropped = is_task_ending and sqlalchemy_scopes.has_own() and any(_uncommitted(work))
        if not (_writes(work).are_dropped or will_be_dropped):
            return None
        return (
            "the work has a task of its own, and so its own `async_scoped_session`: load its objects and call "
            "`session.commit()` there, or get the caller's session before the call, and use that"
        )


SQLALCHEMY = SQLAlchemy()


class _Writes:
    """What one work has done with sessions and connections."""

    are_dropped = False
    """Whether we have closed a session that had uncommitted writes of the work."""

    def __init__(self) -> None:
        self.uses: WeakKeyDictionary[Any, _Use] = WeakKeyDictionary()
        self.senders: WeakKeyDictionary[Any, ref[Any]] = WeakKeyDictionary()
        """The transactions of sessions or connections that have sent a write, each with the worker that did so."""

    def use(self, session: Any) -> _Use:
        use = self.uses.get(session) or self.uses.setdefault(session, _Use())
        use.worker = ref(worker())
        return use


class _Use:
    """What the work has done with one session. The changes that it has found there are not its own."""

    def __init__(self) -> None:
        self.worker: Callable[[], Any] = lambda: None
        self.states: WeakSet[Any] = WeakSet()
        self.earlier_deletions: WeakSet[Any] = WeakSet()

    def has_changes(self, session: Any) -> bool:
        """Return whether the work has made changes that the session has not flushed."""
        for state in list(self.states):
            is_changed = state.modified and state.persistent and session.is_modified(state.obj())
            if state.session is session and (state.pending or is_changed):
                return True
        return any(state not in self.earlier_deletions for state in _deletions(session))


def _writes(work: Work) -> _Writes:
    writes: _Writes = work.records.get(SQLALCHEMY) or work.records.setdefault(SQLALCHEMY, _Writes())
    return writes


def _uncommitted(work: Work) -> tuple[set[Any], set[Any]]:
    """Return the sessions with uncommitted writes of the work, and the connections that no session will commit."""
    sessions: set[Any] = set()
    connections: set[Any] = set()
    if SQLALCHEMY not in work.records or not work.is_inherited():
        return sessions, connections
    with contextlib.suppress(RuntimeError):  # another thread is still at work
        for transaction, sender in list(_writes(work).senders.items()):
            if not work.includes(sender()):
                continue
            if not hasattr(transaction, "session"):
                connections.update([transaction.connection] if transaction.is_active else [])
            elif transaction.session.get_transaction() is transaction:  # it is not active while it commits
                sessions.add(transaction.session)
        for session, use in list(_writes(work).uses.items()):
            if session.in_transaction() and work.includes(use.worker()) and use.has_changes(session):
                sessions.add(session)
                connections.update([session.bind] if _has_joined(session, session.bind) else [])
    return sessions, {each for each in connections if not each.invalidated}


def _has_joined(session: Any, connection: Any) -> bool:
    """Return whether the connection may have to commit after the session. A test's connection never does."""
    is_in_transaction = hasattr(connection, "in_transaction") and connection.in_transaction()
    return is_in_transaction and session.bind is connection and not open_transactions.is_in_test


def _deletions(session: Any) -> list[Any]:
    return list(map(_inspect, session.deleted))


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
    if connection.dialect.name != "sqlite":
        return getattr(driver, "autocommit", None) is True
    # SQLAlchemy's recipe for SQLite turns the driver's transactions off, and then sends BEGIN itself.
    is_off = getattr(driver, "autocommit", None) is True or getattr(driver, "isolation_level", "") is None
    return is_off and not getattr(connection.connection.driver_connection, "in_transaction", False)


def session_of(connection: Any) -> Any:
    """Return the session that uses a connection of SQLAlchemy, or None."""
    return _sessions[connection]() if connection in _sessions else None


def _watch_connections(sqlalchemy: Any) -> None:
    global _inspect
    # Versions before 1.4 do not show their transactions.
    if hasattr(sqlalchemy.engine.Connection, "get_transaction"):
        _inspect = sqlalchemy.inspect
        SQLALCHEMY.is_recording = True
        sqlalchemy.event.listen(sqlalchemy.engine.Engine, "after_cursor_execute", _note_statement)
        sqlalchemy.event.listen(sqlalchemy.engine.Engine, "handle_error", sqlalchemy_ends.note_error)
        sqlalchemy.event.listen(sqlalchemy.engine.Engine, "commit", _note_commit)


def _watch_sessions(orm: Any) -> None:
    from sqlalchemy.event import listen

    if hasattr(orm.Session, "get_transaction"):
        sqlalchemy_scopes.watch(_note_closing)
        sqlalchemy_ends.listen_to_sessions(listen, orm.Session)
        listen(orm.Session, "after_begin", _note_owner)
        # A session sends its changes only when it flushes them.
        listen(orm.Session, "after_transaction_create", _note_transaction)
        listen(orm.Session, "after_attach", lambda _, added: _note_change(_inspect(added)))
        for change in ("set", "append", "remove", "modified"):
            listen(orm.attributes.QueryableAttribute, change, _note_change, raw=True)
        listen(orm.Session, "before_flush", lambda session, flush, _: _flushes.update({session: ref(flush)}))
        listen(orm.Session, "after_transaction_end", lambda session, _: _flushes.pop(session, None))


def _note_transaction(session: object, transaction: Any) -> None:
    if transaction.parent is None:
        still_open = ((ref(each), runner) for each, runner in _open_transactions())
        _begun.set((*still_open, (ref(transaction), ref(running()))))
        for writes in _current_writes():
            writes.use(session)


def _note_change(state: Any, *_: object) -> None:
    # What a flush and its hooks change belongs to whoever has caused the flush.
    if Work.current() and (session := state.session) is not None and not _is_flushing(session):
        for writes in _current_writes():
            writes.use(session).states.add(state)


def _is_flushing(session: Any) -> bool:
    """Return whether a flush is under way. No event follows one that finds nothing to do, so we ask the flush."""
    flush = _flushes.get(session)
    return bool(flush and getattr(flush(), "has_work", False))


def _note_owner(session: Any, _transaction: object, connection: Any) -> None:
    _sessions[connection] = ref(session)


def _note_commit(connection: Any) -> None:
    sqlalchemy_ends.note_if_aborted(connection, session_of(connection))


def _note_statement(connection: Any, _cursor: object, statement: str, *_: object) -> None:
    for work in Work.current():
        # The session's transaction may have begun before the lock, in another thread.
        writes, session = _writes(work), session_of(connection)
        if work.earlier and any(sqlalchemy_ends.is_hidden_from(each, connection, session) for each in work.earlier):
            work.earlier = ()
            logger.warning(
                "%s is entered again with another session, which does not see the uncommitted writes that were made "
                "under it, so an update may be lost; commit first, or use the same session",
                masked(repr(work.name)),
            )
        use = None if session is None else writes.use(session)
        if not (_WRITE.match(statement) and connection.in_transaction() and not is_autocommit(connection)):
            continue
        belongs_to_session = session is not None and session.in_transaction() and not _has_joined(session, connection)
        transaction = (session if belongs_to_session else connection).get_transaction()
        # Any query of the work can flush the changes that were made before the lock.
        if transaction in writes.senders or not (use and _is_flushing(session)) or use.has_changes(session):
            writes.senders[transaction] = ref(worker())


def _note_closing(session: Any) -> None:
    """Remember the uncommitted writes of a session that we are about to close, since that drops them."""
    for work in Work.current():
        _writes(work).are_dropped |= session in _uncommitted(work)[0]


def _current_writes() -> Iterator[_Writes]:
    return map(_writes, Work.current())


def _open_transactions() -> list[tuple[Any, ref[Any]]]:
    return [(each, runner) for begun, runner in _begun.get() if (each := begun()) and each.is_active]

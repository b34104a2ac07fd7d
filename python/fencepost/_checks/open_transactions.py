"""Keeps a lock or `once` from ending before the transaction that it protects.

Otherwise the next holder would read the old rows, or a retry would get the result of work that was rolled back.

Django's `atomic` blocks and our own transactions are explicit, so we refuse to begin inside one, before anything has
happened. SQLAlchemy begins a transaction with any query, and the program may still commit it in time. There, listeners
record the writes, and we raise at the end if some are not committed. That error has `_is_after_work` set, so that it
makes nothing run again. We import neither library, since the program may not use them.

Rejected: always holding the lock until the commit. Django has no hook for a rollback, and two locks that are taken one
after the other would become nested, which can deadlock. `web_requests.py` does it where an error would come too late.
"""

from __future__ import annotations

import contextlib
import functools
import re
import sys
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from typing import Any
from weakref import WeakKeyDictionary, WeakSet, ref

from fencepost._checks import atomic_blocks
from fencepost._checks.web_requests import AnsweredRequest
from fencepost._runtime import scoped_sessions
from fencepost._runtime.callers import has_ended, is_current, pool_job, running
from fencepost._runtime.import_hooks import after_import
from fencepost.errors import Invalid

_UNLESS_NO_ROWS = "if it protects no rows, pass `in_transaction=True`"
_WRITE = re.compile(
    r"\s*(?:(?:/\*(?:(?!\*/).)*\*/|--[^\n]*\n)\s*)*"  # comments
    r"(?:INSERT|UPDATE|DELETE|MERGE|REPLACE|WITH\b.*\b(?:INSERT INTO|DELETE FROM|SET))\b",
    re.IGNORECASE | re.DOTALL,
)

is_in_test = False
"""Whether a `MemoryStore` is active."""

# Context variables, since FastAPI runs a blocking endpoint in another thread than the dependency with the lock.
_guards: ContextVar[tuple[ref[TransactionGuard], ...]] = ContextVar("fencepost.guards", default=())
_begun: ContextVar[tuple[tuple[ref[Any], ref[Any]], ...]] = ContextVar("fencepost.transactions", default=())
"""The transactions that sessions have begun, each with its thread or task."""
_works: ContextVar[tuple[Callable[[], bool], ...]] = ContextVar("fencepost.works", default=())
"""For each `fenced` or `transaction_once` around the running code, whether its commit is still to come."""
_sessions: WeakKeyDictionary[Any, ref[Any]] = WeakKeyDictionary()
"""The session of each connection."""


@contextlib.contextmanager
def uncommitted_work(is_uncommitted: Callable[[], bool] = lambda: True) -> Iterator[None]:
    """Mark the block as the work of one of our transactions. A task or a hook can outlast that."""
    checks = [is_uncommitted]  # a reset of the variable would miss the tasks that have copied it
    _works.set((*(work for work in _works.get() if work()), lambda: any(check() for check in checks)))
    try:
        yield
    finally:
        checks.clear()


def refuse_uncommitted_work(name: str) -> None:
    """Raise if `once` is called inside `fenced` or `transaction_once`."""
    if any(work() for work in _works.get()):
        raise Invalid(
            f"{name!r} would store its result before the open transaction commits, so a retry could get the result "
            "of work that was rolled back; its work has not run; for your own rows, use `transaction_once` here, and "
            f"for an outside effect, call `once` before the transaction; {_UNLESS_NO_ROWS}",
            lock=name,
        )


def refuse_atomic_block(name: str, instead: str = "transaction_lock") -> None:
    """Raise if the running code is inside an `atomic` block of Django."""
    if alias := atomic_blocks.open_database():
        using = "" if alias == "default" else f'(using="{alias}")'
        raise Invalid(
            f"{name!r} would end before Django commits the open transaction, so others could act on rows that are not "
            f"committed; on PostgreSQL, use `fencepost.django.{instead}` instead; or put `atomic` inside it, and in "
            "a signal receiver or the admin site, run both after the commit, with `transaction.on_commit(function)`; "
            f"with ATOMIC_REQUESTS, mark the view `@transaction.non_atomic_requests{using}`; {_UNLESS_NO_ROWS}",
            lock=name,
        )


class TransactionGuard:
    """Records the writes of SQLAlchemy under one lock, for as long as something refers to it."""

    _has_dropped_writes = False

    def __init__(self, name: str, instead: str = "transaction_lock") -> None:
        self._name = name
        self._instead = instead
        self._ref = ref(self)
        self._owner = ref(running())
        _guards.set((*(guard for guard in _guards.get() if guard()), self._ref))
        # `Session.delete` fires no event, so we watch the caller's open sessions from the start.
        for transaction, runner in _open_transactions():
            if is_current(runner()):
                self._use(transaction.session).earlier_deletions.update(_deletions(transaction.session))

    def refusal(self) -> Invalid | None:
        """Return the error for work that has ended, if a transaction would outlast the lock."""
        try:
            refuse_atomic_block(self._name, self._instead)
        except Invalid as refusal:
            refusal._is_after_work = True
            return refusal
        if not (self._has_dropped_writes or self.uncommitted()):
            return None
        error = Invalid(
            f"{self._name!r} ends before SQLAlchemy has committed the writes that were made under it, so others could "
            f"act on the old rows; its work has run; {self._remedy()}; on PostgreSQL, you can use "
            f"`fencepost.sqlalchemy.{self._instead}` instead; {_UNLESS_NO_ROWS}",
            lock=self._name,
        )
        error._is_after_work = True
        return error

    def uncommitted(self) -> list[Callable[[], bool]]:
        """For each transaction with uncommitted writes of the work, return a function that tells whether it is open."""
        if "_uses" not in vars(self) and "_writers" not in vars(self):
            return []
        with contextlib.suppress(RuntimeError):  # another thread is still at work
            if self._ref in _guards.get():
                sent = [functools.partial(getattr, each, "is_active") for each in self._open_writers()]
                held = [(each, each.get_transaction()) for each in self._changed_sessions()]
                return [*sent, *(functools.partial(_is_in, *each) for each in held)]
        return []

    def answered_request(self) -> AnsweredRequest | None:
        """Return the request that ends or has taken the lock, if it is too late to refuse anything there."""
        return AnsweredRequest.current() or AnsweredRequest.of(self._owner())

    def unseen_request(self) -> AnsweredRequest | None:
        """Return the request whose dependency ends a lock that another task or thread has taken for it.

        The endpoint has not inherited this guard then, so its writes were not recorded.
        """
        if self._ref in _guards.get() or "fastapi" not in sys.modules or "sqlalchemy" not in sys.modules:
            return None
        request = AnsweredRequest.current()
        return request if request and request.is_ending_dependency else None

    def _remedy(self) -> str:
        sessions = [_session_of_writer(writer) for writer in self._open_writers()]
        if any(session and not session.in_transaction() for session in sessions):
            return (
                "the session has joined a connection's transaction, so call `connection.commit()` before it ends, or "
                "in a test, use the fixture `fencepost_store`"
            )
        if sessions and not any(sessions):
            return "call `connection.commit()` before it ends, or put `engine.begin()` inside it"
        remedy = "call `session.commit()` before it ends, or put `session.begin()` inside it"
        if self._has_dropped_writes or scoped_sessions.has_own():
            remedy += (
                "; the work has a task of its own, and so its own `async_scoped_session`: load its objects and commit "
                "them there, or get the caller's session before the call, and use that"
            )
        return remedy

    # Most programs have no SQLAlchemy, and their locks don't pay for these two.
    @functools.cached_property
    def _uses(self) -> WeakKeyDictionary[Any, _Use]:
        return WeakKeyDictionary()

    @functools.cached_property
    def _writers(self) -> WeakKeyDictionary[Any, ref[Any]]:
        """The transactions that have sent a write, each with the task, thread or job that did so."""
        return WeakKeyDictionary()

    def _use(self, session: Any) -> _Use:
        use = self._uses.get(session) or self._uses.setdefault(session, _Use())
        use.worker = self._worker()
        return use

    def _worker(self) -> ref[Any]:
        runner = running()
        return self._owner if runner is self._owner() else ref(pool_job() or runner)

    def _open_writers(self) -> list[Any]:
        return [each for each, worker in list(self._writers.items()) if each.is_active and self._is_finished(worker())]

    def _changed_sessions(self) -> list[Any]:
        uses = list(self._uses.items())
        return [each for each, use in uses if self._is_finished(use.worker()) and use.has_changes(each)]

    def _is_finished(self, worker: Any) -> bool:
        """Return False for a task or thread that was started under the lock and goes on in the background."""
        if worker is None or is_current(worker) or has_ended(worker):
            return True
        return worker is self._owner() and AnsweredRequest.of(worker) is not None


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


def _is_in(session: Any, transaction: Any) -> bool:
    return transaction is not None and session.get_transaction() is transaction


def _deletions(session: Any) -> list[Any]:
    return [each._sa_instance_state for each in session.deleted]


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


def _note_closing(session: Any) -> None:
    """Remember the uncommitted writes of a session that we are about to close, since that drops them."""
    for guard in _current_guards():
        writing = map(_session_of_writer, guard._open_writers())
        guard._has_dropped_writes |= session in (*writing, *guard._changed_sessions())


@functools.cache
def watch_sqlalchemy() -> None:
    """Record from now on what sessions and connections do, since SQLAlchemy has no list of them."""
    after_import("sqlalchemy", _watch_connections)
    after_import("sqlalchemy.orm", _watch_sessions)


def _watch_connections(sqlalchemy: Any) -> None:
    # Versions before 1.4 do not show their transactions.
    if hasattr(sqlalchemy.engine.Connection, "get_transaction"):
        sqlalchemy.event.listen(sqlalchemy.engine.Engine, "after_cursor_execute", _note_statement)


def _watch_sessions(orm: Any) -> None:
    from sqlalchemy.event import listen

    if hasattr(orm.Session, "get_transaction"):
        scoped_sessions.watch(_note_closing)
        listen(orm.Session, "after_begin", _note_owner)
        # A session sends its changes only when it flushes them.
        listen(orm.Session, "after_transaction_create", _note_transaction)
        listen(orm.Session, "after_attach", lambda _, added: _note_change(added._sa_instance_state))
        for change in ("set", "append", "remove", "modified"):
            listen(orm.attributes.QueryableAttribute, change, _note_change, raw=True)


def _note_transaction(session: object, transaction: Any) -> None:
    if transaction.parent is None:
        still_open = ((ref(each), runner) for each, runner in _open_transactions())
        _begun.set((*still_open, (ref(transaction), ref(running()))))
        for guard in _current_guards():
            guard._use(session)


def _note_change(state: Any, *_: object) -> None:
    # What a flush and its hooks change belongs to whoever has caused the flush.
    if _guards.get() and (session := state.session) is not None and not session._flushing:
        for guard in _current_guards():
            guard._use(session).states.add(state)


def _note_owner(session: Any, _transaction: object, connection: Any) -> None:
    _sessions[connection] = ref(session)


def _note_statement(connection: Any, _cursor: object, statement: str, *_: object) -> None:
    for guard in _current_guards():
        # The session's transaction may have begun before the lock, in another thread.
        session = session_of(connection)
        use = None if session is None else guard._use(session)
        if not (_WRITE.match(statement) and connection.in_transaction() and not is_autocommit(connection)):
            continue
        # A test may wrap its session in a transaction that it never commits.
        writer = (is_in_test and session and session.get_transaction()) or connection.get_transaction()
        # Any query of the work can flush the changes that were made before the lock.
        is_flush = getattr(session, "_warn_on_events", False)  # `_flushing` is also set for bulk writes
        if writer in guard._writers or not (use and is_flush) or use.has_changes(session):
            guard._writers[writer] = guard._worker()


def session_of(connection: Any) -> Any:
    """Return the session that uses a connection of SQLAlchemy, or None."""
    return _sessions[connection]() if connection in _sessions else None


def _session_of_writer(transaction: Any) -> Any:
    """A writer is the transaction of a connection, or in a test, that of a session."""
    return transaction.session if hasattr(transaction, "session") else session_of(transaction.connection)


def _current_guards() -> Iterator[TransactionGuard]:
    return filter(None, (guard() for guard in _guards.get()))


def _open_transactions() -> list[tuple[Any, ref[Any]]]:
    return [(each, runner) for begun, runner in _begun.get() if (each := begun()) and each.is_active]

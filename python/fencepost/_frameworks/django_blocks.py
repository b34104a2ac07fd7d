"""Finds the `atomic` blocks of Django that are open around the running code, and reports their ends.

A coroutine below `async_to_sync` runs in another thread than its caller, but its queries go back to that thread, and so
into the caller's transaction. Only that thread sees its connections, so we send it a question. The answer holds for the
whole call, and arrives before that of any later query.

Rejected: reading the thread's connections from here, which would mistake the block of another task's query for one
around this task; waiting for the answer without a limit, since such a query can take hours.
"""

from __future__ import annotations

import asyncio
import contextlib
import sys
import time
from concurrent.futures import Future
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary

from fencepost._checks.open_transactions import UNLESS_NO_ROWS, Framework, Transaction, Work
from fencepost._frameworks import django_connections
from fencepost._runtime.callers import running_loop
from fencepost._runtime.native_calls import run
from fencepost._runtime.private_names import private
from fencepost.errors import Invalid, Lost

_SECONDS_TO_ANSWER = 0.1
_UNSEEN = "a lock may end before the commit of an `atomic` block"


class Django(Framework):
    """Django doesn't report what a block has written, so each open one counts as having uncommitted writes."""

    async def prepare(self) -> None:
        """Give the caller of `async_to_sync` a moment to answer, so that a refusal can come before the work."""
        question = _ask_sync_caller()
        if question and not question.answer.done() and (left := question.deadline - time.monotonic()) > 0:
            await asyncio.wait([asyncio.wrap_future(question.answer)], timeout=left)

    def refuse_open_transaction(self, name: str, instead: str) -> None:
        """Raise if the running code is inside an `atomic` block."""
        for connection in _in_blocks():
            using = "" if connection.alias == "default" else f'(using="{connection.alias}")'
            raise Invalid(
                f"{name!r} would end before Django commits the open transaction, so others could act on rows that are "
                f"not committed; on PostgreSQL, use `fencepost.django.{instead}` instead; or put `atomic` inside it, "
                "and in a signal receiver or the admin site, run both after the commit, with "
                "`transaction.on_commit(function)`; with ATOMIC_REQUESTS, mark the view "
                f"`@transaction.non_atomic_requests{using}`; {UNLESS_NO_ROWS}",
                lock=name,
            )

    def uncommitted(self, work: Work) -> list[Transaction]:
        """Return the open blocks."""
        return [_Block.of(each) for each in _in_blocks()]

    before_blocking_job = staticmethod(django_connections.close_broken)
    around_job = staticmethod(django_connections.closing_broken)
    note_caller_has_left = staticmethod(django_connections.return_to_pool_after)

    def needs_caller(self) -> bool:
        """Return whether the caller runs inside `async_to_sync`, as views do below a sync-only middleware.

        The work's queries then run on the thread of that middleware, which refuses them once the caller has returned.
        See https://github.com/django/asgiref/issues/526.
        """
        return django_connections.executor_of_sync_caller() is not None


class _Block(Transaction):
    """The transaction of an `atomic` block.

    Django has no hook before a commit or after a rollback, so we wrap this connection's methods until the block ends.
    """

    @classmethod
    def of(cls, connection: Any) -> _Block:
        watched = getattr(connection.commit, "__self__", None)
        if isinstance(watched, _Block) and not watched.is_open():
            watched._unwrap()
        return watched if isinstance(watched, _Block) and watched.is_open() else cls(connection)

    def __init__(self, connection: Any) -> None:
        super().__init__()
        self._connection = connection
        self._outermost = _own_blocks(connection)[0]
        self._is_in_test_case = connection.atomic_blocks[0] is not self._outermost
        self._wrapped = {name: getattr(connection, name) for name in ("commit", "rollback", "close")}
        self._replaced = {name: method for name, method in vars(connection).items() if name in self._wrapped}
        vars(connection).update(commit=self._commit, rollback=self._rollback, close=self._close)

    def is_open(self) -> bool:
        is_savepoint_over = self._is_in_test_case and self._outermost not in self._connection.atomic_blocks
        return super().is_open() and not is_savepoint_over

    def _commit(self) -> None:
        try:
            self.check_commit()
        except Lost:
            self._rollback()  # Django itself rolls back only after a database error
            raise
        self._end_with("commit")

    def _rollback(self) -> None:
        self._end_with("rollback")

    def _close(self) -> None:
        self._end_with("close")

    def _end_with(self, method: str) -> None:
        self._wrapped[method]()  # if a commit fails, Django rolls back, and if that fails, it closes
        self._unwrap()
        self.end(run, is_committed=method == "commit")

    def _unwrap(self) -> None:
        for name in self._wrapped:
            vars(self._connection).pop(name, None)
        vars(self._connection).update(self._replaced)


class _Question(NamedTuple):
    answer: Future[list[Any]]
    deadline: float


_questions: WeakKeyDictionary[Any, _Question] = WeakKeyDictionary()
"""The question for each call of `async_to_sync`, by the executor of that call."""


def _in_blocks() -> list[Any]:
    """Return the connections with an open block."""
    if "django.db" not in sys.modules:
        return []
    question = _ask_sync_caller()
    of_caller = question.answer.result() if question and question.answer.done() else []
    return [*_in_this_thread(), *filter(_own_blocks, of_caller)]


def _ask_sync_caller() -> _Question | None:
    if "django.db" not in sys.modules or running_loop() is None:
        return None
    executor = django_connections.executor_of_sync_caller()
    if executor is None or private(executor, "_broken", "a lock in a task may be refused by mistake"):
        return None  # a task can outlive the call
    if executor not in _questions:
        with contextlib.suppress(RuntimeError):  # the call has just returned, or this is its own thread
            _questions[executor] = _Question(executor.submit(_in_this_thread), time.monotonic() + _SECONDS_TO_ANSWER)
    return _questions.get(executor)


def _in_this_thread() -> list[Any]:
    return list(filter(_own_blocks, django_connections.of_this_thread()))


def _own_blocks(connection: Any) -> list[Any]:
    """Return the open blocks, other than those that a `TestCase` rolls back."""
    blocks = private(connection, "atomic_blocks", _UNSEEN) if connection.in_atomic_block else None
    return [each for each in blocks or () if private(each, "_from_testcase", _UNSEEN) is False]

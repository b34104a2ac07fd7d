"""Finds the `atomic` block of Django that is open around the running code.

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

from fencepost._runtime import django_connections

_SECONDS_TO_ANSWER = 0.1


class _Question(NamedTuple):
    answer: Future[str | None]
    deadline: float


_questions: WeakKeyDictionary[Any, _Question] = WeakKeyDictionary()
"""The question for each call of `async_to_sync`, by the executor of that call."""


def open_database() -> str | None:
    """Return the alias of a database with an open block, other than those that a `TestCase` rolls back."""
    if "django.db" not in sys.modules:
        return None
    question = _ask_sync_caller()
    return _in_this_thread() or (question.answer.result() if question and question.answer.done() else None)


async def hear_from_sync_caller() -> None:
    """Give the caller of `async_to_sync` a moment to answer, so that a refusal can come before the work."""
    question = _ask_sync_caller()
    if question and not question.answer.done() and (left := question.deadline - time.monotonic()) > 0:
        await asyncio.wait([asyncio.wrap_future(question.answer)], timeout=left)


def _ask_sync_caller() -> _Question | None:
    if "django.db" not in sys.modules or asyncio._get_running_loop() is None:
        return None
    executor = django_connections.executor_of_sync_caller()
    if executor is None or getattr(executor, "_broken", False):  # a task can outlive the call
        return None
    if executor not in _questions:
        with contextlib.suppress(RuntimeError):  # the call has just returned, or this is its own thread
            _questions[executor] = _Question(executor.submit(_in_this_thread), time.monotonic() + _SECONDS_TO_ANSWER)
    return _questions.get(executor)


def _in_this_thread() -> str | None:
    for connection in django_connections.of_this_thread():
        if not all(block._from_testcase for block in getattr(connection, "atomic_blocks", ())):
            return str(connection.alias)
    return None

"""Closes the sessions that SQLAlchemy's `async_scoped_session` has made for a task of ours.

A program removes the sessions of its own tasks, but doesn't know that we run its work in another one. That task's
session would keep a connection of the pool for ever. SQLAlchemy has neither a list of its registries nor an event, so
we wrap their lookup. Rejected: closing each session that the task has used, since one of them can be the caller's.
"""

from __future__ import annotations

import asyncio
import functools
import inspect
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from typing import Any, TypeVar

Result = TypeVar("Result")

_registries: ContextVar[set[Any] | None] = ContextVar("fencepost.registries", default=None)
"""The registries that the present task of ours has used."""
_before_close: Callable[[Any], None]


def watch(sqlalchemy: Any, before_close: Callable[[Any], None]) -> None:
    """Note from now on which registries our tasks use."""
    global _before_close
    _before_close = before_close
    look_up = sqlalchemy.util.ScopedRegistry.__call__

    @functools.wraps(look_up)
    def noting(registry: Any) -> Any:
        if (used := _registries.get()) is not None:
            used.add(registry)
        return look_up(registry)

    sqlalchemy.util.ScopedRegistry.__call__ = noting


async def closing(work: Awaitable[Result]) -> Result:
    """Await the work, which is all that the running task does, and then remove that task's sessions."""
    used: set[Any] = set()
    _registries.set(used)
    try:
        return await work
    finally:
        for registry, scope in _own(used):
            session = registry.registry.pop(scope)
            _before_close(getattr(session, "sync_session", session))
            if inspect.isawaitable(closed := session.close()):
                await closed


def has_own() -> bool:
    """Return whether the running code is in a task of ours that has got a session of its own."""
    return bool(_own(_registries.get() or set()))


def _own(registries: set[Any]) -> list[tuple[Any, object]]:
    task = asyncio.current_task() if registries and asyncio._get_running_loop() else None
    scopes = (task, id(task)) if task else ()
    return [(each, scope) for each in list(registries) for scope in scopes if scope in each.registry]

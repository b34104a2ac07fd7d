"""Closes the sessions that SQLAlchemy's `async_scoped_session` has made for a task of ours.

A program removes the sessions of its own tasks, but doesn't know that we run its work in another one. That task's
session would keep a connection of the pool for ever. SQLAlchemy has neither a list of its registries nor an event, so
we wrap their lookup, but only once such a task has used a session. Until then, SQLAlchemy stays as it is.

Rejected: closing each session that the task has used, since one of them can be the caller's.
"""

from __future__ import annotations

import asyncio
import functools
import gc
import inspect
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from typing import Any, TypeVar

from fencepost._runtime.logs import logger

Result = TypeVar("Result")

_registries: ContextVar[set[Any] | None] = ContextVar("fencepost.registries", default=None)
"""The registries that the present task of ours has used."""
_earlier: list[Any] = []
"""The registries that existed before we wrapped the lookup, which a task may have used unseen."""
_before_close: Callable[[Any], None]


def watch(before_close: Callable[[Any], None]) -> None:
    """Wait for one of our tasks to use a session. Call it once the program has imported SQLAlchemy's ORM."""
    from sqlalchemy import event, orm

    global _before_close
    _before_close = before_close
    event.listen(orm.Session, "after_transaction_create", _note_session)


def _note_session(*_: object) -> None:
    if _registries.get() is not None:
        _wrap_lookup()


@functools.cache
def _wrap_lookup() -> None:
    from sqlalchemy.util import ScopedRegistry

    look_up = ScopedRegistry.__call__

    @functools.wraps(look_up)
    def noting(registry: Any) -> Any:
        if (used := _registries.get()) is not None:
            used.add(registry)
        return look_up(registry)

    probe = ScopedRegistry(object, lambda: "scope")
    session = probe()
    if getattr(probe, "registry", None) != {"scope": session}:
        logger.warning(
            "this version of SQLAlchemy keeps scoped sessions in an unknown way, so one that work gets in a task of "
            "its own stays open; call `remove()` at the end of such work, or upgrade fencepost"
        )
        return
    ScopedRegistry.__call__ = noting  # type: ignore[method-assign,assignment]
    _earlier.extend(each for each in gc.get_objects() if type(each) is ScopedRegistry and each is not probe)


async def closing(work: Awaitable[Result]) -> Result:
    """Await the work, which is all that the running task does, and then remove that task's sessions."""
    used: set[Any] = set()
    _registries.set(used)
    try:
        return await work
    finally:
        for registry, scope in _own():
            session = registry.registry.pop(scope)
            _before_close(getattr(session, "sync_session", session))
            if inspect.isawaitable(closed := session.close()):
                await closed


def has_own() -> bool:
    """Return whether the running code is in a task of ours that has got a session of its own."""
    return bool(_own())


def _own() -> list[tuple[Any, object]]:
    """Return each registry that has a session for the running task of ours, with the key of that session."""
    used = _registries.get()
    if used is None or not (registries := used.union(_earlier)):
        return []
    try:
        task = asyncio.current_task()
    except RuntimeError:  # a thread has inherited the context
        return []
    return [(each, scope) for each in registries for scope in (task, id(task)) if task and scope in each.registry]

"""Looks after Django's connections for work outside an HTTP request, since Django does so only around one.

It does not import Django, since the program may not use it. Rejected: `close_old_connections`, which keeps a dropped
persistent connection, and closes a working one that another task is using.
"""

from __future__ import annotations

import asyncio
import contextlib
import sys
from collections.abc import Iterator
from typing import Any
from weakref import WeakKeyDictionary, WeakSet

from fencepost._runtime.private_names import private

_finished_requests: WeakSet[Any] = WeakSet()
_work_of_requests: WeakKeyDictionary[Any, WeakSet[asyncio.Task[Any]]] = WeakKeyDictionary()


def of_this_thread() -> list[Any]:
    """Return the connections that this thread has used."""
    connections: Any = getattr(sys.modules.get("django.db"), "connections", None)
    settings = getattr(sys.modules.get("django.conf"), "settings", None)
    if not (hasattr(connections, "close_all") and getattr(settings, "configured", False)):
        return []
    if sys.modules["django"].VERSION < (4, 1):
        return list(connections.all())
    return list(connections.all(initialized_only=True))  # the others could need a driver that is missing


def executor_of_sync_caller() -> Any:
    """Return what runs the queries of this task in the thread that has called `async_to_sync`, or None."""
    bridge = getattr(sys.modules.get("asgiref.sync"), "AsyncToSync", None)
    executors = bridge and private(bridge, "executors", "a lock in a coroutine may end before its caller's commit")
    return getattr(executors, "current", None)


def close_broken() -> None:
    """Close this thread's broken connections. The next query then connects again."""
    for each in of_this_thread():
        if each.connection is not None and not each.in_atomic_block:
            with contextlib.suppress(sys.modules["django.db"].Error, NotImplementedError):
                if not each.is_usable():
                    each.close()


@contextlib.contextmanager
def closing_broken() -> Iterator[None]:
    """Close the broken connections of the thread that runs Django's async queries, before the block's task uses it.

    That thread runs its jobs in order, so this comes before the task's queries. The block does not wait for it,
    since another job may keep the thread busy.
    """
    with contextlib.ExitStack() as ends:
        if "django.db" in sys.modules:
            from asgiref.sync import sync_to_async

            ends.callback(asyncio.ensure_future(sync_to_async(close_broken)()).cancel)
        yield


def return_to_pool_after(work: asyncio.Task[Any]) -> None:
    """Return the pooled connections that `work` borrows, if it outlives the ASGI request in which this is called.

    Django returns them when the request finishes. A later query runs on the request's thread while that lasts, and then
    on a new one, and nobody would return what it borrows on either.
    """
    if not work.done() and (request := _current_request()) and _pooled_aliases():
        all_work = _work_of_requests.setdefault(request, WeakSet())
        all_work.add(work)
        sys.modules["django.core.signals"].request_finished.connect(_note_finished_request)
        cleaning = asyncio.ensure_future(_return_to_pool_after(all_work))
        work.add_done_callback(lambda _: cleaning)  # the event loop refers to a task only weakly


def _current_request() -> object | None:
    bridge = getattr(sys.modules.get("asgiref.sync"), "SyncToAsync", None)
    context = bridge and private(bridge, "thread_sensitive_context", "work can keep its request's pooled connections")
    return context.get(None) if context else None


def _note_finished_request(**_signal: object) -> None:
    if request := _current_request():
        _finished_requests.add(request)


async def _return_to_pool_after(all_work: WeakSet[asyncio.Task[Any]]) -> None:
    from asgiref.sync import sync_to_async

    of_request = await sync_to_async(_pooled)()
    loop = asyncio.get_running_loop()
    # All work of one request shares a thread, and thus its connections.
    while unfinished := [work for work in all_work if not work.done() and work.get_loop() is loop]:
        await asyncio.wait(unfinished)
    # This runs on the request's thread or after its end, so no query is using those connections.
    await sync_to_async(_return_to_pool)(of_request)


def _pooled_aliases() -> list[str]:
    settings: Any = getattr(sys.modules.get("django.conf"), "settings", None)
    databases = settings.DATABASES if "django.db" in sys.modules and getattr(settings, "configured", False) else {}
    return [alias for alias, database in databases.items() if database.get("OPTIONS", {}).get("pool")]


def _pooled() -> list[Any]:
    return [sys.modules["django.db"].connections[alias] for alias in _pooled_aliases()]


def _return_to_pool(of_request: list[Any]) -> None:
    if _current_request() not in _finished_requests:
        return  # a view that goes on after a timeout still needs its connections, and Django will return them
    for each in {*of_request, *_pooled()}:
        if not each.in_atomic_block:
            each.inc_thread_sharing()
            try:
                each.close()
            finally:
                each.dec_thread_sharing()

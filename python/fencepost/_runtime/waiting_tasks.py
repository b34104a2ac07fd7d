"""Finds the tasks that wait for the running code, as under `wait_for`, `gather`, `to_thread` or a thread pool.

With `await wait_for(request.acquire(), 5)`, one task takes the lock, and the task that waits for it does the work and
commits. So a lock has to know that chain of tasks. asyncio has no public API for it, so we follow the callbacks of our
future, through any futures in between, to the callback that wakes a task.
"""

from __future__ import annotations

import asyncio
import contextlib
import threading
import time
from collections.abc import Callable, Iterator
from contextvars import Context
from typing import Any
from weakref import WeakSet

from fencepost._runtime.callers import running
from fencepost._runtime.private_names import private
from fencepost._runtime.thread_pools import is_in_to_thread, pool_job, warn_if_job_is_hidden

_HARM = "a lock that one task or thread takes for another may end before the commit"
# A pool's thread can begin its job before the task has begun to wait for it.
SECONDS_FOR_TASK = 1
_MAX_FUTURES_BETWEEN = 3
_jobs_seen: WeakSet[Any] = WeakSet()


def worker() -> Any:
    """Return the task, pool job, greenlet or thread that runs now."""
    return pool_job() or running()


def chain(in_context: Callable[[], object] | None = None) -> list[Any]:
    """Return the running `worker`, the task that waits for it, and so on.

    `in_context` is called in the context of each waiting task before that task resumes.
    """
    found = [worker()]
    if isinstance(found[0], threading.Thread):  # no task can await it
        warn_if_job_is_hidden(found[0], _HARM)
        return found
    _let_task_begin_to_wait(found[0])
    while (waiter := waiter_of(found[-1])) and waiter[0] not in found:
        task, context = waiter
        found.append(task)
        if in_context:
            with contextlib.suppress(RuntimeError):  # its event loop is closed
                task.get_loop().call_soon_threadsafe(in_context, context=context)
    return found


def is_in_task_group(task: object) -> bool:
    """Return whether a task group of asyncio or AnyIO has started the task. We cannot see who waits for the group."""
    modules = (getattr(callback, "__module__", None) or "" for callback, _ in _callbacks(task))
    return any(module.startswith(("asyncio.taskgroups", "anyio.")) for module in modules)


def waiter_of(future: object, depth: int = _MAX_FUTURES_BETWEEN) -> tuple[asyncio.Task[Any], Context] | None:
    """Return the task that awaits a future or a pool's job, with the context of that task."""
    for callback, context in _callbacks(future):
        if isinstance(task := getattr(callback, "__self__", None), asyncio.Task):
            return task, context
    return next(filter(None, (waiter_of(each, depth - 1) for each in relays(future))), None) if depth else None


def relays(future: object) -> Iterator[asyncio.Future[Any]]:
    """Yield the futures to which its callbacks will pass its result."""
    for callback, _ in _callbacks(future):
        for each in _captured(callback):
            if isinstance(each, asyncio.Future) and not isinstance(each, asyncio.Task) and each is not future:
                yield each


def _callbacks(future: object) -> list[tuple[Any, Any]]:
    if isinstance(future, asyncio.Future):
        return list(private(future, "_callbacks", _HARM) or ())
    is_job = hasattr(future, "add_done_callback")
    return [(each, None) for each in private(future, "_done_callbacks", _HARM) or ()] if is_job else []


def _captured(callback: object) -> Iterator[object]:
    yield from getattr(callback, "args", ())
    for cell in getattr(callback, "__closure__", None) or ():
        with contextlib.suppress(ValueError):  # the variable is not set yet
            yield cell.cell_contents


def _let_task_begin_to_wait(job: Any) -> None:
    if isinstance(job, asyncio.Task) or not hasattr(job, "add_done_callback") or job in _jobs_seen:
        return
    _jobs_seen.add(job)  # its task may have been cancelled, which must not delay each lock
    deadline = time.monotonic() + SECONDS_FOR_TASK
    is_for_task = isinstance(job, asyncio.Future) or is_in_to_thread()
    while is_for_task and not waiter_of(job) and time.monotonic() < deadline:
        time.sleep(0.001)

"""Finds the job that a thread runs for a pool of `concurrent.futures`, AnyIO or asgiref.

A pool's thread outlives its jobs, so only the job tells us when the user's code has ended, and which task waits for it.
No pool exposes its current job, so we read it from the pool's frames. All their private names are in this module.
"""

from __future__ import annotations

import asyncio
import sys
import threading
from contextvars import Context
from typing import Any

from fencepost._runtime.callers import running, stack
from fencepost._runtime.logs import log_once
from fencepost._runtime.private_names import private
from fencepost._runtime.tasks import awaited_by

# The modules whose frames run a job on a pooled thread.
_POOLS = {"anyio._backends._asyncio", "asgiref.current_thread_executor", "concurrent.futures.thread"}


def pool_job() -> Any:
    """Return the future of the call that this thread runs for a pool, or None. The thread itself outlives the call."""
    if not isinstance(running(), threading.Thread):
        return None
    frame = sys._getframe().f_back
    while frame:  # each lock comes here, and `stack` would cost a call per frame
        if frame.f_globals.get("__name__") in _POOLS:
            job = frame.f_locals.get("future") or getattr(frame.f_locals.get("self"), "future", None)
            if job is not None:
                return job
        frame = frame.f_back
    return None


def warn_if_job_is_hidden(thread: threading.Thread, harm: str) -> None:
    """Log the `harm` if this is a thread of AnyIO, since `pool_job` should then have found its job."""
    if thread.name.startswith("AnyIO worker"):
        log_once(f"this version of AnyIO hides the jobs of its threads, so {harm}; upgrade fencepost")


def is_in_to_thread() -> bool:
    """Return whether `asyncio.to_thread` has started the running job, which it wraps in `Context.run`."""
    frames = (each for each in stack(sys._getframe()) if each.f_globals.get("__name__") == "concurrent.futures.thread")
    items = (each.f_locals.get("self") for each in frames)
    calls = (getattr(item, "fn", None) or getattr(item, "task", [None])[0] for item in items)  # `task` since 3.14
    return any(isinstance(getattr(getattr(call, "func", None), "__self__", None), Context) for call in calls)


def awaits_worker_thread(task: asyncio.Task[object] | None) -> bool:
    """Return whether the task waits for a thread of AnyIO."""
    if backend := getattr(sys.modules.get("anyio.abc"), "AsyncBackend", None):
        private(backend, "run_sync_in_worker_thread", "a loss can cancel a request whose endpoint goes on in a thread")
    names = (each.cr_code.co_name for each in (awaited_by(task) if task else ()) if hasattr(each, "cr_code"))
    return "run_sync_in_worker_thread" in names

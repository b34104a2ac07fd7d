"""Finds who waits for the running job of a `ThreadPoolExecutor`, which inherits no context variables.

A task that awaits the job shows in its callbacks. A thread that waits for it has `Future.result` on its stack.

Rejected: counting each job that runs during a lock, since it may belong to another request.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import sys
import time
from contextvars import Context
from typing import Any

from fencepost._runtime.callers import stack
from fencepost._runtime.waiting_tasks import SECONDS_FOR_TASK, relays, waiter_of

_MODULES = ("asyncio.", "concurrent.futures.")
_FUNCTIONS = {"submit", "wrap_future", "run_in_executor", "result"}


def waiter_of_job(job: concurrent.futures.Future[Any]) -> Context | int | None:
    """Return the context of the task that awaits the job, or the id of the thread that waits for its result.

    A job can begin before its caller waits for it, so we first let that caller get to its next pause.
    """
    deadline = time.monotonic() + SECONDS_FOR_TASK
    steps: set[object] = set()
    while True:
        # In the order in which the caller leaves these traces, so that it cannot slip between two of our looks.
        calls = _calls_about(job)
        steps.update(asyncio.current_task(each.get_loop()) for each in relays(job))
        if waiter := waiter_of(job):
            return waiter[1]
        if "result" in calls:
            return calls["result"]
        is_in_same_step = len(steps) == 1 and None not in steps
        if not (calls or is_in_same_step) or time.monotonic() > deadline:
            return None
        time.sleep(0.001)


def _calls_about(job: object) -> dict[str, int]:
    """Return the functions that are handing the job over or waiting for it, each with the id of its thread."""
    return {
        name: thread
        for thread, innermost in sys._current_frames().items()
        for frame in stack(innermost)
        if (name := frame.f_code.co_name) in _FUNCTIONS and str(frame.f_globals.get("__name__")).startswith(_MODULES)
        # `run_in_executor` keeps the job in no variable.
        if name == "run_in_executor" or any(each is job for each in list(frame.f_locals.values()))
    }

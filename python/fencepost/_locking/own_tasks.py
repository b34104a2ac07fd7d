"""Runs a caller's work in a task of ours, so that we can cancel it or shield it."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from typing import TypeVar

from fencepost._checks.open_transactions import frameworks
from fencepost._runtime.callers import Caller

Result = TypeVar("Result")


def delegate(caller: Caller, work: Awaitable[Result]) -> asyncio.Future[Result]:
    """Start the work in a task that counts as the caller, which must do nothing else until it ends."""
    if not asyncio.iscoroutine(work):
        return asyncio.ensure_future(work)
    task = asyncio.ensure_future(_run(caller, work))
    task.add_done_callback(lambda _: work.close())  # the task may be cancelled before it begins
    return task


async def _run(caller: Caller, work: Awaitable[Result]) -> Result:
    caller.adopt_running_task()
    for framework in frameworks:
        work = framework.in_own_task(work)
    return await work

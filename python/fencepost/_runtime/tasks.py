"""Waits for tasks of asyncio to end, and controls when a cancellation reaches them."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import math
import sys
from collections.abc import Coroutine, Iterator
from contextvars import Context
from typing import Any, TypeVar

from fencepost._runtime.logs import log_once

Result = TypeVar("Result")


def cancellations(task: asyncio.Task[object]) -> int:
    """Return how often the task was asked to cancel. Before Python 3.11, that is unknown."""
    if sys.version_info >= (3, 11):
        return task.cancelling()
    return 0


def awaited_by(task: asyncio.Task[Any]) -> Iterator[Any]:
    """Yield the coroutine of a suspended task, then what that awaits, and so on."""
    awaited: Any = task.get_coro()
    while awaited is not None:
        yield awaited
        awaited = getattr(awaited, "cr_await", None)


def left_by_gather() -> Iterator[tuple[asyncio.Task[Any], Context]]:
    """Yield each task that goes on although its `gather` has raised, with the context in which that was called."""
    # This relies on private names, so first check that it finds a `gather` of our own.
    probe = asyncio.get_running_loop().create_future()
    gathered = asyncio.gather(probe)
    probe_results = [outer for outer, _ in _gathers(probe)]
    probe.set_result(None)
    if probe_results != [gathered]:
        log_once("this version of asyncio hides what `gather` has started, so await all steps of failed work yourself")
    for task in asyncio.all_tasks():
        yield from ((task, context) for outer, context in _gathers(task) if outer.done())


def _gathers(future: asyncio.Future[Any]) -> Iterator[tuple[asyncio.Future[Any], Context]]:
    for callback, context in getattr(future, "_callbacks", None) or ():
        is_of_gather = getattr(callback, "__qualname__", "").startswith(("gather.", "_gather."))  # the second in 3.9
        if is_of_gather and (outer := inspect.getclosurevars(callback).nonlocals.get("outer")):
            yield outer, context


async def until_ended(*tasks: asyncio.Future[Any]) -> None:
    """Wait for the tasks. A cancellation takes effect only after their end."""
    try:
        await asyncio.wait(tasks)
    except asyncio.CancelledError:
        # AnyIO would repeat its cancellation at each turn of the event loop, and so keep a core busy.
        anyio = sys.modules.get("anyio")
        with anyio.CancelScope(shield=True) if anyio else contextlib.nullcontext():
            while not all(task.done() for task in tasks):
                with contextlib.suppress(asyncio.CancelledError):
                    await asyncio.wait(tasks)
        raise


async def with_grace(steps: Coroutine[Any, Any, Result], seconds: float) -> Result:
    """Run the steps in a task. A cancellation reaches them only once, and only if they go on for this long after it."""
    task = asyncio.ensure_future(steps)
    try:
        await asyncio.wait([task])
    except asyncio.CancelledError:
        task.add_done_callback(lambda _: task.cancelled() or task.exception())  # or asyncio would log the error
        with contextlib.ExitStack() as ends:
            if seconds < math.inf:
                ends.callback(task.get_loop().call_later(seconds, task.cancel).cancel)
            await until_ended(task)
        raise
    return task.result()


async def postponing_cancellation(steps: Coroutine[Any, Any, None]) -> None:
    """Run steps that cannot be undone. If they succeed, a cancellation takes effect only at the caller's next `await`.

    A timeout whose block has ended by then has withdrawn its cancellation, which Python shows since 3.11.
    """
    task, caller = asyncio.ensure_future(steps), asyncio.current_task()
    assert caller is not None
    before = cancellations(caller)
    try:
        await until_ended(task)
    except asyncio.CancelledError as cancellation:
        if task.cancelled() or task.exception():
            raise
        anyio = sys.modules.get("anyio")
        if not (anyio and anyio.current_effective_deadline() == -math.inf):  # AnyIO repeats its own cancellations
            count = min(before + 1, cancellations(caller))  # one that was postponed before has not raised the count
            caller.get_loop().call_soon(_cancel_again, caller, count, cancellation.args[:1])
    task.result()


def _cancel_again(task: asyncio.Task[Any], count: int, message: tuple[Any, ...]) -> None:
    if cancellations(task) >= count and task.cancel(*message) and sys.version_info >= (3, 11):
        task.uncancel()  # it is still the same request

"""How tasks of asyncio end."""

from __future__ import annotations

import asyncio
import contextlib
import sys
from collections.abc import Iterator
from typing import Any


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

"""Locks in the parts of a FastAPI request that surround the endpoint.

A dependency ends, and a background task runs, when the response is made or even sent. An error there would only make
the session's dependency roll back what the client has heard is done. So such a lock stays held until the commit.

We recognize these places by their frames, since no framework tells a library where it runs. That costs time only once a
lock is about to end before its writes.
"""

from __future__ import annotations

import ast
import asyncio
import functools
import inspect
import itertools
import linecache
import sys
import time
from collections.abc import Callable
from contextvars import Context
from types import FrameType
from typing import Any

from fencepost._checks.deadlocks import entering_frames, is_generator
from fencepost._runtime.callers import pool_job, stack
from fencepost._runtime.tasks import awaited_by, task_awaiting

# In seconds. The usual request ends right after its commit, and we hear of that at once.
_POLL_INTERVAL = 0.01
# A pool's thread can begin its job before the task has begun to wait for it.
_SECONDS_FOR_TASK = 1
_AFTER_ENDPOINT = ("starlette.background", "starlette.responses")
_ENTERS_DEPENDENCY = ("anyio.", "fastapi.dependencies.")  # a plain `def`, and an `async def`


class AnsweredRequest:
    """An ASGI request whose endpoint has returned."""

    def __init__(self, task: asyncio.Task[Any], frames: list[FrameType]) -> None:
        self._task = task
        applications = [each.f_locals.get("scope") for each in frames if _is_application(each)]
        is_lifespan = any(isinstance(scope, dict) and scope.get("type") == "lifespan" for scope in applications)
        self.is_ending_dependency = _is_teardown(frames) and not is_lifespan
        # A test's client calls the application in its own task, which outlasts the request. So we also watch the
        # outermost application's frame, unless a generator around it hides that from `awaited_by`.
        self._frame = next(filter(_is_application, reversed(frames)), None)
        outer = itertools.dropwhile(_is_coroutine, frames[frames.index(self._frame) :] if self._frame else ())
        if any(map(is_generator, itertools.islice(outer, 1))):
            self._frame = None

    @classmethod
    def current(cls) -> AnsweredRequest | None:
        """Return the request that the running code belongs to, if its endpoint has returned."""
        loop = asyncio._get_running_loop()
        task = asyncio.current_task(loop) if loop else _task_of_thread()
        if task is None:
            return None
        frames = [*stack(sys._getframe()), *(() if loop else reversed(_frames_of(task)))]
        holder = next(each for each in frames if _module(each).partition(".")[0] not in ("fencepost", "contextlib"))
        return cls(task, frames) if _is_after_endpoint(frames) or _is_application(holder) else None

    @classmethod
    def of(cls, runner: object) -> AnsweredRequest | None:
        """Do the same for a task that is waiting, as one does for `asyncio.shield(lease.release())`."""
        if not isinstance(runner, asyncio.Task):
            return None
        frames = _frames_of(runner)[::-1]
        return cls(runner, frames) if _is_after_endpoint(frames) else None

    def is_running(self) -> bool:
        """Return whether the request has not ended."""
        if self._task.done() or self._frame is None:
            return not self._task.done()
        return self._frame in stack(sys._getframe()) or self._frame in _frames_of(self._task)

    def is_in_background(self) -> bool:
        """Return whether the request is running its background tasks."""
        return any(_module(each) == "starlette.background" for each in _frames_of(self._task))

    def call_after(self, is_pending: Callable[[], bool], callback: Callable[[], object]) -> None:
        """Call back as soon as `is_pending` returns False, or the request has ended."""
        loop = self._task.get_loop()
        timer: asyncio.Handle | None = None

        def look(_task: object = None) -> None:
            nonlocal timer
            if timer:
                timer.cancel()
            self._task.remove_done_callback(look)
            if is_pending() and self.is_running():
                self._task.add_done_callback(look)
                timer = loop.call_later(_POLL_INTERVAL, look)
            else:
                callback()

        loop.call_soon_threadsafe(look)


def is_held_by_blocking_dependency(frame: FrameType | None) -> bool:
    """Return whether the blocking lock that this frame is taking stays held across the `yield` of a dependency."""
    if frame is None or "anyio" not in sys.modules:  # a greenlet can begin with our own method
        return False
    frames = entering_frames(frame)
    while is_generator(frames[-1]) and (outer := frames[-1].f_back) and _is_delegating(outer):
        frames += entering_frames(outer)
    generators = list(filter(is_generator, frames[:-1]))
    is_dependency = bool(generators) and _module(frames[-1]).startswith(_ENTERS_DEPENDENCY)
    return is_dependency and all(_yields_under_lock(each.f_code.co_filename, each.f_lineno) for each in generators)


def _is_delegating(frame: FrameType) -> bool:
    return is_generator(frame) and "yield from" in linecache.getline(frame.f_code.co_filename, frame.f_lineno)


@functools.lru_cache(256)
def _yields_under_lock(file: str, line: int) -> bool:
    """Read the generator's source, since a lock that it releases before its `yield` does no harm."""
    try:
        nodes = list(ast.walk(ast.parse("".join(linecache.getlines(file)))))
    except SyntaxError:  # the file has changed
        return False
    yields = [each.lineno for each in nodes if isinstance(each, (ast.Yield, ast.YieldFrom))]
    first_yield = min((each for each in yields if each >= line), default=0)

    # A later `with lease:` releases too, whereas a branch that raises never gets to the `yield`.
    blocks = [each for each in nodes if isinstance(each, ast.With)]
    blocks = [each for each in blocks if each.lineno <= line or isinstance(each.items[0].context_expr, ast.Name)]
    branches = [each.body for each in nodes if isinstance(each, (ast.If, ast.ExceptHandler)) and each.lineno > line]
    failing = {step.lineno for body in branches if isinstance(body[-1], ast.Raise) for step in body}
    releases = {each.lineno for each in nodes if isinstance(each, ast.Attribute) and each.attr == "release"}
    ends = [*(releases - failing), *(each.end_lineno or 0 for each in blocks)]
    return bool(first_yield) and not any(line <= end < first_yield for end in ends)


def _task_of_thread() -> asyncio.Task[Any] | None:
    """Return the task that waits for this thread, of AnyIO or of `asyncio.to_thread`."""
    job = pool_job()
    if not (isinstance(job, asyncio.Future) or _is_in_to_thread()):
        return None
    deadline = time.monotonic() + _SECONDS_FOR_TASK
    while (task := task_awaiting(job)) is None and time.monotonic() < deadline:
        time.sleep(0.001)
    return task


def _is_in_to_thread() -> bool:
    items = (
        each.f_locals.get("self") for each in stack(sys._getframe()) if _module(each) == "concurrent.futures.thread"
    )
    calls = (getattr(item, "fn", None) or getattr(item, "task", [None])[0] for item in items)  # `task` since 3.14
    return any(isinstance(getattr(getattr(call, "func", None), "__self__", None), Context) for call in calls)


def _frames_of(task: asyncio.Task[Any]) -> list[FrameType]:
    return [frame for each in awaited_by(task) if (frame := getattr(each, "cr_frame", None))]


def _is_coroutine(frame: FrameType) -> bool:
    return bool(frame.f_code.co_flags & inspect.CO_COROUTINE)


def _is_after_endpoint(frames: list[FrameType]) -> bool:
    """The innermost frame comes first. Those of a waiting task have no `f_back`."""
    return _is_teardown(frames) or any(_module(each) in _AFTER_ENDPOINT for each in frames)


def _is_teardown(frames: list[FrameType]) -> bool:
    exiting = (frames[at + 1] for at, each in enumerate(frames[:-1]) if each.f_code.co_name == "__aexit__")
    return any(_module(each).startswith("fastapi.") for each in exiting)


def _is_application(frame: FrameType) -> bool:
    return {"scope", "receive", "send"} <= set(inspect.getargs(frame.f_code).args)


def _module(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__"))

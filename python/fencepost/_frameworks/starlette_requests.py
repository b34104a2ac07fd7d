"""Tells how far a request of Starlette or FastAPI has got.

Neither has an API for that, so we look at which of their modules are on the task's stack. Whether the response has
begun comes from Starlette's local variable `response_started`. If a release removes it, each request counts as
answered, so a commit after a loss only logs an error.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable, Sequence
from types import FrameType
from typing import Any

from fencepost._checks.open_transactions import Framework, HttpRequest
from fencepost._runtime.callers import running, stack
from fencepost._runtime.tasks import awaited_by


class Starlette(Framework):
    """Finds the outermost task that runs an ASGI application."""

    def request_of(self, chain: Sequence[Any]) -> HttpRequest | None:
        """Return the request that one of these workers serves."""
        tasks = [each for each in reversed(chain) if isinstance(each, asyncio.Task) and "starlette" in sys.modules]
        return next((request for request in map(_Request, tasks) if request.scopes), None)


class _Request:
    def __init__(self, task: asyncio.Task[Any]) -> None:
        self.task = task
        self._applications = list(filter(_is_application, _frames(task)))
        scopes = (each.f_locals.get("scope") for each in self._applications)
        self.scopes = {id(each): each for each in scopes if isinstance(each, dict) and each.get("type") == "http"}

    def is_same(self, other: HttpRequest | None) -> bool:
        return isinstance(other, _Request) and not self.scopes.keys().isdisjoint(other.scopes)

    def is_answered(self) -> bool:
        own = (each for each in self._applications if _module(each).startswith("starlette."))
        flags = {each.f_locals.get("response_started") for each in own}
        return True in flags or False not in flags  # without any flag, assume that it is

    def is_in_background(self) -> bool:
        return _is_in("starlette.background", self.task)

    def waits_for(self, grouped: Any) -> bool:
        return _is_in("starlette.responses", grouped) or any(_is_in("starlette.background", t) for t in self._tasks())

    def is_in_set_up(self) -> bool:
        return any(_module(each).startswith("fastapi.dependencies.") for each in _frames(self.task))

    def is_in_clean_up(self) -> bool:
        frames = _frames(self.task)
        exiting = (outer for outer, inner in zip(frames, frames[1:]) if inner.f_code.co_name == "__aexit__")
        return any(_module(each).startswith("fastapi.") for each in exiting)

    def call_at_end(self, is_needed: Callable[[], bool], callback: Callable[[], object]) -> None:
        def call_if_last(_task: object) -> None:
            if not is_needed():
                return
            if others := self._tasks():
                others[0].add_done_callback(call_if_last)
            else:
                callback()

        self.task.get_loop().call_soon_threadsafe(self.task.add_done_callback, call_if_last)

    def _tasks(self) -> list[asyncio.Task[Any]]:
        return [task for task in asyncio.all_tasks(self.task.get_loop()) if self.is_same(_Request(task))]


def _frames(task: asyncio.Task[Any]) -> list[FrameType]:
    """Return the frames of a running or suspended task, the outermost first."""
    if task is running():
        return list(stack(sys._getframe(1)))[::-1]
    return [frame for each in awaited_by(task) if (frame := getattr(each, "cr_frame", None))]


def _is_in(module: str, task: asyncio.Task[Any]) -> bool:
    return module in map(_module, _frames(task))


def _is_application(frame: FrameType) -> bool:
    code = frame.f_code
    return {"scope", "receive", "send"}.issubset(code.co_varnames[: code.co_argcount])


def _module(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__"))

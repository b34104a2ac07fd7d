"""Tracks the locks of each thread, greenlet or task."""

from __future__ import annotations

import asyncio
import concurrent.futures
import sys
import threading
from collections import Counter
from collections.abc import Iterator, Sequence
from types import FrameType
from typing import Any, Literal, NamedTuple
from weakref import WeakKeyDictionary, ref

from fencepost import _native


class Share(NamedTuple):
    """How a request holds its lock."""

    mode: Literal["exclusive", "reentrant", "shared", "permits"]
    permits: int = 0
    limit: int = 0

    @property
    def is_for_one(self) -> bool:
        """Whether no other client can hold the lock at the same time."""
        return self.mode != "shared" and self.limit <= 1

    def is_blocked_by(self, held: Sequence[Share]) -> bool:
        """Return whether a request for this share has to wait until one of the `held` shares is released."""
        if any(share.mode != self.mode or share.mode == "exclusive" for share in held):
            return True
        return self.permits <= self.limit < self.permits + sum(share.permits for share in held)


EXCLUSIVE = Share("exclusive")


class _Owners(NamedTuple):
    usual: _native.Reentrant
    of_held: dict[str, _native.Reentrant]
    """The earlier owners of the locks that the caller held when it got the usual one."""


class Caller:
    """A thread, greenlet or task. It does not keep its leases alive."""

    def __init__(self) -> None:
        self.holds: dict[str, list[ref[Any]]] = {}
        self.shares: dict[str, Counter[Share]] = {}
        """How many of those holds have each share, so that the check for deadlocks need not visit every reader."""
        self._owners: WeakKeyDictionary[_native.Client, _Owners] | None = None

    def reentrant(self, client: _native.Client, name: str) -> _native.Reentrant:
        """Return the owner for which this caller enters a re-entrant lock."""
        if self._owners is None:
            self._owners = WeakKeyDictionary()
        owners = self._owners.get(client) or self._owners.setdefault(client, _Owners(_native.Reentrant(), {}))
        return owners.of_held.get(name, owners.usual) if name in self.holds else owners.usual

    def disown(self, client: _native.Client) -> None:
        """Become a stranger to the re-entrant locks that outlast their leases. A thread may serve another request."""
        if self._owners is not None:
            of_held = {name: self.reentrant(client, name) for name in list(self.holds)}
            self._owners[client] = _Owners(_native.Reentrant(), of_held)

    def adopt_running_task(self) -> None:
        """Let the running task count as this caller."""
        _callers[running()] = self


_callers: WeakKeyDictionary[object, Caller] = WeakKeyDictionary()


def current_caller() -> Caller:
    """Return the caller whose code runs now."""
    key = running()
    return _callers.get(key) or _callers.setdefault(key, Caller())


def is_current(runner: object) -> bool:
    """Return whether a result of `running` is what runs now, or a task that waits for it as its delegate."""
    return runner is running() or (runner in _callers and _callers[runner] is current_caller())


def callers_of_this_loop() -> set[Caller]:
    """Return the callers whose tasks cannot run while the running task blocks."""
    tasks = asyncio.all_tasks() if isinstance(running(), asyncio.Task) else ()
    return {caller for task in tasks if (caller := _callers.get(task))}


def has_ended(runner: Any) -> bool:
    """Return whether a result of `running` or `thread_pools.pool_job` is over."""
    if asyncio.isfuture(runner) or isinstance(runner, concurrent.futures.Future):
        return runner.done()
    return not runner.is_alive() if isinstance(runner, threading.Thread) else bool(runner.dead)


def running_loop() -> asyncio.AbstractEventLoop | None:
    """Return the event loop that runs in this thread, if there is one."""
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None


def running() -> object:
    """Return the task that runs now, or else the greenlet or thread."""
    loop = running_loop()
    if task := loop and asyncio.current_task(loop):
        return task
    current_greenlet = getattr(sys.modules.get("greenlet"), "getcurrent", None)
    # A thread's main greenlet counts as the thread, so importing `greenlet` does not change the caller.
    if current_greenlet and current_greenlet().parent is not None:
        return current_greenlet()
    return threading.current_thread()


def stack(frame: FrameType | None) -> Iterator[FrameType]:
    """Yield the frame and its callers."""
    while frame:
        yield frame
        frame = frame.f_back

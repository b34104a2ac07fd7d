"""Lets the threads, greenlets and tasks of this process take turns, in the order in which they have asked.

Each key has a queue. A `Turn` joins the queues of all its keys at once, so two turns cannot deadlock, and it has come
when it is first in all of them. Rejected: the locks of `threading` and `asyncio`, which each suit one kind of caller.
"""

from __future__ import annotations

import asyncio
import contextlib
import threading
from collections.abc import Callable, Hashable
from typing import ClassVar

from fencepost import _os
from fencepost._runtime.callers import running_loop
from fencepost._runtime.greenlets import current_hub

# In seconds. A waiter also wakes this often by itself, so that it can look for a reason to give up.
_LONGEST_PAUSE = 0.1


class Turn:
    """A place in the queues of some keys. Leave it with `end`, or use it as a context manager."""

    _queues: ClassVar[dict[Hashable, dict[Turn, None]]] = {}
    # Re-entrant, since the garbage collector can end a turn while this thread has it.
    _guard = threading.RLock()

    @classmethod
    def _forked(cls) -> None:
        """Forget the turns of the parent's other threads, which would never end."""
        cls._queues = {}
        cls._guard = threading.RLock()

    def __init__(self, *keys: Hashable) -> None:
        self._keys = keys
        self._loop = running_loop()
        self._wake: Callable[[], object] = lambda: None
        with self._guard:
            for key in keys:
                self._queues.setdefault(key, {})[self] = None
            self.was_queued = not self.has_come()
            """Whether another turn was ahead of this one."""

    def __enter__(self) -> Turn:
        return self

    def __exit__(self, *_: object) -> None:
        self.end()

    def has_come(self) -> bool:
        """Return whether nobody is ahead."""
        return all(turn is self for turn in self._first_ones())

    def is_behind_own_loop(self) -> bool:
        """Return whether a task is ahead that cannot run while this turn's thread is blocked."""
        with self._guard:
            turns = [turn for key in self._keys for turn in self._queues.get(key, ()) if turn is not self]
        return self._loop is not None and any(turn._loop is self._loop for turn in turns)

    def wait(self) -> None:
        """Block this thread or greenlet until the turn has come."""
        while not self.has_come():
            self.pause()

    async def wait_async(self) -> None:
        """The same for a task."""
        while not self.has_come():
            await self.pause_async()

    def pause(self) -> None:
        """Block this thread or greenlet until the turn may have come."""
        hub = current_hub()
        woken = hub.semaphore(0) if hub else threading.Semaphore(0)
        home = threading.get_native_id()
        # Another thread must not switch to a greenlet, which then wakes by itself.
        self._wake = lambda: (not hub or threading.get_native_id() == home) and woken.release()
        if not self.has_come():
            woken.acquire(timeout=_LONGEST_PAUSE)

    async def pause_async(self) -> None:
        """The same for a task."""
        loop = asyncio.get_running_loop()
        woken = asyncio.Event()
        self._wake = lambda: loop.call_soon_threadsafe(woken.set)
        timer = loop.call_later(_LONGEST_PAUSE, woken.set)
        try:
            if not self.has_come():
                await woken.wait()
        finally:
            timer.cancel()

    def end(self) -> None:
        """Leave the queues, whether or not the turn has come."""
        with self._guard:
            for key in self._keys:
                queue = self._queues.get(key, {})
                queue.pop(self, None)
                if not queue:
                    self._queues.pop(key, None)
        for turn in self._first_ones():
            with contextlib.suppress(RuntimeError):  # its event loop is closed
                turn._wake()

    def _first_ones(self) -> list[Turn]:
        with self._guard:
            return [next(iter(queue)) for key in self._keys if (queue := self._queues.get(key))]


_os.register_at_fork(after_in_child=Turn._forked)

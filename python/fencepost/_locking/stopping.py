"""Cancels the task of an `async with` block or a decorated coroutine when its lease is lost.

This works like `asyncio.timeout`: the work stays in its caller's task, and the cancellation turns into `Lost` on its
way out.
"""

from __future__ import annotations

import asyncio
import contextlib
import sys
from collections.abc import Iterator, Sequence
from types import FrameType
from typing import TYPE_CHECKING, cast
from weakref import ref

from fencepost._checks.deadlocks import is_generator
from fencepost._runtime.tasks import cancellations
from fencepost._runtime.thread_pools import awaits_worker_thread
from fencepost.errors import Lost

if TYPE_CHECKING:
    from fencepost.aio import Lease

# In seconds. Watching costs a task and a native call, which a block that ends sooner than this is spared.
_WATCH_AFTER = 0.01
_THREAD_POLL_INTERVAL = 0.05


class Stopper:
    """Watches one lease for the running task, until `end` is called."""

    _watcher: asyncio.Future[None] | asyncio.Handle

    def __init__(self, lease: Lease, *, waits_for_threads: bool = False) -> None:
        task = cast("asyncio.Task[object]", asyncio.current_task())
        self._lease = lease
        self._task = ref(task)  # if the program abandons the task, the garbage collector must still end its block
        self._waits_for_threads = waits_for_threads
        self._cancelled_before = cancellations(task)
        self._has_cancelled = False
        self._watch()

    @classmethod
    def of_block(cls, lease: Lease, frames: Sequence[FrameType]) -> Stopper | None:
        """Watch a block that has been entered through these frames, unless a cancellation would hit other code."""
        if is_generator(frames[-1]):
            return None  # while the generator is at a `yield`, its consumer would be cancelled, and never see `Lost`
        is_dependency = any(frame.f_code.co_name == "enter_async_context" for frame in frames)
        return cls(lease, waits_for_threads=is_dependency)

    @contextlib.contextmanager
    def paused(self) -> Iterator[None]:
        """Leave a loss to `Lease.run`, which stops the work itself, if the watched task is the one that calls it."""
        if asyncio.current_task() is not self._task() or self._has_cancelled:
            yield
            return
        self._unwatch()
        is_reported = False
        try:
            yield
        except Lost as loss:
            is_reported = self._lease._is_own_loss(loss)
            raise
        finally:
            if not is_reported:
                self._watch()

    def end(self, error: BaseException | None) -> Lost | None:
        """Stop watching. If the work has ended with our own cancellation, return the error to raise instead."""
        self._unwatch()
        task = self._task()
        if not (self._has_cancelled and task):
            return None
        if sys.version_info >= (3, 11):
            task.uncancel()
        is_only_ours = isinstance(error, asyncio.CancelledError) and cancellations(task) <= self._cancelled_before
        return self._lease._why_cancelled() if is_only_ours else None

    def _watch(self) -> None:
        def start() -> None:
            self._watcher = asyncio.ensure_future(self._cancel_at_loss())

        self._watcher = asyncio.get_running_loop().call_later(_WATCH_AFTER, start)

    def _unwatch(self) -> None:
        with contextlib.suppress(RuntimeError):  # the event loop is closed
            self._watcher.cancel()

    async def _cancel_at_loss(self) -> None:
        await self._lease.lost.wait(self._lease._time_for_work())
        # A cancellation would not stop an endpoint's thread, but would close its session between two of its writes.
        while self._waits_for_threads and awaits_worker_thread(self._task()):  # noqa: ASYNC110
            await asyncio.sleep(_THREAD_POLL_INTERVAL)
        task = self._task()
        if task and self._lease._is_in_use and not self._lease._is_too_late_to_stop(task):  # it may be released
            self._has_cancelled = task.cancel()

"""Work of `once` that goes on when its caller is cancelled, and how a shutdown waits for it.

By default the cancelled caller waits for the work, which may be using its database session. With `shield=True`, the
caller leaves at once. Either way the work needs its own task: within the caller's, we could not tell a cancellation
from outside from a timeout that the work has set itself.

When `asyncio.run` ends, it cancels all tasks and waits for them. It does so while the loop stands still, which the work
itself never does, so the task can recognise that cancellation and put it off.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
from collections.abc import Coroutine
from contextvars import ContextVar
from typing import Any, TypeVar, cast
from weakref import WeakKeyDictionary, WeakSet, ref

from fencepost import _native
from fencepost._checks.open_transactions import frameworks
from fencepost._locking.own_tasks import delegate
from fencepost._masking import masked
from fencepost._once.kept_keys import KeyKeeper
from fencepost._runtime.callers import Caller, current_caller
from fencepost._runtime.logs import logger
from fencepost._runtime.native_calls import run_async
from fencepost._runtime.tasks import until_ended
from fencepost.errors import Lost, _with_status

Result = TypeVar("Result")

# In seconds.
_TIME_TO_CANCEL = 1
_TIME_AT_END_OF_LOOP = 20  # as long as `close` waits by default
_YEAR = 365 * 24 * 60 * 60

_running: WeakKeyDictionary[asyncio.Task[Any], _native.Client] = WeakKeyDictionary()
_cancelled_by_close: WeakSet[asyncio.Task[Any]] = WeakSet()
_without_store: WeakSet[asyncio.Task[Any]] = WeakSet()
_closing: list[_native.Client] = []
_is_inside = ContextVar("fencepost.shielded", default=False)


def may_begin(client: _native.Client) -> bool:
    """Return False while the client closes, since it could cut new work off. The steps of running work may begin."""
    return client not in _closing or _is_inside.get()


async def run(client: _native.Client, key: str, work: Coroutine[Any, Any, Result], *, outlives_caller: bool) -> Result:
    """Await the work in a task of its own, which goes on if the caller is cancelled."""
    outside = _is_inside.set(True)
    exits = _Exits()
    task = cast("asyncio.Task[Any]", delegate(Caller() if outlives_caller else current_caller(), exits.catch(work)))
    task.add_done_callback(lambda _: work.close())  # the task may be cancelled before it begins
    task.set_name(masked(f"once/{key}"))
    _is_inside.reset(outside)
    _running[task] = client
    with contextlib.suppress(AttributeError):  # the tasks of another event loop may take no attributes
        cast("Any", task).cancel = functools.partial(_cancel_unless_loop_ends, ref(task))

    # The timer keeps the task alive until its event loop closes. A global reference would then keep the key for ever.
    timer = task.get_loop().call_later(_YEAR, task.done)
    task.add_done_callback(lambda _: timer.cancel())

    try:
        may_leave = outlives_caller and not any(each.needs_caller() for each in frameworks)
        await (asyncio.wait([task]) if may_leave else until_ended(task))
    except asyncio.CancelledError:
        task.add_done_callback(functools.partial(_log_failure, key))
        for framework in frameworks:
            framework.note_caller_has_left(task)
        raise
    finally:
        exits.raise_in_caller()
    if task.cancelled() and task in _cancelled_by_close:
        message = "this program closes the store, and has cancelled the unfinished work"
        raise _with_status(503, Lost(message, lock=key, applied=None))
    return cast("Result", task.result())


class _Exits:
    """Passes the work's `sys.exit` on to its caller. From a task, it would end the event loop past all handlers."""

    _caught: BaseException | None = None
    _is_caller_waiting = True

    async def catch(self, work: Coroutine[Any, Any, object]) -> object:
        try:
            return await work
        except (SystemExit, KeyboardInterrupt) as error:
            if not self._is_caller_waiting:
                raise
            self._caught = error
            return None

    def raise_in_caller(self) -> None:
        self._is_caller_waiting = False
        if self._caught is not None:
            raise self._caught


def _cancel_unless_loop_ends(reference: ref[asyncio.Task[Any]], msg: object = None) -> bool:
    """Replace the method `cancel` of a task. A subclass of `Task` would bypass the loop's task factory."""
    task = reference()
    if task is None or task.done():
        return False
    cancel = functools.partial(type(task).cancel, task, msg)
    loop = task.get_loop()
    if loop.is_running() or loop.is_closed() or task in _without_store:
        return cancel()
    timer = loop.call_later(_TIME_AT_END_OF_LOOP, cancel)
    task.add_done_callback(lambda _: timer.cancel())
    return True


async def close(client: _native.Client, stop_timeout: float) -> None:
    """Wait for the work on this event loop, cancel the rest of it, and close the client."""
    loop = asyncio.get_running_loop()
    deadline = loop.time() + stop_timeout

    _closing.append(client)
    try:
        while (tasks := _unfinished_here(client)) and loop.time() < deadline:
            await asyncio.wait(tasks, timeout=deadline - loop.time())
    except asyncio.CancelledError:  # it ends only the wait
        await _close_now(client, 0)
        raise
    else:
        await _close_now(client, max(deadline - loop.time(), 0))
    finally:
        _closing.remove(client)


async def _close_now(client: _native.Client, time_for_locks: float) -> None:
    tasks = [task for task in _unfinished_here(client) if task.cancel()]
    _cancelled_by_close.update(tasks)
    try:
        if tasks:
            await asyncio.wait(tasks, timeout=_TIME_TO_CANCEL)
    finally:
        warn_of_unfinished(client)
        KeyKeeper.end_before_close(client)
        # AnyIO repeats a cancellation at each `await`.
        await asyncio.shield(run_async(client.close(time_for_locks)))


def warn_of_unfinished(client: _native.Client) -> None:
    """Warn if the client closes under work that goes on."""
    for task in _unfinished(client):
        _without_store.add(task)
        advice = "await `locks.aio.close()` on its event loop, with enough `stop_timeout`"
        logger.warning("%s: the store closes during the work, so a retry does it again; %s", task.get_name(), advice)


def _unfinished_here(client: _native.Client) -> list[asyncio.Task[Any]]:
    return [task for task in _unfinished(client) if task.get_loop() is asyncio.get_running_loop()]


def _unfinished(client: _native.Client) -> list[asyncio.Task[Any]]:
    tasks = (reference() for reference in _running.keyrefs())  # a copy, since other threads can add tasks
    return [task for task in tasks if task and not task.done() and _running[task] is client]


def _log_failure(key: str, task: asyncio.Task[Any]) -> None:
    if not task.cancelled() and (error := task.exception()) is not None:
        logger.error("%s: the work has failed after its caller was cancelled", key, exc_info=error)

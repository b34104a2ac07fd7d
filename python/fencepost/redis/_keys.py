"""Renews the key of a redis-py lock while its lease lasts. If the program drops the lock, the key expires."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import math
import threading
import time
import weakref
from collections.abc import Awaitable, Callable
from typing import Any

import redis

import fencepost
from fencepost import _native
from fencepost._locking.leases import logging_errors
from fencepost._runtime.callers import has_ended, running
from fencepost._runtime.logs import logger

# In seconds.
_MAX_RENEWAL_INTERVAL = 10
_NOT_RENEWED = "the key of %s was not renewed: %s; the client tries again"


class BaseHold:
    """A key that one object has acquired."""

    def __init__(self, lock: Any) -> None:
        self.token = lock.local.token
        self.renew = _renewal(lock)
        self.expires = time.monotonic() + (lock.timeout or math.inf)
        """When the key would expire with redis-py, which doesn't renew it."""
        self._owner = running()

    def extend(self, seconds: float, replace_ttl: bool) -> None:
        """Note that the program has extended the key."""
        now = time.monotonic()
        self.expires = (now if replace_ttl else max(self.expires, now)) + seconds

    def is_left_to_caller(self) -> bool:
        """Return False if another thread or task, which shares the lock object, may still release the key."""
        return self._owner is running() or has_ended(self._owner)


class Hold(BaseHold):
    """A lease, and a thread that renews the key."""

    def __init__(self, lock: Any, lease: fencepost.Lease) -> None:
        self.lease = lease
        super().__init__(lock)
        self.ended = threading.Event()
        weakref.finalize(self, self.ended.set).atexit = False
        threading.Thread(
            target=_keep, args=(lease, self.renew, _interval(lock), self.ended), name="fencepost-key", daemon=True
        ).start()


class AsyncHold(BaseHold):
    """A lease, and a task that renews the key."""

    def __init__(self, lock: Any, lease: fencepost.aio.Lease) -> None:
        self.lease = lease
        super().__init__(lock)
        task = asyncio.ensure_future(_keep_async(lease, self.renew, _interval(lock)))
        self.stop = weakref.finalize(self, _stop, task, lease)
        self.stop.atexit = False


def release(lease: fencepost.Lease) -> None:
    """Release the lease, in the background if the store is unreachable."""
    with logging_errors():
        lease._release()
    lease._native.abandon()


async def release_async(lease: fencepost.aio.Lease) -> None:
    """Like `release`, for asyncio. The client also releases the lease if the task is cancelled."""
    try:
        with logging_errors():
            await lease._release()
    finally:
        lease._native.abandon()


def _renewal(lock: Any) -> Callable[[], Any]:
    millis = int((lock.timeout or 0) * 1000)
    return functools.partial(
        lock.redis.register_script(_native.RENEW_KEY_SCRIPT), [lock.name], [lock.local.token, millis]
    )


def _interval(lock: Any) -> float:
    return min(_MAX_RENEWAL_INTERVAL, (lock.timeout or math.inf) / 3)


def _keep(lease: fencepost.Lease, renew: Callable[[], object], pause: float, ended: threading.Event) -> None:
    while not ended.wait(pause) and not lease.lost.is_set():
        try:
            if not renew():
                return release(lease)  # the key was deleted, which frees a lock of redis-py
        except redis.RedisError as error:
            logger.warning(_NOT_RENEWED, lease.name, error)
    lease._give_up()


async def _keep_async(lease: fencepost.aio.Lease, renew: Callable[[], Awaitable[object]], pause: float) -> None:
    while not await lease.lost.wait(pause):
        try:
            if not await renew():
                return await release_async(lease)  # the key was deleted, which frees a lock of redis-py
        except redis.RedisError as error:
            logger.warning(_NOT_RENEWED, lease.name, error)


def _stop(task: asyncio.Future[None], lease: fencepost.aio.Lease) -> None:
    """End the renewals. The garbage collector can call this in any thread."""
    lease._give_up()
    with contextlib.suppress(RuntimeError):  # the event loop is closed
        task.get_loop().call_soon_threadsafe(task.cancel)

"""Replacements for the locks of `redis` and `redis.asyncio`, with renewal and a fair queue.

Each takes a lock of Fencepost and then the key of redis-py, so it also excludes processes that use redis-py's lock.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import math
import os
import time
import weakref
from collections.abc import Iterator
from typing import Any, Literal

import redis.asyncio.lock
import redis.lock
from redis.exceptions import LockError, LockNotOwnedError

import fencepost
from fencepost._checks import open_transactions
from fencepost._locking.lock_requests import valid_name
from fencepost._runtime.options import Deadline
from fencepost.redis._keys import AsyncHold, Hold, release, release_async
from fencepost.redis._url import url_of

__all__ = ["AsyncLock", "Lock", "LockError", "LockNotOwnedError"]

# In seconds.
_MIN_TTL = 1
_DEFAULT_TTL = 30
_MAX_TTL = 365 * 24 * 60 * 60
# The latest hold of each name. With the process ID, because a forked child does not own its parent's leases.
_holds: weakref.WeakValueDictionary[tuple[int, bytes], Hold] = weakref.WeakValueDictionary()
_async_holds: weakref.WeakValueDictionary[tuple[asyncio.AbstractEventLoop, bytes], AsyncHold]
_async_holds = weakref.WeakValueDictionary()


class Lock(redis.lock.Lock):
    """A drop-in replacement for `redis.lock.Lock` that renews itself and serves its waiters in order."""

    locks: fencepost.Locks | None = None
    """The store for the locks, which must be the same in all processes. The default is the client's own database."""

    @property
    def lease(self) -> fencepost.Lease:
        """The lease, while the lock is held."""
        hold: Hold | None = getattr(self.local, "hold", None)
        if hold is None:
            raise LockError("the lock is not held, so it has no lease")
        return hold.lease

    def acquire(
        self,
        sleep: float | None = None,
        blocking: bool | None = None,
        blocking_timeout: float | None = None,
        token: str | None = None,
    ) -> bool:
        """Take the lock. Return False if another client holds it until the wait timeout expires."""
        deadline = _deadline(self, blocking, blocking_timeout)
        self._release_lease_without_key()
        while lease := self._acquire_lease(deadline):
            with contextlib.ExitStack() as undo:
                undo.callback(release, lease)
                if not super().acquire(sleep, True, deadline.left(), token):
                    break
                if not lease.lost.is_set():
                    self.local.hold = _holds[os.getpid(), _key(self)] = Hold(self, lease)
                    undo.pop_all()
                    return True
                # The lease has ended during the wait for an old process's key.
                with contextlib.suppress(LockNotOwnedError):
                    self.release()
            if deadline.has_passed():
                break
        return False

    def _release_lease_without_key(self) -> None:
        """If this process has the lease and its key is gone, release it now and not at the next renewal."""
        hold = _holds.get((os.getpid(), _key(self)))
        if hold and hold.lease._loss() is None:
            with contextlib.suppress(redis.RedisError):  # the next renewal tries again
                if not hold.renew():
                    release(hold.lease)

    def _acquire_lease(self, deadline: Deadline) -> fencepost.Lease | None:
        wait = deadline.left(_until_own_timeout(self))
        with contextlib.suppress(fencepost.Busy), _as_redis_errors():
            locks = self.locks or _store_of(self.redis)
            return locks.lock(valid_name(_key(self)), ttl=_ttl(self), wait=wait, in_transaction=True)._take()
        _refuse_throttle(self)
        return None

    def do_release(self, expected_token: str) -> None:
        """Release the key and the lease. Raise `LockNotOwnedError` if either was lost before."""
        hold: Hold | None = vars(self.local).get("hold")
        if hold is None or hold.token != self.redis.get_encoder().encode(expected_token):
            super().do_release(expected_token)  # another object has acquired it, and passed its token on
            return self._release_lease_without_key()
        del self.local.hold
        hold.ended.set()
        loss = hold.lease._loss()
        try:
            super().do_release(expected_token)
        finally:
            release(hold.lease)
        if loss is not None:
            raise LockNotOwnedError(str(loss)) from loss

    def do_extend(self, additional_time: float, replace_ttl: bool) -> Literal[True]:
        """Extend the key. Raise `LockNotOwnedError` if the key or the lease was lost."""
        _extend_hold(self, additional_time, replace_ttl)
        return super().do_extend(additional_time, replace_ttl)

    def do_reacquire(self) -> Literal[True]:
        """Reset the key's TTL. Raise `LockNotOwnedError` if the key or the lease was lost."""
        _extend_hold(self, self.timeout or 0, replace_ttl=True)
        return super().do_reacquire()

    def owned(self) -> bool:
        """Return whether this object holds the lock."""
        vars(self.local).setdefault("token", None)  # redis-py sets it only in the thread that made the object
        return _loss(self) is None and super().owned()


class AsyncLock(redis.asyncio.lock.Lock):
    """A drop-in replacement for `redis.asyncio.lock.Lock` that renews itself and serves its waiters in order."""

    locks: fencepost.Locks | fencepost.aio.Locks | None = None
    """The store for the locks, which must be the same in all processes. The default is the client's own database."""

    @property
    def lease(self) -> fencepost.aio.Lease:
        """The lease, while the lock is held."""
        hold: AsyncHold | None = getattr(self.local, "hold", None)
        if hold is None:
            raise LockError("the lock is not held, so it has no lease")
        return hold.lease

    async def acquire(
        self,
        blocking: bool | None = None,
        blocking_timeout: float | None = None,
        token: str | bytes | None = None,
        **options: Any,
    ) -> bool:
        """Take the lock. Return False if another client holds it until the wait timeout expires."""
        deadline = _deadline(self, blocking, blocking_timeout)
        await self._release_lease_without_key()
        while lease := await self._acquire_lease(deadline):
            async with contextlib.AsyncExitStack() as undo:
                undo.push_async_callback(release_async, lease)
                if not await super().acquire(True, deadline.left(), token, **options):
                    break
                if not lease.lost.is_set():
                    self.local.hold = _async_holds[asyncio.get_running_loop(), _key(self)] = AsyncHold(self, lease)
                    undo.pop_all()
                    return True
                # The lease has ended during the wait for an old process's key.
                with contextlib.suppress(LockNotOwnedError):
                    await self.release()
            if deadline.has_passed():
                break
        return False

    async def _release_lease_without_key(self) -> None:
        """If this event loop has the lease and its key is gone, release it now and not at the next renewal."""
        hold = _async_holds.get((asyncio.get_running_loop(), _key(self)))
        if hold and hold.lease._loss() is None:
            with contextlib.suppress(redis.RedisError):  # the next renewal tries again
                if not await hold.renew():
                    await release_async(hold.lease)

    async def _acquire_lease(self, deadline: Deadline) -> fencepost.aio.Lease | None:
        wait = deadline.left(_until_own_timeout(self))
        with contextlib.suppress(fencepost.Busy), _as_redis_errors():
            locks = fencepost.aio.Locks((self.locks or _store_of(self.redis))._client)
            return await locks.lock(valid_name(_key(self)), ttl=_ttl(self), wait=wait, in_transaction=True)._take()
        _refuse_throttle(self)
        return None

    async def do_release(self, expected_token: bytes) -> None:
        """Release the key and the lease. Raise `LockNotOwnedError` if either was lost before."""
        hold: AsyncHold | None = vars(self.local).get("hold")
        if hold is None or hold.token != self.redis.get_encoder().encode(expected_token):
            await super().do_release(expected_token)  # another object has acquired it, and passed its token on
            return await self._release_lease_without_key()
        del self.local.hold
        hold.stop()
        loss = hold.lease._loss()
        try:
            await super().do_release(expected_token)
        finally:
            await release_async(hold.lease)
        if loss is not None:
            raise LockNotOwnedError(str(loss)) from loss

    async def do_extend(self, additional_time: float, replace_ttl: bool) -> Literal[True]:
        """Extend the key. Raise `LockNotOwnedError` if the key or the lease was lost."""
        _extend_hold(self, additional_time, replace_ttl)
        return await super().do_extend(additional_time, replace_ttl)

    async def do_reacquire(self) -> Literal[True]:
        """Reset the key's TTL. Raise `LockNotOwnedError` if the key or the lease was lost."""
        _extend_hold(self, self.timeout or 0, replace_ttl=True)
        return await super().do_reacquire()

    async def owned(self) -> bool:
        """Return whether this object holds the lock."""
        vars(self.local).setdefault("token", None)  # redis-py sets it only in the thread that made the object
        return _loss(self) is None and await super().owned()


def _key(lock: Lock | AsyncLock) -> bytes:
    return bytes(lock.redis.get_encoder().encode(lock.name))


def _ttl(lock: Lock | AsyncLock) -> float:
    return min(max(lock.timeout or _DEFAULT_TTL, _MIN_TTL), _MAX_TTL)


def _deadline(lock: Lock | AsyncLock, blocking: bool | None, timeout: float | None) -> Deadline:
    if not (lock.blocking if blocking is None else blocking):
        return Deadline(0)
    return Deadline(lock.blocking_timeout if timeout is None else timeout)


def _until_own_timeout(lock: Lock | AsyncLock) -> float:
    """Return the seconds until redis-py would have let the caller's own earlier hold through this object expire."""
    hold: Hold | AsyncHold | None = vars(lock.local).get("hold")
    if hold and hold.is_left_to_caller() and _loss(lock) is None:
        return hold.expires - time.monotonic()
    return math.inf


def _refuse_throttle(lock: Lock | AsyncLock) -> None:
    if _until_own_timeout(lock) <= 0:
        raise fencepost.Invalid(
            "this object has acquired the lock and never released it; unlike redis-py's lock, it renews its `timeout`, "
            "so it would never succeed again; call `release()`, or to do something once in a period, use "
            "`@locks.once_per` or keep `redis.lock.Lock`",
            lock=valid_name(_key(lock)),
        )


def _extend_hold(lock: Lock | AsyncLock, seconds: float, replace_ttl: bool) -> None:
    if loss := _loss(lock):
        raise LockNotOwnedError(str(loss)) from loss
    if hold := vars(lock.local).get("hold"):
        hold.extend(seconds, replace_ttl)


def _loss(lock: Lock | AsyncLock) -> fencepost.Lost | None:
    hold: Hold | AsyncHold | None = vars(lock.local).get("hold")
    return hold.lease._loss() if hold else None


@contextlib.contextmanager
def _as_redis_errors() -> Iterator[None]:
    try:
        yield
    except fencepost.Unavailable as error:
        raise redis.ConnectionError(str(error)) from error
    except fencepost.Denied as error:
        raise redis.AuthenticationError(str(error)) from error


def _store_of(client: object) -> fencepost.Locks:
    # A `MemoryStore` ignores the URL, and the client of a test may have none, as with fakeredis.
    return _open("memory:testing" if open_transactions.is_in_test else url_of(client))


@functools.cache
def _open(url: str) -> fencepost.Locks:
    return fencepost.open(url, namespace="fencepost", lazy=True)

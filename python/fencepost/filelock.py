"""A replacement for `filelock.FileLock`, with a fair queue, fences, and a store that can span hosts.

It takes a lock of Fencepost and then locks the file, so it also excludes processes that still use filelock. If the
user has set `locks`, that lease matters, and its loss is an error. Otherwise it comes from a directory beside the file
and only puts the waiters in order, so the lock also works without it.
"""

from __future__ import annotations

import contextlib
import functools
import math
import os
import threading
from collections.abc import Callable
from typing import Any
from urllib.parse import quote

import filelock
from filelock import Timeout

import fencepost
from fencepost._checks.deadlocks import holds_of
from fencepost._locking.lock_requests import valid_name
from fencepost._os import user_id
from fencepost._runtime.callers import current_caller
from fencepost._runtime.logs import logger
from fencepost._runtime.options import Deadline

__all__ = ["FileLock", "Timeout"]

# Seconds between two calls of `cancel_check`.
_CANCEL_WITHIN = 0.05


class _Queued(filelock.BaseFileLock):
    """Takes the lock of Fencepost around that of another subclass."""

    locks: fencepost.Locks | None = None
    """The store for the locks, which must be the same in all processes. The default is a directory beside the file."""

    @property
    def lease(self) -> fencepost.Lease:
        """The lease in the store `locks`, while the lock is held."""
        lease = self._hold.lease
        if lease is None or self.locks is None:
            raise fencepost.Invalid("there is no lease; set `FileLock.locks` to a store, and acquire the lock")
        return lease

    @property
    def _hold(self) -> _Hold:
        # Not made in `__init__`, whose signature filelock inspects, and changes between its versions.
        hold: _Hold = vars(self).setdefault("_fencepost_hold", _ThreadHold() if self.is_thread_local() else _Hold())
        return hold

    def acquire(self, timeout: float | None = None, *args: Any, **options: Any) -> Any:
        """Take the lock. Raise `Timeout` if another client holds it until the wait timeout expires."""
        # Run filelock's check now, if this version has it, or the child of a fork would wait for its parent's lease.
        getattr(self, "_raise_if_inherited", lambda: None)()
        hold = self._hold
        with hold.guard:
            is_reentry = self.is_locked and (hold.lease or not self.locks)
            if is_reentry:
                return self._lock_file(timeout, *args, **options)
        wait = self.timeout if timeout is None else timeout
        if not (self.blocking if options.get("blocking") is None else options["blocking"]):
            wait = 0
        deadline = Deadline(None if wait < 0 else wait)
        while True:
            lease = self._acquire_lease(deadline, options.get("cancel_check"))
            with contextlib.ExitStack() as undo:
                undo.callback(_undo, lease)
                left = deadline.left()
                proxy = self._lock_file(-1 if left is None else left, *args, **options)
                # The lease may have ended during the wait for an old process's file.
                is_lost = self.locks and lease and lease.lost.is_set()
                if not is_lost:
                    with hold.guard:
                        if self.is_locked:  # another thread may have released it already
                            hold.lease = lease
                            undo.pop_all()
                    return proxy
                self.release()
            if deadline.has_passed():
                raise Timeout(self.lock_file)

    def _lock_file(self, *args: Any, **options: Any) -> Any:
        locks = self.locks
        try:
            return super().acquire(*args, **options)
        finally:
            # Where the file system has no `flock`, filelock 3 changes the class of this object to `SoftFileLock`.
            if type(self) is filelock.SoftFileLock:  # type: ignore[comparison-overlap]
                self.__class__ = _SoftFileLock
                self.locks = locks

    def _acquire_lease(self, deadline: Deadline, is_cancelled: Callable[[], bool] | None) -> fencepost.Lease | None:
        path = os.path.realpath(self.lock_file)
        if self.locks:
            return self._wait_for(self.locks, path, deadline, is_cancelled)
        directory, file = os.path.split(path)
        os.makedirs(directory, exist_ok=True)
        try:
            return self._wait_for(_queue_in(directory, user_id()), file, deadline, is_cancelled)
        except fencepost.Error as error:
            logger.info("%s is locked without a queue: %s", path, error)
            _queue_in.cache_clear()  # the directory may have been replaced
            return None

    def _wait_for(
        self, locks: fencepost.Locks, path: str, deadline: Deadline, is_cancelled: Callable[[], bool] | None
    ) -> fencepost.Lease:
        name = valid_name(os.fsencode(path))
        if self.is_thread_local() and deadline.left() is None and holds_of(current_caller(), locks._client, name):
            raise RuntimeError(f"Deadlock: this thread holds {path} through another object; use `is_singleton=True`")
        while True:
            try:
                wait = deadline.left(_CANCEL_WITHIN if is_cancelled else math.inf)
                return locks.lock(name, wait=wait, in_transaction=True)._take()
            except fencepost.Busy as busy:
                if is_cancelled is None or is_cancelled() or deadline.has_passed():
                    raise Timeout(self.lock_file) from busy

    def release(self, force: bool = False) -> None:
        """Leave the lock once, or altogether with `force`. With a store in `locks`, raise `Lost` after a loss."""
        hold = self._hold
        with contextlib.ExitStack() as afterwards, hold.guard:
            try:
                super().release(force)
            finally:
                if hold.lease and not self.is_locked:
                    # A place in the default queue protects nothing, and a holder may remove its directory.
                    afterwards.callback(_release if self.locks else _discard, hold.lease)
                    hold.lease = None


class FileLock(_Queued, filelock.FileLock):
    """A drop-in replacement for `filelock.FileLock` that serves its waiters in order and can lock across hosts."""


class _SoftFileLock(_Queued, filelock.SoftFileLock):
    """What a `FileLock` becomes on a file system without `flock`."""


class _Hold:
    """The lease that goes with the locked file."""

    def __init__(self) -> None:
        self.lease: fencepost.Lease | None = None
        # Keeps other threads from releasing the file between the check of a re-entry and its count.
        self.guard = threading.RLock()


class _ThreadHold(_Hold, threading.local):
    """The same for each thread."""


def _release(lease: fencepost.Lease) -> None:
    lease.__exit__(None, None, None)


def _discard(lease: fencepost.Lease) -> None:
    with contextlib.suppress(fencepost.Error):
        _release(lease)


def _undo(lease: fencepost.Lease | None) -> None:
    if lease is not None:
        _discard(lease)


@functools.lru_cache(maxsize=16)
def _queue_in(directory: str, user: int) -> fencepost.Locks:
    """Return the default store. It only puts one user's waiters in order, so it need not exclude other hosts."""
    return fencepost.open(f"file:{quote(os.fsencode(directory))}/.fencepost-{user}?network=yes", namespace="fencepost")

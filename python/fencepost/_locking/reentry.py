"""Prevents the deadlocks that kept locks would cause (see `keepers.py`).

A program may take a lock, write, and take the same lock again before it commits. The second request would wait for the
commit, and the commit for that request. So it gets a `Loan` of the kept lock instead, one lease at a time. So does a
background task that asks for the lock of its own HTTP request, since the request may commit only after that task.

Two callers can also each keep a lock and wait for the other's. Locks that are taken in the order of their names cannot
form such a cycle, so we limit the wait for a name that sorts before one that the caller keeps.
"""

from __future__ import annotations

import asyncio
import functools
import threading
import time
from collections.abc import Callable, Sequence

from fencepost import _native
from fencepost._checks.open_transactions import HttpRequest, frameworks, is_answered, request_of
from fencepost._locking import keepers
from fencepost._locking.keepers import Keeper, LockKeeper
from fencepost._runtime import waiting_tasks
from fencepost._runtime.callers import current_caller, running_loop
from fencepost._runtime.logs import logger
from fencepost._runtime.options import Deadline, Span
from fencepost._runtime.turns import Turn
from fencepost.errors import Busy, Invalid

_MAX_SECONDS_BETWEEN_LOOKS = 1


class Reentry:
    """Decides whether a request for `names` borrows a kept lock, waits with a limit, or asks the store as usual."""

    _next_look = 0.0
    _suspected_since: float | None = None

    def __init__(self, client: _native.Client, names: Sequence[str]) -> None:
        self._client = client
        self._names = names
        self._began = time.monotonic()
        self._keepers = self._watched()

    def lender(self, *, can_borrow: bool = True) -> Keeper | None:
        """Return the keeper that lends these locks to the caller. Raise if it could only wait for itself."""
        for keeper in self._overlapping() if self._keepers else ():
            keeper.end_if_due(None)
            if keeper.is_over or not self._is_own(keeper):
                continue
            if can_borrow and set(self._names) <= set(keeper.names):
                return keeper
            if not keeper.release_if_answered():
                raise Invalid(
                    f"{keeper} stays held until the open transaction ends, so this call would wait for itself; commit "
                    "first, or pass `in_transaction=True` to the earlier call if it protects no rows",
                    lock=keeper.names[0],
                )
        return None

    def refuse_self_wait(self) -> None:
        """Raise if the caller keeps one of these locks. Use it for a request that cannot borrow them."""
        self.lender(can_borrow=False)

    def watch(self, wait: Span | None) -> Callable[[], bool] | None:
        """Return the test to repeat during a wait in the store, if a kept lock can come to matter for that wait."""
        if wait == 0 or not (self._keepers or _may_have_siblings()):
            return None
        return self._look

    def time_left(self, wait: Span | None) -> float | None:
        """Return what remains of the wait timeout."""
        return None if wait is None else max(self._began + _native.seconds(wait) - time.monotonic(), 0)

    def is_contended(self) -> bool:
        """Return whether a keeper has one of the locks."""
        return bool(self._overlapping())

    def is_kept_by_loop(self) -> bool:
        """Return whether one of the locks waits for a commit of the event loop that runs in this thread."""
        if not self._keepers:
            return False
        tasks = [each.committer() for each in self._overlapping() if each.is_kept]
        return any(isinstance(each, asyncio.Task) and each.get_loop() is running_loop() for each in tasks)

    def _look(self) -> bool:
        """Return whether the caller should stop waiting and borrow the lock. Raise if it seems to be in a deadlock.

        Under `gather`, a sibling may get the lock first, and keep it until their parent commits. The parent waits for
        this caller, so the store would never grant the lock.
        """
        now = time.monotonic()
        if now < self._next_look:
            return False
        self._next_look = now + min((now - self._began) / 2, _MAX_SECONDS_BETWEEN_LOOKS)  # thousands may be waiting
        self._keepers = self._watched()
        kept = [each for each in self._overlapping() if each.is_kept]
        if any(map(self._is_own, kept)):
            return True

        first = min(self._names)
        later = [each for each in self._keepers if each.is_kept and max(each.names) > first and self._is_own(each)]
        if not (later or any(map(self._may_wait_for_us, kept))):
            self._suspected_since = None
            return False
        self._suspected_since = self._suspected_since or now
        if now - self._suspected_since < keepers.PATIENCE:
            return False

        released = [each.release_if_answered() for each in later]
        if released and all(released):
            return False
        if later:
            why = f"this caller keeps {later[0]} until its commit; take a transaction's locks in the order of "
            why += "their names, or together with `several`"
        else:
            why = "this process keeps it until a commit that may be waiting for this call; commit first"
        wanted = " or ".join(self._names)
        message = f"{wanted} is still held after {keepers.PATIENCE:g} s, which may be a deadlock, because {why}"
        raise Busy(message, lock=first)

    def _watched(self) -> list[Keeper]:
        if not Keeper.watched:
            return []
        with Keeper.guard:
            return [each for each in Keeper.watched if each.client.has_same_store(self._client) and not each.loss()]

    def _overlapping(self) -> list[Keeper]:
        return [each for each in self._keepers if any(name in each.names for name in self._names)]

    @functools.cached_property
    def _chain(self) -> list[object]:
        return waiting_tasks.chain()

    @functools.cached_property
    def _request(self) -> HttpRequest | None:
        return request_of(self._chain)

    def _is_own(self, keeper: Keeper) -> bool:
        """Return whether the keeper's commit comes only after the running code."""
        committer = keeper.committer()
        if keeper.is_kept and committer in self._chain:
            return True
        if not (self._request or self._is_grouped_below(keeper)):
            return False
        # A task that serves no request has its own session, and will commit it without waiting for us.
        request = keeper.request if committer is None else request_of([committer])
        if request is None:
            return False
        if self._request and request.is_same(self._request):
            is_awaited = keeper.is_kept or self._request.is_in_background()
        else:
            is_awaited = self._is_grouped_below(keeper) and request.waits_for(self._chain[-1])
        return is_awaited and (keeper.is_kept or keeper.has_block or bool(keeper.work.uncommitted()))

    def _is_grouped_below(self, keeper: Keeper) -> bool:
        """Return whether the running code is in a task group that was started under the keeper's lock."""
        return keeper.work.is_inherited() and waiting_tasks.is_in_task_group(self._chain[-1])

    def _may_wait_for_us(self, keeper: Keeper) -> bool:
        """Return whether the keeper's commit may come only after the running code, although we cannot be sure."""
        is_orphan = keeper.committer() is None and keeper.request is None
        return is_orphan or (self._is_grouped_below(keeper) and not (keeper.request and keeper.request.is_answered()))


def _may_have_siblings() -> bool:
    """Return whether another thread or task may share the caller's session. Other threads get a cheaper wait."""
    if not any(each.is_recording for each in frameworks):
        return False
    worker = waiting_tasks.worker()
    return not (isinstance(worker, threading.Thread) and (worker.daemon or worker is threading.main_thread()))


class Loan:
    """One lease's use of a keeper's locks. Wait for `is_granted` in a `with` block, which ends the loan if it fails."""

    @classmethod
    def of(cls, keeper: LockKeeper, wait: Span | None, *, is_reentrant: bool) -> Loan | None:
        """Return a loan, or None if the keeper has just ended, so that the caller has to ask the store."""
        with keeper.guard:
            return None if keeper.is_over else cls(keeper, wait, is_reentrant=is_reentrant)

    def __init__(self, keeper: LockKeeper, wait: Span | None, *, is_reentrant: bool) -> None:
        self.keeper = keeper
        self._deadline = Deadline.after(wait)
        self._is_nested = is_reentrant and keeper.borrower is current_caller()
        self.turn = Turn() if self._is_nested else Turn(keeper)
        keeper.users += 1

    def __enter__(self) -> Loan:
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        if kind:
            self.end()

    def is_granted(self) -> bool:
        """Return whether the lease may begin. Raise `Busy` if the wait timeout has passed."""
        if not self.turn.has_come():
            if self._deadline.has_passed():
                raise Busy(f"another task of this caller holds {self.keeper}", lock=self.keeper.names[0])
            return False
        self.keeper.borrower = current_caller()
        if is_answered(self.keeper.request) and (self.keeper.is_kept or self.keeper.work.uncommitted()):
            logger.warning(
                "%s is entered again after the response, while the request's writes are uncommitted, so another "
                "session does not see them; commit in the endpoint",
                self.keeper,
            )
        return True

    def end(self) -> None:
        """Let the next lease begin."""
        if self.turn.has_come() and not self._is_nested:
            self.keeper.borrower = None
        self.turn.end()
        self.keeper.leave()

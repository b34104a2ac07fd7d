"""What leases and their requests have in common for threads and for asyncio.

The native lease holds the lock. These classes decide how long it stays held, and how the program learns of a loss.
"""

from __future__ import annotations

import contextlib
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Generic, TypeVar

from fencepost import _native, _os
from fencepost._checks.deadlocks import Hold, holds_of, refuse_blocked_holder, refuse_deadlock
from fencepost._checks.open_transactions import Work, is_answered, refuse_open_transaction, request_of
from fencepost._locking.keepers import LockKeeper, RecordRun, loss_of
from fencepost._locking.reentry import Loan, Reentry
from fencepost._masking import masked
from fencepost._runtime.callers import EXCLUSIVE, Caller, Share, current_caller, has_ended, running
from fencepost._runtime.logs import logger
from fencepost._runtime.options import Options
from fencepost.errors import Error, Invalid, Lost, Unavailable, Unsupported

# Work is cancelled this long before `max_hold` ends its lease: a share of `max_hold`, and at most so many seconds.
_STOPPING_SHARE = 0.1
_MAX_STOPPING_TIME = 1.0

Held = TypeVar("Held", bound="BaseLease")


class NoFence(Unsupported, AttributeError):
    """The store issues no fences, so the lease has no attribute `fence`."""


class BaseLease(Hold):
    """What a lease knows without asking the store."""

    _released = False
    _has_block = False
    _has_reported_loss = False
    _has_fenced_commit = False
    """Whether a `fenced` block has committed under this lease, so that a later loss must not ask for a repeat."""
    _handled_error = id(None)
    """The exception that the program was handling when it acquired the lease, so that it isn't taken for the work's."""
    _work: Work | None = None
    _keeper: LockKeeper | None = None
    _is_left_to_keeper = False
    """Whether the program has released the lease, and its locks stay held."""
    _is_retried_on_error = False
    """Whether the lease is a job's, whose next attempt must not wait for the transaction of a failed attempt."""
    _work_until: float | None = None

    def __init__(
        self, native: _native.Lease, request: BaseLock[Held], caller: Caller, loan: Loan | None = None
    ) -> None:
        self._native = native
        self._loan = loan
        self._fences = {name: native.fences[name] for name in request._names} if loan else native.fences
        # Not the request itself, which refers to the leases of its blocks: the cycle would delay an abandoned one.
        self._options = request._options
        self._acquired = request._acquired
        self._checks_manually = request._checks_manually
        if request._must_outlast_commit():
            self._work = Work(request._names[0])
        if loan:
            self._keeper = loan.keeper
            if self._work:
                self._work.earlier = loan.keeper.transactions[:]
        elif self._work:
            self._keeper = LockKeeper(request._client, request._names, self._work, native)
        super().__init__(request._client, request._names, request._share, caller)
        if self._options.max_hold is not None:
            limit = _native.seconds(self._options.max_hold)
            granted = time.monotonic() - native.held_for
            self._work_until = granted + limit - min(limit * _STOPPING_SHARE, _MAX_STOPPING_TIME)

    @property
    def names(self) -> list[str]:
        """The names of the locks, sorted."""
        return sorted(self._fences)

    @property
    def name(self) -> str:
        """The name of the lock. If the lease has several locks, this is the first of `names`."""
        return self.names[0]

    @property
    def fence(self) -> int:
        """A number that rises with every grant. Send it with each write, so the resource can reject older holders.

        If the store issues no fences, reading this raises an `AttributeError` that says why.
        """
        fence = self._fences[self.name]
        if fence is None:
            raise self._no_fence()
        return fence

    @property
    def fences(self) -> dict[str, int]:
        """The fence of each lock, for a lease of several locks."""
        fences = {name: fence for name, fence in self._fences.items() if fence is not None}
        if not fences:
            raise self._no_fence()
        return fences

    @property
    def slots(self) -> list[int]:
        """The numbers of this lease's permits, from 0. No other holder has them, so they can pick a port or device."""
        return self._native.slots

    @property
    def term(self) -> int:
        """The leader's term, a number that rises with each new leader of the election."""
        term = self._native.term
        if term is None:
            raise Unsupported("only the lease of an election's leader has a term", lock=self.name)
        return term

    @property
    def remaining(self) -> float | None:
        """Seconds until the lease ends without a renewal; None if the store does not expire leases."""
        return self._native.remaining()

    def check(self) -> None:
        """Raise `Lost` if the lease has ended. This sends no request, so you can call it before every step."""
        if loss := self._loss():
            self._has_reported_loss = True
            raise loss

    def _loss(self) -> Lost | None:
        return loss_of(self._native)

    def _lasts(self) -> bool:
        return self._options.max_hold is None and self._loss() is None

    def _write_fence(self) -> int:
        """Return the fence, or raise unless the lease is the only holder of one lock (F3)."""
        if len(self.names) > 1:
            raise Invalid("each of these locks has a fence of its own; protect the data with one lock")
        return self._write_fences()[self.name]

    def _write_fences(self) -> dict[str, int]:
        """The same for each of several locks."""
        if not self._share.is_for_one:
            raise Invalid("other clients can hold this lock at the same time; write under an exclusive lock")
        return self.fences

    def _time_for_work(self) -> float | None:
        """Return the seconds until work must be cancelled, so that it has stopped when `max_hold` ends the lease."""
        return None if self._work_until is None else max(self._work_until - time.monotonic(), 0)

    def _why_cancelled(self) -> Lost:
        """Return the error for work that was cancelled at a loss, or just before one."""
        self._has_reported_loss = True
        almost = (
            "the maximum hold time is almost over, so the work was cancelled; raise `max_hold` to give it more time"
        )
        return self._loss() or Lost(almost, lock=self.name)

    def _check_committable(self, *, is_last_chance: bool = False) -> None:
        """Raise `Invalid`, at most once, if nobody can commit the writes of the work.

        Set `is_last_chance` if none of the program's code follows the work, so that any uncommitted write counts.
        """
        if (work := self._work) and (work.records or is_last_chance):
            why = "commit before the work returns" if is_last_chance and work.uncommitted() else None
            if (refusal := work.refusal(is_task_ending=is_last_chance, why=why)) and not is_answered():
                self._work = None
                raise refusal

    def _records_at_commit(self, record: RecordRun) -> bool:
        """Leave the record of a job that has returned to the keeper. Return False if no commit is still to come."""
        return bool(self._keeper and self._work and self._keeper.records_later(self._work, record))

    def _stays_held(self, error: BaseException | None) -> bool:
        """Leave the locks to the keeper if they are needed. Otherwise return False, and the caller releases them."""
        if self._keeper is None or not self._is_in_use:
            return False
        is_retried = error is not None and (self._is_retried_on_error or self._native.term is not None)
        if not self._keeper.stays_after(None if is_retried else self._work, has_failed=error is not None):
            return False
        self._is_left_to_keeper = self._released = True
        self._give_up()
        if self._share.mode == "reentrant":
            self._caller.disown(self._client)
        if error is None:
            self._check_committable()
        return True

    def _is_too_late_to_stop(self, request_task: object) -> bool:
        """Return whether a cancellation would roll back the writes of a request that is answered."""
        request = request_of([request_task])
        is_writing = self._loan is not None or bool(self._work and self._work.uncommitted())
        return request is not None and request.is_answered() and is_writing

    def _pin(self, owner: object) -> None:
        """Hold the lock until it is released, even if the program keeps no reference to this lease."""
        self._acquired[self] = owner
        self._handled_error = id(sys.exc_info()[1])
        _pinned.add(self)

    def _unpin(self) -> None:
        self._acquired.pop(self, None)
        _pinned.leases.discard(self)

    def _give_up(self) -> None:
        was_in_use = self._is_in_use
        super()._give_up()
        self._unpin()
        if was_in_use and self._keeper:
            (self._loan.end if self._loan else self._keeper.leave)()

    def _error_of_work(self) -> BaseException | None:
        """In a `finally` clause that calls `release`, return the exception that is on its way."""
        error = sys.exc_info()[1]
        return None if id(error) == self._handled_error else error

    def _is_news(self, error: BaseException | None) -> bool:
        """Return whether `release` should raise a loss. It must not replace a cancellation or an interrupt."""
        if error is not None and (self._is_own_loss(error) or not isinstance(error, Exception)):
            return False
        return not self._has_reported_loss

    def _begin_block(self) -> None:
        if self._released:
            raise Lost("the lease was released; acquire the lock again", lock=self.name)
        if self._has_block and self._loss() is None:
            raise Invalid("the lease is in a `with` block already, and this one would release it too early")
        self._has_block = True
        if self._keeper and not self._loan:
            self._keeper.has_block = True
        self._unpin()  # the garbage collector may end the block of an abandoned generator or task

    def _release_failed(self, failure: Error, error: BaseException | None) -> None:
        """Only log the failure if the client goes on releasing, or if the block has an exception of its own."""
        if error is None and not isinstance(failure, Unavailable):
            raise failure
        logger.warning("%s", failure)

    def _is_own_loss(self, error: BaseException) -> bool:
        return isinstance(error, Lost) and error.lock in self.names

    def _report_loss(self, loss: Lost | None, error: BaseException | None, broken_by: str | None) -> None:
        """Report that the lease ended before the work did. An exception of the work comes first."""
        loss = loss or Lost("the lease ended during the work: another client may have held the lock", lock=self.name)
        raised = error or loss
        if self._has_fenced_commit and isinstance(raised, Lost) and (error is None or self._is_own_loss(raised)):
            raised.applied = True
        if broken_by:
            raised.args = (masked(f"{raised}; {broken_by}"),)
        if error is None:
            raise loss
        logger.warning("%s", loss)

    def _no_fence(self) -> NoFence:
        why = self._native.no_fences
        if why is None:
            return NoFence("nobody has written under this lock yet, so a reader has no fence", lock=self.name)
        return NoFence(f"this store issues no fence: {why}; open the locks with fenced=True to notice it early")

    def __repr__(self) -> str:
        return masked(f"<{type(self).__name__} {', '.join(self.names)}>")


class _Pinned:
    """The leases that `acquire` has returned and nobody has released."""

    def __init__(self) -> None:
        self.leases: set[BaseLease] = set()
        self._prune_at = 0

    def add(self, lease: BaseLease) -> None:
        """Pin a lease. Whenever their number has doubled, forget the lost ones, which nobody needs to release."""
        if len(self.leases) >= self._prune_at:
            self.leases.difference_update([each for each in self.leases.copy() if each._loss()])
            self._prune_at = max(2 * len(self.leases), 64)
        self.leases.add(lease)


_pinned = _Pinned()


class BaseLock(Generic[Held]):
    """A request, with the leases that it has given out."""

    _foreign_exits = 0
    """How many blocks have ended in a thread or task that has no lease of this request."""

    # Re-entrant, since the garbage collector or a signal handler can end a block while this thread has it.
    _guard = threading.RLock()

    @classmethod
    def _forked(cls) -> None:
        """Replace the guard, which another thread of the parent may have held."""
        cls._guard = threading.RLock()

    def __init__(
        self,
        client: _native.Client,
        names: Sequence[str],
        options: Options,
        begin: Callable[[Options], _native.Call],
        share: Share = EXCLUSIVE,
        *,
        in_transaction: bool = False,
        check_manually: bool = False,
    ) -> None:
        self._client = client
        self._names = names
        self._options = options
        self._begin_with = begin
        self._share = share
        self._in_transaction = in_transaction
        self._checks_manually = check_manually
        self._in_blocks: list[Held] = []
        self._acquired: dict[Any, object] = {}
        """The leases of `acquire`, each with the thread or task that has asked for it."""

    def _begin(self) -> _native.Call:
        return self._begin_with(self._options)

    def _begin_waiting(self, wait: float | None) -> _native.Call:
        return self._begin_with(self._options._replace(wait=wait))

    def _must_outlast_commit(self) -> bool:
        """Return whether a lease that the running code takes now could protect rows, which a shared one cannot."""
        if self._in_transaction or not self._share.is_for_one:
            return False
        is_inner_entry = self._share.mode == "reentrant" and self._names[0] in current_caller().holds
        return not is_inner_entry

    def _refuse_mistakes(self, reentry: Reentry | None = None, *, is_blocking: bool = False) -> Loan | None:
        """Raise if the running code could only hang on this request, or would end it before its commit.

        If the caller passes a `reentry` and can borrow the locks instead of asking the store, return the loan.
        """
        if self._names and self._must_outlast_commit():
            refuse_open_transaction(self._names[0])
        can_borrow = reentry is not None and self._share.mode != "permits"
        reentry = reentry or Reentry(self._client, self._names)
        lender = reentry.lender(can_borrow=can_borrow)
        lender = lender if isinstance(lender, LockKeeper) else None
        is_reentrant = self._share.mode in ("reentrant", "shared")
        may_hang = lender is None or (lender.borrower is current_caller() and not is_reentrant)
        for name in self._names if self._options.wait is None and may_hang else ():
            refuse_deadlock(self._client, name, self._share, "pass the lease on, set `wait`, or use `locks.reentrant`")
            if is_blocking:
                refuse_blocked_holder(self._client, name, self._share, is_kept_by_loop=reentry.is_kept_by_loop())
        return Loan.of(lender, self._options.wait, is_reentrant=is_reentrant) if lender else None

    def _lease_to_release(self) -> Held | None:
        """Return the caller's latest lease from `acquire`, or else one whose thread or task is over."""
        acquired: list[tuple[Held, object]] = list(self._acquired.copy().items())
        own = [lease for lease, owner in acquired if owner is running()]
        if found := own or [lease for lease, owner in acquired if has_ended(owner)]:
            return found[-1]
        if acquired:
            raise Invalid(
                "another thread or task has acquired this request, so nothing was released; to release the lock "
                "from here, call `release()` on the lease that `acquire()` has returned",
                lock=self._names[0],
            )
        if self._names and self._share.mode == "exclusive" and holds_of(current_caller(), self._client, self._names[0]):
            raise Invalid(
                "this lock was not taken by `acquire()` on this request, so it is still held; keep the request or the "
                "lease, as in `lease = locks.lock(name).acquire()`, and call `release()` on that",
                lock=self._names[0],
            )
        return None

    def _push(self, lease: Held) -> None:
        with self._guard:
            self._in_blocks.append(lease)

    def _pop(self) -> list[Held]:
        """Note that a block has ended, and return the leases to release now.

        That is usually the caller's latest lease. But a framework may end a block in another thread than the one that
        entered it, and then we cannot tell which lease is that block's. So we only count such exits, and release the
        remaining leases once the count shows that all their blocks have ended.
        """
        with self._guard:
            if len(self._in_blocks) == 1:
                self._foreign_exits = 0
                return [self._in_blocks.pop()]
            caller = current_caller()
            mine = [place for place, lease in enumerate(self._in_blocks) if lease._caller is caller]
            ended = [self._in_blocks.pop(place) for place in mine[-1:]]
            self._foreign_exits += not mine
            if self._foreign_exits >= len(self._in_blocks):
                ended, self._in_blocks, self._foreign_exits = ended + self._in_blocks, [], 0
            return ended


_os.register_at_fork(after_in_child=BaseLock._forked)


@contextlib.contextmanager
def logging_errors() -> Iterator[None]:
    """Log the errors of a clean-up, so that they do not replace the outcome of the work."""
    try:
        yield
    except Error as error:
        logger.warning("%s", error)

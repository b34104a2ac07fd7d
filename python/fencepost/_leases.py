"""What leases and their requests have in common for threads and for asyncio.

The native lease holds the lock. These classes add the rules of `with` blocks, and the bookkeeping behind three
warnings: of a deadlock, of a dropped lease, and of a lock that ends inside a database transaction.
"""

from __future__ import annotations

import contextlib
import logging
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextvars import ContextVar
from typing import Generic, TypeVar
from weakref import ref

from fencepost import _native, _os
from fencepost._callers import EXCLUSIVE, Caller, Share, current_caller
from fencepost._masking import masked
from fencepost._options import Options
from fencepost._transactions import Transaction, open_transactions
from fencepost._warnings import warn
from fencepost.errors import Error, Invalid, Lost, Unavailable, Unsupported

logger = logging.getLogger("fencepost")

# Work is cancelled this long before `max_hold` ends its lease: a share of `max_hold`, and at most so many seconds.
_STOPPING_SHARE = 0.1
_MAX_STOPPING_TIME = 1.0

Held = TypeVar("Held", bound="BaseLease")

# The innermost `with` blocks of readers around the running code. A thread's other readers can belong to other work,
# such as the requests whose dependencies a worker thread of FastAPI has entered.
_outer_readers: ContextVar[tuple[ref[BaseLease], ...]] = ContextVar("fencepost.readers", default=())
_MAX_OUTER_READERS = 100


class NoFence(Unsupported, AttributeError):
    """The store issues no fences, so the lease has no attribute `fence`."""


class BaseLease:
    """What a lease knows without asking the store."""

    _released = False
    _has_block = False
    _is_in_use = False
    """True until the program releases or drops it, also after a loss."""
    _outer_transactions: Sequence[Transaction] = ()
    _work_until: float | None = None

    def __init__(self, native: _native.Lease, request: BaseLock[Held], caller: Caller) -> None:
        self._native = native
        # Not the request itself, which refers to its leases: the cycle would delay the release of a dropped one.
        self._client = request._client
        self._names = request._names
        self._share = request._share
        self._options = request._options
        self._ref = ref(self)
        self._caller = caller
        self._is_in_use = True
        is_inner_entry = self._share.mode == "reentrant" and self._names[0] in caller.leases
        if self._share.is_for_one and not is_inner_entry:
            self._outer_transactions = open_transactions(caller)
        if self._options.max_hold is not None:
            limit = _native.seconds(self._options.max_hold)
            granted = time.monotonic() - native.held_for
            self._work_until = granted + limit - min(limit * _STOPPING_SHARE, _MAX_STOPPING_TIME)
        for name in self._names:
            caller.leases.setdefault(name, []).append(self._ref)

    @property
    def names(self) -> list[str]:
        """The names of the locks, sorted."""
        return sorted(self._native.fences)

    @property
    def name(self) -> str:
        """The name of the lock. If the lease has several locks, this is the first of `names`."""
        return self.names[0]

    @property
    def fence(self) -> int:
        """A number that rises with every grant. Send it with each write, so the resource can reject older holders.

        If the store issues no fences, reading this raises an `AttributeError` that says why.
        """
        fence = self._native.fences[self.name]
        if fence is None:
            raise self._no_fence()
        return fence

    @property
    def fences(self) -> dict[str, int]:
        """The fence of each lock, for a lease of several locks."""
        fences = {name: fence for name, fence in self._native.fences.items() if fence is not None}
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
        self._native.check()

    def _loss(self) -> Lost | None:
        try:
            self._native.check()
        except Lost as loss:
            return loss
        return None

    def _lasts_on(self, client: _native.Client) -> bool:
        """Return whether it holds its locks in the store of `client` until the program releases them."""
        return self._options.max_hold is None and self._client.has_same_store(client) and self._loss() is None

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
        almost = (
            "the maximum hold time is almost over, so the work was cancelled; raise `max_hold` to give it more time"
        )
        return self._loss() or Lost(almost, lock=self.name)

    def _disregard_transactions(self) -> None:
        """Note that the work under this lease has failed or never begun, so no commit depends on it."""
        self._outer_transactions = ()

    def _warn_of_open_transaction(self) -> None:
        # No exception: the lock may protect something else than the database.
        outer, self._outer_transactions = self._outer_transactions, ()
        if found := next((transaction for transaction in outer if transaction.is_open()), None):
            warn(
                f"the lock {self.name!r} has ended inside a transaction of {found.description}, "
                f"so the next holder can read rows before this one has committed them; {found.remedy}"
            )

    def _give_up(self) -> None:
        """Note that the program has ended this lease, so that dropping it issues no warning."""
        was_in_use, self._is_in_use = self._is_in_use, False
        if not was_in_use:
            return
        for name in self._names:
            leases = self._caller.leases.get(name, [])
            if self._ref in leases:
                leases.remove(self._ref)
            if not leases:
                self._caller.leases.pop(name, None)

    def __del__(self, is_finalizing: Callable[[], bool] = sys.is_finalizing) -> None:
        if not self._is_in_use or is_finalizing():
            return
        self._give_up()
        if self._loss() is None:
            self._native.abandon()  # first: if warnings are errors, the traceback keeps this object
            warn(
                f"the lease of {self.name!r} was dropped without a release, so the lock is no longer held; "
                "use a `with` block, or keep what `acquire()` returns and call its `release()`"
            )

    def _begin_block(self) -> None:
        if self._released:
            raise Lost("the lease was released; acquire the lock again", lock=self.name)
        if self._has_block and self._loss() is None:
            raise Invalid("the lease is in a `with` block already, and this one would release it too early")
        self._has_block = True
        if self._share.mode == "shared":
            outer = [each for each in _outer_readers.get() if (lease := each()) and lease._is_in_use]
            _outer_readers.set((*outer, self._ref)[-_MAX_OUTER_READERS:])

    def _release_failed(self, failure: Error, error: BaseException | None) -> None:
        """Only log the failure if the client goes on releasing, or if the block has an exception of its own."""
        if error is None and not isinstance(failure, Unavailable):
            raise failure
        logger.warning("%s", failure)

    def _is_own_loss(self, error: BaseException) -> bool:
        return isinstance(error, Lost) and error.lock in self.names

    def _report_loss(
        self, loss: Lost | None, released: bool, error: BaseException | None, broken_by: str | None
    ) -> None:
        """Report that the lease ended before its `with` block. An exception of the block comes first."""
        if loss is None and not released:
            loss = Lost("the lease ended during the work: another client may have held the lock", lock=self.name)
        if loss is None:
            return
        if broken_by:
            raised = error or loss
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


class BaseLock(Generic[Held]):
    """A request, with the leases of the `with` blocks that use it."""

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
        begin: Callable[[], _native.Call],
        share: Share = EXCLUSIVE,
    ) -> None:
        self._client = client
        self._names = names
        self._options = options
        self._begin = begin
        self._share = share
        self._in_blocks: list[Held] = []

    def _awaited_own_lock(self, caller: Caller) -> str | None:
        """Return a lock of `caller` for which this request would wait without a limit."""
        for name in self._names if self._options.wait is None else ():
            leases = (lease() for lease in caller.leases.get(name, [])[:])
            held = [lease for lease in leases if lease and lease._lasts_on(self._client)]
            if not held:
                continue
            if self._share.is_blocked_by([lease._share for lease in held]):
                return name
            # A second reader queues behind any writer that waits for the first.
            if any(lease._ref in _outer_readers.get() for lease in held):
                return name
        return None

    def _warn_of_deadlock(self, caller: Caller) -> None:
        # No exception: another thread may release the lease, or a time-out from outside may end the wait.
        if name := self._awaited_own_lock(caller):
            advice = "release it first, set `wait`, or use `locks.reentrant`"
            if self._share.mode == "shared":
                advice = "even inside another reader, a reader hangs once a writer waits, so reuse the first lease"
            warn(f"deadlock: this thread or task holds {name!r} and now waits for it without a limit; {advice}")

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

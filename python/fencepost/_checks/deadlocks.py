"""Finds out whether a thread or task is about to wait for a lock that only it could release.

A wait without a limit is certain to hang if the code around it holds the lock, in a `with` block or as the work of
`once`, or if it blocks the event loop of such code. We refuse those waits. If the caller has the lock from a plain
`acquire`, another thread may still release it, so we only warn.
"""

from __future__ import annotations

import inspect
from collections import Counter
from collections.abc import Sequence
from contextvars import ContextVar
from types import FrameType
from weakref import ref

from fencepost import _native
from fencepost._runtime.callers import (
    EXCLUSIVE,
    Caller,
    Share,
    callers_of_this_loop,
    current_caller,
    running_loop,
    stack,
)
from fencepost._runtime.user_warnings import warn
from fencepost.errors import Invalid

_ENTERING = ("__enter__", "__aenter__", "enter_context", "enter_async_context")
_GENERATOR = inspect.CO_GENERATOR | inspect.CO_ASYNC_GENERATOR

# The innermost blocks that the running code has entered or inherited. The limit keeps an `ExitStack` with thousands of
# locks fast.
_blocks: ContextVar[tuple[ref[Hold], ...]] = ContextVar("fencepost.blocks", default=())
_MAX_BLOCKS = 100


class Hold:
    """Locks that a thread or task holds, through a lease or as the work of `once`."""

    _is_in_use = False
    """True until the program ends the hold, also after a loss."""
    _is_block = False
    _frame: FrameType | None = None

    def __init__(self, client: _native.Client, names: Sequence[str], share: Share, caller: Caller) -> None:
        self._client = client
        self._names = names
        self._share = share
        self._caller = caller
        self._ref = ref(self)
        self._is_in_use = True
        for name in names:
            caller.holds.setdefault(name, []).append(self._ref)
            if not share.is_for_one:
                caller.shares.setdefault(name, Counter())[share] += 1

    def _lasts(self) -> bool:
        """Return whether nothing but the program will end this hold."""
        return True

    def _mark_as_block(self, frame: FrameType | None = None) -> None:
        """Note that the hold ends with the running block. Pass its frame if the thread may leave it for other work."""
        self._is_block = True
        self._frame = frame
        outer = [each for each in _blocks.get() if (hold := each()) and hold._is_in_use]
        _blocks.set((*outer, self._ref)[-_MAX_BLOCKS:])

    def _encloses_running_code(self) -> bool:
        # A task inherits the blocks of its parent, which need not wait for it. And a pooled thread can enter a block
        # for one request and then serve another, which only the stack shows.
        if self._caller is not current_caller() or self._ref not in _blocks.get():
            return False
        return self._frame is None or self._frame in stack(inspect.currentframe())

    def _give_up(self) -> None:
        """Note that the program has ended this hold."""
        was_in_use, self._is_in_use = self._is_in_use, False
        self._frame = None
        for name in self._names if was_in_use else ():
            holds = self._caller.holds.get(name, [])
            if self._ref in holds:
                holds.remove(self._ref)
            if (shares := self._caller.shares.get(name)) and self._share in shares:
                shares[self._share] -= 1
            if not holds:
                self._caller.holds.pop(name, None)
                self._caller.shares.pop(name, None)

    def __del__(self) -> None:
        if self._is_in_use:
            self._give_up()


def entering_frames(frame: FrameType | None) -> list[FrameType]:
    """Return the frames from an `__enter__` method, through any wrappers, up to the function that has the block."""
    frames = []
    for each in stack(frame):
        frames.append(each)
        is_context_manager = is_generator(each) and each.f_back and each.f_back.f_code.co_name in _ENTERING
        if not (each.f_code.co_name in _ENTERING or is_context_manager):
            break
    return frames


def is_generator(frame: FrameType) -> bool:
    """Return whether the frame can yield, and so leave a block open while its consumer runs."""
    return bool(frame.f_code.co_flags & _GENERATOR)


def refuse_deadlock(client: _native.Client, name: str, share: Share, advice: str) -> None:
    """Raise if a wait for this lock without a limit is certain to hang, and warn if it probably will."""
    caller = current_caller()
    if name not in caller.holds:
        return
    # Among many permits or readers that leave room for one more, only an enclosing reader matters.
    own = holds_of(caller, client, name, _blocks.get() if _has_room(caller, name, share) else None)
    if not own:
        return
    enclosing = [hold for hold in own if hold._encloses_running_code()]
    if is_blocked(client, share, enclosing):
        raise Invalid(
            f"deadlock: the code around this call holds {name!r}, so it would wait for ever; {advice}", lock=name
        )
    if is_blocked(client, share, own):
        warn(f"deadlock: this thread or task holds {name!r} and now waits for it without a limit; {advice}")
    elif enclosing and share.mode == "shared":
        warn(
            f"deadlock: this reader is inside another of {name!r}, and hangs once a writer waits; reuse the first lease"
        )


def refuse_blocked_holder(client: _native.Client, name: str, share: Share, *, is_kept_by_loop: bool = False) -> None:
    """Raise if a blocking wait for this lock without a limit would stop the task that has to release it."""
    if running_loop() is None:
        return
    blocks = [hold for caller in callers_of_this_loop() for hold in holds_of(caller, client, name) if hold._is_block]
    if is_kept_by_loop or is_blocked(client, share, blocks):
        raise Invalid(
            f"deadlock: a task of this event loop holds {name!r}, and cannot release it while this call blocks the "
            "loop; use `locks.aio` instead",
            lock=name,
        )


def holds_of(caller: Caller, client: _native.Client, name: str, among: Sequence[ref[Hold]] | None = None) -> list[Hold]:
    """Return the caller's lasting holds of a lock in the store of `client`, or only those `among` the given ones."""
    holds = list(filter(None, (each() for each in (caller.holds.get(name, [])[:] if among is None else among))))
    if among is not None:
        holds = [hold for hold in holds if hold._is_in_use and hold._caller is caller and name in hold._names]
    return [hold for hold in holds if hold._client.has_same_store(client) and hold._lasts()]


def _has_room(caller: Caller, name: str, share: Share) -> bool:
    """Return whether all of the caller's holds are readers or permits, and together still admit this request."""
    counts = list(caller.shares.get(name, Counter()).items())
    totals = [each._replace(permits=each.permits * count) for each, count in counts]
    return sum(count for _, count in counts) == len(caller.holds.get(name, ())) and not share.is_blocked_by(totals)


def is_blocked(client: _native.Client, share: Share, holds: Sequence[Hold]) -> bool:
    """Return whether a request of the running code has to wait until one of the holds ends."""

    def share_of(hold: Hold) -> Share:
        is_same_owner = hold._caller is current_caller() and hold._client is client
        return EXCLUSIVE if hold._share.mode == "reentrant" and not is_same_owner else hold._share

    return share.is_blocked_by([share_of(hold) for hold in holds])

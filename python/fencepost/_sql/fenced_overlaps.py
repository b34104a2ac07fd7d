"""Lets `fenced` blocks under one lease take turns, because they have the same fence and could lose each other's update.

They wait in the process, before they touch a database. PostgreSQL would let them take turns too, but MySQL cannot, and
a blocking driver that waits in the server would stop the very greenlet that it waits for.

A block inside another cannot wait for that one. It only takes turns with its siblings, and its `Steps` refuse it if
both use the same database. A task that was started in a block may or may not be awaited there, so it waits for a while
before it counts as being inside.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Iterator
from contextvars import ContextVar

from fencepost._runtime.callers import current_caller
from fencepost._runtime.logs import logger
from fencepost._runtime.options import Deadline
from fencepost._runtime.turns import Turn
from fencepost._sql.fenced_blocks import Block
from fencepost.errors import Busy, Invalid

# The seconds after which a waiter suspects that the block ahead is waiting for it.
_PATIENCE = 5.0

_entered: ContextVar[tuple[_Place, ...]] = ContextVar("fencepost.fenced", default=())
"""The blocks that the running code has entered or inherited, the innermost last."""


@contextlib.contextmanager
def taking_turn(block: Block) -> Iterator[None]:
    """Wait until no other block of this process uses these leases. Raise `Lost` at a loss, or `Busy` at the timeout."""
    with contextlib.closing(_Place(block)) as place:
        while not place.enter():
            if place.turn.is_behind_own_loop():
                raise Invalid(
                    "deadlock: a task of this event loop has a block under this lease, and cannot end it while this "
                    "call blocks the loop; use `fenced_async`, or run the block in a thread"
                )
            place.turn.pause()
        yield


@contextlib.asynccontextmanager
async def taking_turn_async(block: Block) -> AsyncIterator[None]:
    """The same as `taking_turn`, for asyncio."""
    with contextlib.closing(_Place(block)) as place:
        while not place.enter():
            await place.turn.pause_async()
        yield


class _Place:
    """A block in the queues of its leases."""

    def __init__(self, block: Block) -> None:
        self._block: Block | None = block
        self._leases = set(block.fences.items()) if block.shares_lease else set()
        self._caller = current_caller()
        self._patience = Deadline(_PATIENCE)
        self._inside = [outer for outer in self._inherited() if outer._caller is self._caller]
        self.turn = self._join()
        block.wait.begin()

    def enter(self) -> bool:
        """Return whether the block may begin now."""
        block = self._block
        assert block, "a closed place is not used"
        if self.turn.has_come():
            # A hook that runs after the commit of the outer block overlaps with nothing.
            block.enclosing = [outer._block for outer in self._inside if outer._block and not outer._block.is_checked]
            if self._leases:
                _entered.set((*(place for place in _entered.get() if place._block), self))
            return True
        block.check_leases()
        if block.wait.is_over():
            lock = min(self._leases)[0]
            raise Busy(
                f"another `fenced` block under this lease of {lock!r} is still running; this one has not run; blocks "
                "under one lease take turns, so keep them short, and never wait for one inside another",
                lock=lock,
            )
        if self._patience.has_passed():
            self._patience = Deadline(None)
            self._stop_waiting_for_outer_blocks()
        return False

    def close(self) -> None:
        """Let the next block begin."""
        self._block = None
        self._inside = []
        self.turn.end()

    def _inherited(self) -> list[_Place]:
        return [outer for outer in _entered.get() if outer._block and outer._leases & self._leases]

    def _join(self) -> Turn:
        level = self._inside[-1] if self._inside else None
        return Turn(*((level, lease) for lease in self._leases))

    def _stop_waiting_for_outer_blocks(self) -> None:
        if (inherited := self._inherited()) != self._inside:
            self._inside = inherited
            self.turn.end()
            self.turn = self._join()
            return
        logger.warning(
            "`fenced` has waited %.0f s for other blocks under its lease of %r, which take turns; "
            "if one of them waits for this one, both hang until the lease ends",
            _PATIENCE,
            min(self._leases)[0],
        )

"""A memory store for tests of your own code. With pytest, use the fixture `fencepost_store`."""

from __future__ import annotations

import fencepost
from fencepost import _native
from fencepost._checks import open_transactions
from fencepost._runtime.native_calls import run
from fencepost._runtime.options import Span
from fencepost._sql.fenced_blocks import Block


class MemoryStore:
    """Redirects all locks of this process to an empty store in memory, for as long as its `with` block lasts.

    That includes stores that your modules have already opened, whatever their URLs, so your tests need no server.
    Namespaces stay separate, and a forked child gets an empty memory store of its own.

    Because database rows can outlive a test, fences begin above those that `fenced` blocks have used in earlier memory
    stores.
    """

    locks: fencepost.Locks
    """A client in the default namespace: pass it to your code, or use it as another process."""

    _fences_above = 0

    def __enter__(self) -> MemoryStore:
        _native.begin_sandbox(MemoryStore._fences_above)
        Block.highest_fence = MemoryStore._fences_above
        open_transactions.is_in_test = True
        self.locks = fencepost.open("memory:testing")
        return self

    def __exit__(self, *_: object) -> None:
        MemoryStore._fences_above = Block.highest_fence
        open_transactions.is_in_test = False
        run(_native.end_sandbox())

    def end_lease(self, name: str) -> None:
        """Take the lock `name` away from its holders, to test a loss. They know of it when this call returns."""
        if not run(_native.break_in_sandbox(name)):
            raise fencepost.Invalid(f"nobody holds {name!r}, so there is no lease to end", lock=name)

    def advance(self, span: Span) -> None:
        """Move the clock forward as if the process were paused, so that leases, waits, periods and results expire."""
        run(_native.advance_sandbox(span))

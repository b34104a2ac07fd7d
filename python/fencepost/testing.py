"""A memory store for tests of your own code. With pytest, use the fixture `fencepost_store`."""

from __future__ import annotations

import fencepost
from fencepost import _native, _transactions
from fencepost._blocks import Block
from fencepost._calls import run
from fencepost._options import Span


class MemoryStore:
    """Within its `with` block, all locks of this process use one empty memory store, whatever their URLs are.

    That includes locks that a module has opened before. Namespaces stay apart. The child of a fork gets an empty memory
    store of its own.

    Rows can outlive a test. So fences begin above those that `fenced` blocks have used in earlier memory stores.
    """

    locks: fencepost.Locks
    """A client in the default namespace: pass it to your code, or use it as another process."""

    _fences_above = 0

    def __enter__(self) -> MemoryStore:
        _native.begin_sandbox(MemoryStore._fences_above)
        Block.highest_fence = MemoryStore._fences_above
        _transactions.is_in_test = True
        self.locks = fencepost.open("memory:testing")
        return self

    def __exit__(self, *_: object) -> None:
        MemoryStore._fences_above = Block.highest_fence
        _transactions.is_in_test = False
        run(_native.end_sandbox())

    def end_lease(self, name: str) -> None:
        """Take the lock `name` from its holders. They know of the loss when this call returns."""
        if not run(_native.break_in_sandbox(name)):
            raise fencepost.Invalid(f"nobody holds {name!r}, so there is no lease to end", lock=name)

    def advance(self, span: Span) -> None:
        """Skip this much time, as if the process were paused. Leases, waits, periods and results expire."""
        run(_native.advance_sandbox(span))

"""Decides how long a `fenced` block waits for a locked row, or for its turn under a lease.

The block waits in attempts of at most a second, and rolls back after each. So it can log a warning, notice a loss and
give up, although a blocking driver can do nothing while its statement runs.
"""

from __future__ import annotations

import time

from fencepost._locking.leases import BaseLock
from fencepost._runtime.logs import logger
from fencepost._runtime.options import Deadline, Span
from fencepost.errors import Busy, Invalid

SHORTEST_WAIT = 1.0
"""A block waits at least this many seconds whatever its timeout is, since the last holder may be committing."""
_SHORTEST_ATTEMPT = 0.05


class RowWait:
    """The wait timeout of one call. Create it before the call takes its lock, since that wait counts too."""

    has_timed_out = False
    """Whether an attempt has met a locked row."""
    _began = 0.0
    _has_warned = False

    def __init__(self, given: object, wait: Span | None) -> None:
        """`given` is the user's argument. A request brings its own timeout, and `wait` is for leases."""
        if isinstance(given, BaseLock):
            if wait is not None:
                raise Invalid("`wait` is for a lease that you already hold; pass it to `locks.lock(…)` instead")
            wait = given._options.wait
        self._deadline = Deadline.after(wait)

    def begin(self) -> None:
        """Note that the block begins to wait for its turn, or for its rows."""
        self._began = time.monotonic()

    def waited(self) -> float:
        """Return the seconds since `begin`."""
        return time.monotonic() - self._began

    def next_attempt(self, driver_timeout: float | None) -> float:
        """Return the seconds for which the next statement may wait."""
        seconds = max(self._deadline.left(SHORTEST_WAIT) or 0, SHORTEST_WAIT - self.waited(), _SHORTEST_ATTEMPT)
        # One statement can wait both for its turn and for a row.
        return min(seconds, driver_timeout / 4) if driver_timeout else seconds

    def is_over(self) -> bool:
        """Return whether the block has to give up."""
        return self.waited() >= SHORTEST_WAIT and self._deadline.has_passed()

    def note_timeout(self, busy: Busy) -> None:
        """After an attempt that has timed out, raise `busy` if the wait is over, and otherwise warn once."""
        self.has_timed_out = True
        if self.is_over():
            raise busy
        if self.waited() >= SHORTEST_WAIT and not self._has_warned:
            self._has_warned = True
            logger.warning("`fenced` is waiting, because %s", busy)

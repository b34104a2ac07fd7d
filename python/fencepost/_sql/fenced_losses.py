"""Frees the rows of a `fenced` block whose lease is lost while its work goes on.

Such a block can never commit, but its row locks would keep the next holder waiting for as long as the work hangs. So
one thread looks at the leases of all open blocks, and shuts down the sockets of a lost one. The server then rolls back,
and nothing that the work sends later can commit, or reach another user of the pool.

Rejected: a rollback from that thread, since most drivers allow one thread at a time, and the work's later statements
would run outside the transaction; cancelling the statement, since libpq can block there for minutes, with the GIL.
"""

from __future__ import annotations

import contextlib
import math
import os
import socket
import threading
import time
from collections.abc import Callable, Sequence
from contextvars import Context

from fencepost._runtime.logs import logger
from fencepost._sql.drivers import descriptor_of
from fencepost._sql.strict_tables import Database

_LOOK_EVERY = 0.1
# A block that ends within this many seconds of the loss keeps its connection. It is half of the shortest wait for a
# row, so that the next holder does not give up first.
_GRACE = 0.5


class LossWatch:
    """Watches the transaction of one block's work, until `stop` is called."""

    has_cut = False
    _cut_at = math.inf

    def __init__(self, databases: Sequence[Database], lost_lock: Callable[[], str | None]) -> None:
        """`lost_lock` returns a lock whose lease has ended, unless a commit is under way."""
        self._lost_lock = lost_lock
        # We keep copies, since the driver can close its descriptor, whose number then belongs to another socket.
        descriptors = {each: descriptor_of(each.driver) for each in databases if not each.is_sqlite}
        self._copies = {each: None if found is None else socket.dup(found) for each, found in descriptors.items()}
        self._watcher = _watchers.get(os.getpid()) or _watchers.setdefault(os.getpid(), _Watcher())
        self._watcher.add(self)

    def stop(self) -> None:
        """Leave the connections alone from now on. Call it before they can return to a pool."""
        with self._watcher.guard:
            self._watcher.watches.discard(self)
            copies, self._copies = self._copies, {}
        for copy in copies.values():
            if copy is not None:
                socket.close(copy)

    def look(self) -> None:
        """Cut the connections if the lease has been lost for long enough."""
        if self.has_cut or not (lock := self._lost_lock()):
            return
        self._cut_at = min(self._cut_at, time.monotonic() + _GRACE)
        if time.monotonic() < self._cut_at:
            return
        with self._watcher.guard:
            self.has_cut = bool(self._copies)
            copies = [copy for database, copy in self._copies.items() if database.has_connection()]
            for copy in copies:
                if copy is not None:
                    _shut_down(copy)
        if copies:
            outcome = (
                "its rows stay locked until it ends, since we cannot find the socket of its driver"
                if None in copies
                else "its connection is now closed, which rolls it back and frees its rows"
            )
            logger.warning("the lease of %r has ended while a `fenced` block is still running; %s", lock, outcome)


class _Watcher:
    """The thread that polls all watches of this process. It runs only while blocks are open."""

    def __init__(self) -> None:
        self.guard = threading.RLock()  # the garbage collector can end a block while this thread has it
        self.watches: set[LossWatch] = set()
        self._is_running = False

    def add(self, watch: LossWatch) -> None:
        with self.guard:
            self.watches.add(watch)
            was_running, self._is_running = self._is_running, True
        if not was_running:
            try:
                # A new thread can inherit the context, and would keep the first caller's session alive.
                Context().run(threading.Thread(target=self._run, name="fencepost-fenced", daemon=True).start)
            except RuntimeError:  # Python starts no thread while it ends
                self._is_running = False

    def _run(self) -> None:
        while True:
            time.sleep(_LOOK_EVERY)
            with self.guard:
                if not (watches := self.watches.copy()):
                    self._is_running = False
                    return
            while watches:
                try:
                    watches.pop().look()
                except Exception:  # the other blocks still need this thread
                    logger.exception("the rows of a `fenced` block may stay locked after the loss of its lease")


_watchers: dict[int, _Watcher] = {}
"""By process id, so that the child of a fork never cuts the connections of its parent."""


def _shut_down(descriptor: int) -> None:
    with contextlib.suppress(OSError), socket.socket(fileno=socket.dup(descriptor)) as connected:
        connected.shutdown(socket.SHUT_RDWR)

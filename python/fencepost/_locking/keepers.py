"""Keeps a lock held while the writes of its work are uncommitted, as a database keeps a row lock.

Otherwise the next holder would read the old rows. When the program releases such a lease, its `Keeper` takes over. It
watches the transactions that have those writes, and releases the lock when the last one ends, or when the HTTP request
does. Locks that the program takes one after the other thus become nested, which `reentry.py` deals with.

If a kept lock is lost, the commit raises `Lost`. Once the response has begun, we only log an error and let it commit,
because the client would never hear of the rollback.

Rejected: raising an error at the release, since the work has run by then, and the response may have been sent.
"""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Callable, Sequence
from contextvars import Context
from typing import Any, ClassVar
from weakref import WeakSet, ref

from fencepost import _native, _os
from fencepost._checks.open_transactions import HttpRequest, Transaction, Wait, Work, is_answered, request_of
from fencepost._masking import masked
from fencepost._runtime import waiting_tasks
from fencepost._runtime.callers import has_ended
from fencepost._runtime.logs import log_once, logger
from fencepost._runtime.native_calls import run
from fencepost.errors import Error, Lost

PATIENCE = 10.0
"""The seconds after which a wait that involves a kept lock may be a deadlock."""
_SECONDS_BETWEEN_SWEEPS = 1

RecordRun = Callable[[bool], _native.Call]
"""Returns the call that records the end of a job's run, given whether its writes have committed."""


class Keeper:
    """Locks or a key that end once nobody uses them and the transactions of their work have ended."""

    watched: ClassVar[WeakSet[Keeper]] = WeakSet()
    """The keepers that are kept, and those whose locks a background task of the same request may ask for."""
    guard = threading.RLock()
    _kept: ClassVar[set[Keeper]] = set()
    _sweeper: threading.Timer | None = None
    _warned_of: ClassVar[WeakSet[Transaction]] = WeakSet()

    users = 1
    """How many leases use the locks or wait to borrow them."""
    is_over = False
    has_block = False
    """Whether the first lease ends with a `with` block, so that no other task will release it."""
    request: HttpRequest | None = None
    _kept_since = 0.0
    _is_waiting = True
    _has_only_failed_work = True

    def __init__(self, client: _native.Client, names: Sequence[str], work: Work) -> None:
        self.client = client
        self.names = names
        self.work = work
        self.chain = work.chain
        self.transactions: list[Transaction] = []

    @property
    def is_kept(self) -> bool:
        """Whether it has outlasted the work for which it was taken."""
        return self in self._kept

    def committer(self) -> Any:
        """Return the worker that we expect to commit: the innermost one of `chain` that is still running."""
        return next(iter(self._workers()), None)

    def keep(self, transactions: Sequence[Transaction], *, has_failed: bool = False) -> None:
        """Stay held until these transactions have ended. The caller must then call `leave`."""
        with self.guard:
            for transaction in set(transactions).difference(self.transactions):
                self.transactions.append(transaction)
                transaction.watchers.append(self)
            self._has_only_failed_work &= has_failed
            if self.is_kept:
                return
            self._kept_since = time.monotonic()
            self._kept.add(self)
            self.watched.add(self)
            self._sweep_later()
        chain = waiting_tasks.chain() if self.users == 1 else self._workers()  # a borrower does not commit
        self.chain, self.request = list(map(ref, chain)), request_of(chain)
        if self.request:
            self.request.call_at_end(lambda: not self.is_over, self._end_with_request)

    def leave(self) -> None:
        """Note that one user has finished."""
        with self.guard:
            self.users -= 1
        self.end_if_due(None)

    def loss(self) -> Lost | None:
        """Return the loss, if there is one."""
        raise NotImplementedError

    def check_commit(self) -> None:
        """Raise after a loss, since the next holder may have read the old rows."""
        if not self.is_over and (loss := self.loss()) and not self._excuse_if_answered(loss):
            raise Lost(f"{loss}; the transaction cannot commit the writes that were made under it", lock=loss.lock)

    def end_if_due(self, wait: Wait | None) -> None:
        """End if the last user and transaction have ended. Without `wait`, locks are released in the background."""
        with self.guard:
            is_due = self.is_kept and not self.users and not self._awaits_transactions()
            if is_due:
                self._forget()
        if is_due:
            with contextlib.suppress(Lost):  # in the child of a fork, the lease belongs to the parent
                self._end(wait)

    def stop_waiting(self) -> None:
        """End as soon as nobody uses the locks, even if the transactions are still open."""
        self._is_waiting = False
        self.end_if_due(None)

    def release_if_answered(self) -> bool:
        """End early, as by a loss, if an error would roll back the writes of a request that is answered."""
        if not (is_answered(self.request) and (self.is_kept or self.work.uncommitted())):
            return False
        logger.error("%s ends before its commit to avoid a deadlock, so another holder may overwrite its writes", self)
        if self.is_kept:
            self.stop_waiting()
        else:
            with self.guard:
                self._forget()
            self._end(None)
        return True

    def _excuse_if_answered(self, loss: Lost) -> bool:
        """If the response has begun, log the loss and return True, so that the commit goes ahead."""
        if not is_answered(self.request):
            return False
        logger.error("%s; its request is answered, so it still commits, and another holder may overwrite that", loss)
        return True

    def _workers(self) -> list[Any]:
        return [worker for each in self.chain if (worker := each()) and not has_ended(worker)]

    def _awaits_transactions(self) -> bool:
        return self._is_waiting and any(each.is_open() for each in self.transactions)

    def _end(self, wait: Wait | None) -> None:
        raise NotImplementedError

    def _forget(self) -> None:
        self.is_over = True
        self._kept.discard(self)
        self.watched.discard(self)

    def _end_with_request(self) -> None:
        if any(each.is_open() and not isinstance(each, _UnseenWrites) for each in self.transactions):
            logger.error("%s ends with its request, which has not committed its writes; commit them", self)
        self.stop_waiting()

    def __str__(self) -> str:
        return masked(repr(self.names[0]))

    @staticmethod
    def _sweep_later() -> None:
        if Keeper._sweeper is None and Keeper._kept:
            Keeper._sweeper = timer = threading.Timer(_SECONDS_BETWEEN_SWEEPS, Keeper._sweep)
            timer.daemon = True
            with contextlib.suppress(RuntimeError):  # Python starts no thread while it ends
                Context().run(timer.start)

    @staticmethod
    def _sweep() -> None:
        """Poll the keepers, since the garbage collector ends a transaction without an event, and some never end."""
        try:
            for keeper in Keeper._kept.copy():
                keeper.end_if_due(run)
                if keeper.is_kept and time.monotonic() - keeper._kept_since >= PATIENCE:
                    keeper._lose_patience()
        finally:
            with Keeper.guard:
                Keeper._sweeper = None
                Keeper._sweep_later()

    def _lose_patience(self) -> None:
        if self._has_only_failed_work:  # a worker that forgets its rollback must not hold up the retry for ever
            if not self.users:
                logger.warning("%s ends although the writes of its failed work are uncommitted; roll them back", self)
            self.stop_waiting()
        elif late := [each for each in self.transactions if each.is_open() and each not in self._warned_of]:
            self._warned_of.update(late)  # a batch may keep thousands of locks
            logger.warning("%s stays held, since the writes of its work are still uncommitted; commit them", self)

    @staticmethod
    def _forked() -> None:
        Keeper.watched, Keeper._kept, Keeper._sweeper, Keeper.guard = WeakSet(), set(), None, threading.RLock()


_os.register_at_fork(after_in_child=Keeper._forked)


class LockKeeper(Keeper):
    """The locks of a lease, which further leases can borrow."""

    borrower: object = None

    def __init__(self, client: _native.Client, names: Sequence[str], work: Work, native: _native.Lease) -> None:
        super().__init__(client, names, work)
        self.native = native
        self._runs: list[tuple[list[Transaction], RecordRun]] = []
        has_task = self.chain and not isinstance(self.chain[-1](), threading.Thread)
        request = request_of(self._workers()) if has_task else None
        self._is_from_set_up = request is not None and request.is_in_set_up()
        if request and not request.is_in_background():
            with self.guard:
                self.watched.add(self)

    def loss(self) -> Lost | None:
        """Return the loss, if there is one."""
        return loss_of(self.native)

    def stays_after(self, work: Work | None, *, has_failed: bool) -> bool:
        """Keep the locks after this work if they are still needed. Return False if its lease must release them."""
        transactions = work.uncommitted() if work else []
        if work:
            work.is_over = True
            is_unwatched = bool(work.chain) and not work.is_inherited()
            if is_unwatched and not transactions and _is_in_clean_up():
                transactions = [_UnseenWrites()]

        if loss := self.loss():
            awaits_commit = not has_failed and bool(transactions or self._awaits_transactions())
            return awaits_commit and self._excuse_if_answered(loss)

        with self.guard:
            if not (transactions or self._awaits_transactions() or self.users > 1):
                self._forget()
                return False
        self.keep(transactions, has_failed=has_failed)
        return True

    def records_later(self, work: Work, record: RecordRun) -> bool:
        """If a job's writes are uncommitted, record its run when they end, so that a rollback raises its alarm."""
        if self.loss() or not (transactions := work.uncommitted()):
            return False
        self._runs.append((transactions, record))
        return True

    def warn_if_it_blocks_requests(self) -> None:
        """Warn if a blocking lease outlasts its endpoint. That is certain only after its work, so call it then."""
        if self.request or (self._is_from_set_up and _is_in_clean_up()):
            log_once(
                "a request holds a blocking lock beyond its endpoint, so the waiters can use up the server's threads "
                "and keep it from finishing; commit inside the lock, and in a dependency, use `locks.aio.lock`"
            )

    def _excuse_if_answered(self, loss: Lost) -> bool:
        if not super()._excuse_if_answered(loss):
            return False
        self._forget()
        self.native.abandon()
        return True

    def _end(self, wait: Wait | None) -> None:
        try:
            self._record_runs(wait or run)
            if wait and not self.loss():
                wait(self.native.release())
        except Error as error:
            logger.warning("%s", error)
        finally:
            self.native.abandon()

    def _record_runs(self, wait: Wait) -> None:
        for transactions, record in self._runs:
            is_committed = all(each.is_committed for each in transactions)
            if not is_committed:
                logger.error("the run of %s has failed, since its writes have not committed", self)
            wait(record(is_committed))


class _UnseenWrites(Transaction):
    """Stands for the writes of an endpoint that we could not watch. It never ends, so the request ends the lock."""


def loss_of(native: _native.Lease | _native.Work) -> Lost | None:
    """Return the error of a lease that has ended, or None."""
    try:
        native.check()
    except Lost as loss:
        return loss
    return None


def _is_in_clean_up() -> bool:
    request = request_of(waiting_tasks.chain())
    return request is not None and request.is_in_clean_up()

"""Locks for programs with threads."""

from __future__ import annotations

import contextlib
import functools
import inspect
import json
import random
import sys
import time
from collections.abc import Callable, Generator, Iterator, Mapping
from types import TracebackType
from typing import TYPE_CHECKING, Any, TypeVar, cast, overload

from fencepost import _native, aio
from fencepost._checks.deadlocks import entering_frames
from fencepost._jobs import celery_retries
from fencepost._jobs.with_threads import Jobs
from fencepost._locking.decorators import (
    NameFrom,
    Naming,
    OncePer,
    check_arguments,
    finished,
    is_success,
    working_under,
)
from fencepost._locking.leases import BaseLease, BaseLock, logging_errors
from fencepost._locking.lock_requests import BaseElection
from fencepost._locking.reentry import Reentry
from fencepost._once import shielded_work
from fencepost._once.claimed_keys import Once
from fencepost._once.json_values import EMPTY, Codec, OnceOptions, Plain, encode_for_cell
from fencepost._once.kept_keys import KeyKeeper
from fencepost._runtime.callers import current_caller, running
from fencepost._runtime.native_calls import run
from fencepost._runtime.options import Span, options
from fencepost._runtime.resuming import Resuming
from fencepost._runtime.user_warnings import warn_of_blocked_loop
from fencepost.errors import Busy, Error, Lost, _is_late_refusal
from fencepost.states import Leader, LockState

if TYPE_CHECKING:
    from typing_extensions import ParamSpec, Unpack

    Given = ParamSpec("Given")

Result = TypeVar("Result")


class Lease(BaseLease):
    """A lock that you have acquired. The client renews it in the background until you release it.

    Renewals continue even while your own code keeps Python busy.
    """

    @property
    def lost(self) -> Loss:
        """An event that is set when the lease ends. You can wait for it, or loop `while not lease.lost:`."""
        return Loss(self)

    def release(self) -> bool:
        """Release the lock, so that the next waiter gets it. Raise `Lost` if the lease had already ended.

        A loss is raised only once, so this returns False if `check` has reported it, or if you release a second time.
        """
        if self._is_left_to_keeper:
            return False
        if not self._is_in_use:
            return self._release()
        error, loss = self._error_of_work(), self._loss()
        if self._stays_held(error):
            return True
        if loss is None and self._release():
            if error is None:
                self._check_committable()
            return True
        self._drop(loss)
        if self._is_news(error):
            self._report_loss(loss, None, self._broken_by())
        return False

    def _stays_held(self, error: BaseException | None) -> bool:
        stays, wait = super()._stays_held(error), self._options.wait
        if self._keeper and not self._loan and (wait is None or _native.seconds(wait) > 0):
            self._keeper.warn_if_it_blocks_requests()
        return stays

    def _release(self) -> bool:
        self._give_up()
        released: bool = run(self._native.release())
        self._released |= released
        return released

    def _drop(self, loss: Lost | None) -> None:
        """Leave what is still held to the client. After the loss of one of several locks, release the others first."""
        try:
            if loss and len(self.names) > 1:
                with contextlib.suppress(Error):
                    self._release()
        finally:
            self._native.abandon()  # the program may keep this object
            self._give_up()

    def _broken_by(self) -> str | None:
        with contextlib.suppress(Error):
            return cast("str | None", run(self._native.broken_by()))
        return None

    def __enter__(self) -> Lease:
        self._begin_block()
        self._mark_as_block(entering_frames(sys._getframe())[-1])
        if self._loss() is not None:
            self.__exit__(None, None, None)  # raises `Lost`
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        """Release the lock. Raise `Lost` if the lease ended before the block did."""
        if self._released or self._stays_held(error):
            return
        loss = self._loss()
        is_lost = loss is not None
        try:
            is_lost = is_lost or not self._release()
        except Error as failure:
            self._release_failed(failure, error)
        finally:
            self._drop(loss)
        if is_lost:
            is_about_loss = error is None or self._is_own_loss(error)
            self._report_loss(loss, error, self._broken_by() if is_about_loss else None)
        elif error is None:
            self._check_committable()

    def proclaim(self, word: str) -> None:
        """As the leader of an election, change the value that observers see, such as your address."""
        run(self._native.proclaim(word))


class Loss:
    """The loss of a lease. Use it like a `threading.Event`."""

    def __init__(self, lease: Lease) -> None:
        self._lease = lease

    def is_set(self) -> bool:
        """Return whether the lease has ended."""
        return self._lease._loss() is not None

    def __bool__(self) -> bool:
        """The same as `is_set`, for `while not lease.lost:`."""
        return self.is_set()

    def wait(self, timeout: Span | None = None) -> bool:
        """Wait until the lease ends and return True, or return False if it is still held after `timeout`."""
        warn_of_blocked_loop(timeout)
        lost: bool = run(self._lease._native.lost(timeout))
        return lost


class Lock(BaseLock[Lease]):
    """A request for a lock, which does nothing until you use it in a `with` statement or call `acquire`.

    Threads can share a request, since each `with` block takes its own lease. Write `with request.acquire():` instead if
    the block is in a generator, or can end in another thread than it began in.
    """

    def acquire(self) -> Lease:
        """Take the lock. Raise `Busy` if another client holds it until the wait timeout expires.

        The lock stays held until you call `release` here or on the lease, or until the program ends.
        """
        lease = self._take()
        lease._pin(running())
        return lease

    def release(self) -> bool:
        """Release the lease that this thread has got from `acquire`, as `Lease.release` does."""
        lease = self._lease_to_release()
        return lease is not None and lease.release()

    def _take(self) -> Lease:
        """Return a lease that the client releases as soon as nothing refers to it."""
        call = self._begin()
        reentry = Reentry(self._client, self._names)
        while not (loan := self._refuse_mistakes(reentry, is_blocking=True)):
            warn_of_blocked_loop(self._options.wait)
            if native := run(call, reentry.watch(self._options.wait)):
                return Lease(native, self, current_caller())
            call = self._begin_waiting(reentry.time_left(self._options.wait))

        with loan:
            while not loan.is_granted():
                loan.turn.pause()
            return Lease(loan.keeper.native, self, current_caller(), loan)

    def __enter__(self) -> Lease:
        lease = self._take().__enter__()
        self._push(lease)
        return lease

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        """Release the lock. Raise `Lost` if the lease ended before the block did."""
        leases = self._pop()
        if len(leases) == 1:
            # After an interrupt in here, an `ExitStack` keeps the lease until the garbage collector runs.
            return leases[0].__exit__(kind, error, at)
        with contextlib.ExitStack() as ends:
            for lease in leases:
                ends.callback(lease.__exit__, kind, error, at)

    if not TYPE_CHECKING:  # type checkers must go on rejecting `async with`

        def __aenter__(self, *_):
            raise TypeError("this lock is for threads; write `async with locks.aio.lock(…)`")

        __aexit__ = __aenter__


def _turn(lease: Lease, claim: _native.Call) -> _native.Turn | None:
    """Take the turn of a period. If the lease ends meanwhile, no work has begun: give the turn back."""
    turn: _native.Turn | None = run(claim)
    if turn and (loss := lease._loss()):
        with logging_errors():
            run(turn.give_back())
        raise loss
    return turn


class Election(BaseElection[Lock]):
    """Chooses one leader among your processes. Get it from `Locks.election`.

    Call `campaign` to become the leader, or `leaders` to find out who is. If you only want to run a function on the
    leader, `Locks.lead` is simpler, since it also campaigns again after a loss.
    """

    _request = Lock

    def leaders(self) -> Iterator[Leader | None]:
        """Yield the present leader and then each change, or None while nobody leads.

        The iterator raises `Unavailable` if the store stays unreachable for 10 s. You can keep using it after an
        exception or a timeout, and it then yields the present leader even if that has not changed. It ends only after
        `Invalid`, `Unsupported`, or the error of a closed client.
        """
        return Resuming(self._leaders)

    def _leaders(self) -> Generator[Leader | None, None, None]:
        watched = _native.leaders(self._client, self._name)
        while True:
            warn_of_blocked_loop(None)
            leader = run(watched.next())
            yield leader and Leader._of(json.loads(leader))


class Cell:
    """A small JSON value, such as a counter, that your processes share without a lock. Get it from `Locks.cell`."""

    def __init__(self, client: _native.Client, name: str, ttl: Span | None) -> None:
        self._client = client
        self._name = name
        self._ttl = ttl

    def read(self) -> Any:
        """Return the value, or None if there is none."""
        value, _ = run(_native.read_cell(self._client, self._name))
        return value and json.loads(value)

    def update(self, change: Callable[[Any], Any]) -> Any:
        """Atomically replace the value with `change(value)`, and return the new value.

        `change` gets None if the cell is empty, and can return `fencepost.EMPTY` to empty it. If another client writes
        in between, `change` is called again with the newer value, so it should have no side effects. If it raises, the
        cell stays as it is. So it does if `change` returns None, as `list.append` does, and the call raises `Invalid`.
        """
        is_written, new = self._try(change)
        if not is_written:
            with run(_native.cell_turn(self._client, self._name)):
                pause = 0.0
                while not is_written:
                    time.sleep(random.uniform(0, pause))
                    is_written, new = self._try(change)
                    pause = min(0.02, pause + 0.0002)
        return None if new is EMPTY else new

    def _try(self, change: Callable[[Any], Any]) -> tuple[bool, Any]:
        value, seen = run(_native.read_cell(self._client, self._name))
        new = change(value and json.loads(value))
        return run(_native.set_cell(self._client, self._name, seen, encode_for_cell(new), self._ttl)), new

    def write(self, value: Any) -> None:
        """Overwrite the value, or remove it by passing None. If the new value depends on the old one, use `update`."""
        self.update(lambda _: EMPTY if value is None else value)


class Locks(Jobs[Lock]):
    """Your connection to a store, from which you take locks. Get it from `fencepost.open`, and share it."""

    _request = Lock
    _lease = Lease

    @property
    def aio(self) -> aio.Locks:
        """The same methods for asyncio, on the same connection."""
        return aio.Locks(self._client)

    def election(self, name: str) -> Election:
        """Return the election `name`, in which one process leads at a time. The leader holds the lock of that name."""
        return Election(self._client, name)

    def cell(self, name: str, *, ttl: Span | None = None) -> Cell:
        """Return the cell `name`, a small JSON value that all your processes share. It expires after `ttl`, if set."""
        return Cell(self._client, name, ttl)

    @overload
    def once(
        self, key: str, work: Callable[[], Result], *, codec: Codec[Result], **options: Unpack[OnceOptions]
    ) -> Result: ...
    @overload
    def once(self, key: str, work: Callable[[], Plain], **options: Unpack[OnceOptions]) -> Plain: ...
    @overload
    def once(self, key: str, work: Callable[[], object], **options: Unpack[OnceOptions]) -> Any: ...
    def once(
        self,
        key: str,
        work: Callable[[], object],
        *,
        codec: Codec[Any] | None = None,
        payload: object = None,
        keep_for: Span | None = None,
        again: bool = False,
        ttl: Span | None = None,
        wait: Span | None = 0,
        max_hold: Span | None = None,
        labels: Mapping[str, str] | None = None,
        in_transaction: bool = False,
    ) -> Any:
        """Do `work` once for `key`, and give its result to every later call with that key.

        Use it for requests that may be repeated, such as payments. Put the account into the key, or two customers who
        choose the same key would share a result. If the work raises or its process dies, the next call does it again,
        so each of its steps must be safe to repeat.

        - `payload`: the request that the key stands for. A call with the same key and another payload raises
          `Invalid` with `key_reused` set.
        - `keep_for`: how long the store keeps the result, by default 24 hours.
        - `codec`: two functions that convert the result to a JSON value and back. JSON values, `UUID`, `Decimal`, dates
          and times need none. If a result cannot be stored, you get a `ResultWarning`, and later calls `NoResult`.
        - `wait`: how long to wait if another client is doing the work. By default, the call raises `Busy` at once.
        - `again`: do the work even if there is a result, and replace that.
        - `in_transaction`: set it if the work writes no rows. Otherwise the result is stored only once its writes have
          committed, and Django's `atomic` around the call is refused. For rows in PostgreSQL, use `transaction_once`.

        If the lease ends during the work and another client finishes first, the call returns that client's result, or
        raises `Lost` if it cannot read it. An error about this call's key or store has an `http_status` to answer with.
        """
        call = Once(self._client, key, payload, codec)
        while not (pending := call.prepare(wait, again=again, in_transaction=in_transaction, is_blocking=True)):
            warn_of_blocked_loop(wait)
            chosen = options(ttl, wait, max_hold, labels)
            with call.beginning():
                claiming = _native.once(self._client, key, call.payload, keep_for, again, chosen)
                begun = run(claiming, call.reentry.watch(wait))
            if isinstance(begun, _native.Work):
                return call.outcome(call.run(begun, work), work)
            if begun is not None:
                return call.results.decode(begun)
            wait = call.reentry.time_left(wait)
        return call.results.decode(pending)

    def once_per(
        self,
        period: Span,
        name: str | None = None,
        *,
        name_from: NameFrom = None,
        retry_failed: bool = False,
        in_transaction: bool = False,
    ) -> OncePer:
        """Decorate a function so that it runs at most once in each `period`, however many hosts call it.

        Use it when every host has a timer for the same job, and pass the timer's interval as the period. The first
        call in a period runs the function, even if it is slightly early, and the others return None. A failed run uses
        up the period too, unless you set `retry_failed`. `in_transaction` is as in `lock`.

        The function runs under a lock that is named as with `exclusive`, and each name has its own period, so a
        function with parameters needs `name` or `name_from`. Runs are recorded for `fencepost jobs` only if the name
        doesn't depend on the arguments.
        """
        check_arguments('once_per("1h")', name, name_from, period)

        def decorate(function: Callable[Given, Result]) -> Callable[Given, Result | None]:
            if inspect.iscoroutinefunction(function):
                chosen = self.aio.once_per(
                    period, name, name_from=name_from, retry_failed=retry_failed, in_transaction=in_transaction
                )
                return chosen(function)  # type: ignore[return-value]
            naming = Naming.of_job(function, name, name_from, _native.seconds(period) / 2)

            @functools.wraps(function)
            def run_if_due(*args: Given.args, **given: Given.kwargs) -> Result | None:
                title = naming.of_call(*args, **given)
                # The call claims its turn under the lock, so no other call can start while this one works.
                try:
                    lease = self.lock(title, wait=0, in_transaction=in_transaction)._take()
                except Busy:
                    if celery_retries.is_undone(title):
                        raise
                    naming.check_skip()
                    return None
                with lease:
                    turn = _turn(lease, _native.once_per(self._client, title, period))
                    # A Celery retry needs no turn if its own failed attempt has used up the period.
                    if turn is None and (retry_failed or not celery_retries.is_undone(title)):
                        naming.check_skip()
                        return None
                    celery_retries.note_begun(title)
                    recording = lease._native.record_run(period) if naming.is_fixed else None
                    try:
                        with working_under(lease):
                            result = finished(function, function(*args, **given))
                    except BaseException as error:
                        if _is_late_refusal(error):
                            celery_retries.note_done(title)
                        elif turn and retry_failed and not is_success(error):
                            with logging_errors():
                                run(turn.give_back())
                        if recording:
                            run(recording.finish(succeeded=is_success(error)))
                        raise
                    celery_retries.note_done(title)
                    if recording and not lease._records_at_commit(recording.finish):
                        run(recording.finish(succeeded=True))
                    return result

            return naming.note_job(self._client, run_if_due)

        return cast("OncePer", decorate)

    def exclusive(
        self,
        name: str | None = None,
        *,
        name_from: NameFrom = None,
        ttl: Span | None = None,
        wait: Span | None = None,
        max_hold: Span | None = None,
        labels: Mapping[str, str] | None = None,
        in_transaction: bool = False,
    ) -> Callable[[Callable[Given, Result]], Callable[Given, Result]]:
        """Decorate a function so that only one call runs at a time, across all your processes.

        The lock is named after the function and its module, unless you pass `name`, as you must in a script. To lock
        something that depends on the arguments, pass `name_from`: either a template such as `"orders/{order.id}"`, or a
        function with the same parameters. The other options are those of `lock`.

        Inside the function, `fencepost.current_lease()` returns the lease. If it is lost, a coroutine is cancelled and
        the call raises `Lost`.
        """
        check_arguments("exclusive()", name, name_from, ttl, wait, max_hold)

        def decorate(function: Callable[Given, Result]) -> Callable[Given, Result]:
            if inspect.iscoroutinefunction(function):
                chosen = self.aio.exclusive(
                    name,
                    name_from=name_from,
                    ttl=ttl,
                    wait=wait,
                    max_hold=max_hold,
                    labels=labels,
                    in_transaction=in_transaction,
                )
                return chosen(function)  # type: ignore[return-value]
            naming = Naming(function, name, name_from)

            @functools.wraps(function)
            def run_alone(*args: Given.args, **given: Given.kwargs) -> Result:
                title = naming.of_call(*args, **given)
                lock = self.lock(
                    title, ttl=ttl, wait=wait, max_hold=max_hold, labels=labels, in_transaction=in_transaction
                )
                with lock as lease, working_under(lease):
                    return finished(function, function(*args, **given))

            return naming.note(self._client, run_alone)

        return decorate

    def states(self) -> list[LockState]:
        """Return all locks that somebody holds or waits for."""
        return [LockState._of(state) for state in json.loads(run(self._client.inspect(None)))]

    def state(self, name: str) -> LockState:
        """Return who holds the lock `name`, and who waits for it."""
        found = json.loads(run(self._client.inspect(name)))
        return LockState._of(found[0]) if found else LockState(name, (), ())

    def __enter__(self) -> Locks:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self.close()

    def close(self) -> None:
        """Release all locks of this client and close its connections, as the end of a `with` block does.

        Other threads first get 10 s to finish their work. If one takes longer, it gets `Lost`, and its lock stays held
        until it leaves its block or the TTL ends.

        This cannot wait for the work of `aio.once`, so await `locks.aio.close()` if you use that.
        """
        shielded_work.warn_of_unfinished(self._client)
        KeyKeeper.end_before_close(self._client)
        run(self._client.close())

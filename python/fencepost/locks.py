"""Locks for programs with threads."""

from __future__ import annotations

import contextlib
import functools
import inspect
import json
import random
import time
from collections.abc import Callable, Generator, Iterator, Mapping
from types import TracebackType
from typing import TYPE_CHECKING, Any, TypeVar, cast, overload

from fencepost import _celery, _native, _shielded, aio
from fencepost._callers import current_caller
from fencepost._calls import run
from fencepost._decorators import NameFrom, Naming, OncePer, as_current, check_arguments, finished, is_success
from fencepost._jobs import Jobs
from fencepost._leases import BaseLease, BaseLock, logging_errors
from fencepost._once import Once
from fencepost._options import Span, options
from fencepost._requests import BaseElection
from fencepost._resuming import Resuming
from fencepost._values import Codec, OnceOptions, Plain, encode_for_cell
from fencepost._warnings import warn_of_blocked_loop
from fencepost.errors import Busy, Error
from fencepost.states import Leader, LockState

if TYPE_CHECKING:
    from typing_extensions import ParamSpec, Unpack

    Given = ParamSpec("Given")

Result = TypeVar("Result")


class Lease(BaseLease):
    """A lock that this program holds, or has held.

    The client renews it, also while Python is busy. If you drop it, the client warns and releases it.
    """

    @property
    def lost(self) -> Loss:
        """The loss of the lease, as an event."""
        return Loss(self)

    def release(self) -> bool:
        """Release the lock. Return False if the store had ended the lease before.

        If the release at the end of a `with` block fails, the client goes on in the background, and this returns False.
        """
        self._give_up()
        released: bool = run(self._native.release())
        self._released |= released
        if released:
            self._warn_of_open_transaction()
        return released

    def __enter__(self) -> Lease:
        self._begin_block()
        if self._loss() is not None:
            self.__exit__(None, None, None)  # raises `Lost`
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        """Release the lock. Raise `Lost` if the lease ended before the block did."""
        if self._released:
            return
        if error is not None:
            self._disregard_transactions()
        try:
            loss, released = self._loss(), True
            if loss is None:
                try:
                    released = self.release()
                except Error as failure:
                    self._release_failed(failure, error)
            elif len(self.names) > 1:
                # The client may still hold the other locks.
                with contextlib.suppress(Error):
                    self.release()
        finally:
            self._native.abandon()  # the variable after `as` outlives the block
            self._give_up()
        broken_by = None
        if (loss or not released) and (error is None or self._is_own_loss(error)):
            with contextlib.suppress(Error):
                broken_by = run(self._native.broken_by())
        self._left(loss, released, error, broken_by)

    def proclaim(self, word: str) -> None:
        """Replace the leader value that observers see, if this process is the leader."""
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
        """Wait until the lease has ended, for at most `timeout`. Return False if it still lasts."""
        warn_of_blocked_loop(timeout)
        lost: bool = run(self._lease._native.lost(timeout))
        return lost


class Lock(BaseLock[Lease]):
    """A request for a lock: use it in a `with` statement, or call `acquire`.

    Several threads can use one request. Each entry takes a lease of its own. If a block can end in another thread
    than it began in, as a dependency of FastAPI can, or is in a generator, write `with request.acquire():`.
    """

    def acquire(self) -> Lease:
        """Take the lock. Raise `Busy` if another client holds it until the wait timeout expires.

        Keep the lease: the client releases the lock as soon as nothing refers to it.
        """
        call = self._begin()
        caller = current_caller()
        if caller.leases:
            self._warn_of_deadlock(caller)
        warn_of_blocked_loop(self._options.wait)
        return Lease(run(call), self, caller)

    def __enter__(self) -> Lease:
        lease = self.acquire().__enter__()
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
    """An election: one process leads, the others wait for their turn or watch. Made by `Locks.election`."""

    _request = Lock

    def leaders(self) -> Iterator[Leader | None]:
        """Yield the leader now, and then each change. None means that nobody leads.

        It raises `Unavailable` if the store stays unreachable for 10 s. You can ask again after an exception: the
        next value is then the present leader, even if that has not changed. Only `Invalid`, `Unsupported` and the
        error of a closed client end the iterator.
        """
        return Resuming(self._leaders)

    def _leaders(self) -> Generator[Leader | None, None, None]:
        watched = _native.leaders(self._client, self._name)
        while True:
            warn_of_blocked_loop(None)
            leader = run(watched.next())
            yield leader and Leader._of(json.loads(leader))


class Cell:
    """A small value that processes share, without a lock. Made by `Locks.cell`."""

    def __init__(self, client: _native.Client, name: str, ttl: Span | None) -> None:
        self._client = client
        self._name = name
        self._ttl = ttl

    def read(self) -> Any:
        """Return the value, or None if there is none."""
        value, _ = run(_native.read_cell(self._client, self._name))
        return value and json.loads(value)

    def update(self, change: Callable[[Any], Any]) -> Any:
        """Replace the value by `change(value)`, and return the new one. None removes it.

        If another client changes it first, `change` is called again with the newer value. If it raises,
        nothing changes.
        """
        pause = 0.0
        while True:
            value, seen = run(_native.read_cell(self._client, self._name))
            new = change(value and json.loads(value))
            text = None if new is None else encode_for_cell(new)
            if run(_native.set_cell(self._client, self._name, seen, text, self._ttl)):
                return new
            pause = min(0.02, pause + 0.0002)
            time.sleep(random.uniform(0, pause))

    def write(self, value: Any) -> None:
        """Replace the value, whatever it is. None removes it."""
        self.update(lambda _: value)


class Locks(Jobs[Lock]):
    """Locks on one store. Made by `fencepost.open`."""

    _request = Lock
    _lease = Lease

    @property
    def aio(self) -> aio.Locks:
        """The same locks for asyncio."""
        return aio.Locks(self._client)

    def election(self, name: str) -> Election:
        """Return the election `name`. Its leader holds the lock of that name."""
        return Election(self._client, name)

    def cell(self, name: str, *, ttl: Span | None = None) -> Cell:
        """Return the cell `name`, a value that processes share as JSON. It expires after `ttl`, if given."""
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
        payload: bytes | str | None = None,
        keep_for: Span | None = None,
        again: bool = False,
        ttl: Span | None = None,
        wait: Span | None = 0,
        max_hold: Span | None = None,
        labels: Mapping[str, str] | None = None,
    ) -> Any:
        """Do `work` once for `key`, and return its result. Every later call gets the same result and does nothing.

        The store keeps the result as JSON for `keep_for`, by default 24 hours. If the work raises, the key is free and
        the next call does it. While another client does the work, the call raises `Busy`, or waits if you set `wait`.
        `payload` is what the key stands for: the same key with another payload raises `Invalid`.
        `codec` converts a result that is no JSON value and converts it back, for instance `(str, Decimal)`.

        If the lease ends and another client finishes first, return its result, or raise `Lost` if that cannot be read.
        """
        warn_of_blocked_loop(wait)
        call = Once(self._client, key, payload, codec)
        chosen = options(ttl, wait, max_hold, labels)
        begun = run(_native.once(self._client, key, call.payload, keep_for, again, chosen))
        if not isinstance(begun, _native.Work):
            return call.decode(begun)
        return call.run(begun, work)

    def once_per(
        self, period: Span, name: str | None = None, *, name_from: NameFrom = None, retry_failed: bool = False
    ) -> OncePer:
        """Decorate a function that a timer starts on many hosts: the first call in each period runs it.

        The other calls return None. A failed run counts for the period, unless `retry_failed` is set. The function runs
        under a lock as with `exclusive`, and each name has its own period. Only a fixed name records its runs.
        """
        check_arguments('once_per("1h")', name, name_from, period)

        def decorate(function: Callable[Given, Result]) -> Callable[Given, Result | None]:
            if inspect.iscoroutinefunction(function):
                return self.aio.once_per(period, name, name_from=name_from, retry_failed=retry_failed)(function)  # type: ignore[return-value]
            naming = Naming(function, name, name_from)

            @functools.wraps(function)
            def run_if_due(*args: Given.args, **given: Given.kwargs) -> Result | None:
                title = naming.of_call(*args, **given)
                # Under the lock, so that no other call finds it due while this one works.
                try:
                    lease = self.lock(title, wait=0).acquire()
                except Busy:
                    if _celery.is_undone(title):
                        raise
                    return None
                with lease, as_current(lease):
                    turn = _turn(lease, _native.once_per(self._client, title, period))
                    if turn is None and (retry_failed or not _celery.is_undone(title)):
                        return None
                    _celery.note_begun(title)
                    recording = lease._native.record_run(period) if naming.is_fixed else None
                    try:
                        result = finished(function, function(*args, **given))
                    except BaseException as error:
                        if turn and retry_failed and not is_success(error):
                            with logging_errors():
                                run(turn.give_back())
                        if recording:
                            run(recording.finish(succeeded=is_success(error)))
                        raise
                    _celery.note_done(title)
                    if recording:
                        run(recording.finish(succeeded=True))
                    return result

            return naming.note(self._client, run_if_due)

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
    ) -> Callable[[Callable[Given, Result]], Callable[Given, Result]]:
        """Decorate a function that runs under a lock.

        The lock has the function's own name, or `name`, or a name from the arguments of each call: `name_from` is a
        template such as `"orders/{order.id}"`, or a function with the same parameters.
        `fencepost.current_lease()` returns the lease. If it is lost, a coroutine is cancelled and raises `Lost`.
        """
        check_arguments("exclusive()", name, name_from, ttl, wait, max_hold)

        def decorate(function: Callable[Given, Result]) -> Callable[Given, Result]:
            if inspect.iscoroutinefunction(function):
                chosen = self.aio.exclusive(
                    name, name_from=name_from, ttl=ttl, wait=wait, max_hold=max_hold, labels=labels
                )
                return chosen(function)  # type: ignore[return-value]
            naming = Naming(function, name, name_from)

            @functools.wraps(function)
            def run_alone(*args: Given.args, **given: Given.kwargs) -> Result:
                title = naming.of_call(*args, **given)
                lock = self.lock(title, ttl=ttl, wait=wait, max_hold=max_hold, labels=labels)
                with lock.acquire() as lease, as_current(lease):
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
        """Release everything that this client holds, and close its connections. The end of a `with` block does it.

        It cannot wait for the work of `aio.once(…, shield=True)`: await `locks.aio.close()` for that.
        """
        _shielded.warn_of_unfinished(self._client)
        run(self._client.close())

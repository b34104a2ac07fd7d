"""Locks for programs with threads."""

from __future__ import annotations

import contextlib
import functools
import inspect
import json
import random
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from types import TracebackType
from typing import TYPE_CHECKING, Any, TypeVar

from fencepost import _native, aio
from fencepost._base import (
    BaseElection,
    BaseLease,
    BaseLocks,
    Entries,
    Span,
    encode,
    encode_for_cell,
    finished,
    lock_name,
    logger,
    logging_errors,
    note_lock,
    options,
)
from fencepost._process import forward_log
from fencepost.errors import Busy, Error, Invalid, Unavailable
from fencepost.states import Leader, LockState

if TYPE_CHECKING:
    from typing_extensions import ParamSpec

    Given = ParamSpec("Given")

Result = TypeVar("Result")


def run(call: _native.Call) -> Any:
    """Wait for a call to the store, without the GIL."""
    forward_log()
    return call.wait()


class Lease(BaseLease):
    """A lock that this program holds, or has held.

    The client renews it, also while Python is busy. If you drop it, the client releases it in the background.
    """

    @property
    def lost(self) -> Loss:
        """The loss of the lease, as an event."""
        return Loss(self)

    def release(self) -> bool:
        """Release the lock. The answer is False if the store had ended the lease before.

        If the release at the end of a `with` block fails, the client goes on in the background, and this answers False.
        """
        released: bool = run(self._native.release())
        self._released |= released
        return released

    def __enter__(self) -> Lease:
        self._entered()
        if self._loss() is not None:
            self.__exit__(None, None, None)  # raises `Lost`
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        """Release the lock. Raise `Lost` if the lease ended before the block did."""
        if self._released:
            return
        try:
            loss, released = self._loss(), True
            if loss is None:
                with logging_errors(Unavailable if error is None else Error):
                    released = self.release()
            elif len(self.names) > 1:
                # The client may still hold the other locks.
                with contextlib.suppress(Error):
                    self.release()
        finally:
            self._native.abandon()  # the variable after `as` outlives the block
        self._left(loss, released, error)

    def proclaim(self, word: str) -> None:
        """Replace the word that all see who watch the election, if this process leads it."""
        run(self._native.proclaim(word))


class Loss:
    """The loss of a lease. Use it like a `threading.Event`."""

    def __init__(self, lease: Lease) -> None:
        self._lease = lease

    def is_set(self) -> bool:
        """Tell whether the lease has ended."""
        return self._lease._loss() is not None

    def wait(self, timeout: Span | None = None) -> bool:
        """Wait until the lease has ended, for at most `timeout`. The answer is False if it still lasts."""
        lost: bool = run(self._lease._native.lost(timeout))
        return lost


class Lock:
    """A request for a lock: use it in a `with` statement, or call `acquire`.

    Several threads can use one request. Each entry takes a lease of its own. If a block can end in another thread
    than it began in, as a dependency of FastAPI can, or is in a generator, write `with request.acquire():`.
    """

    def __init__(self, begin: Callable[[], _native.Call]) -> None:
        self._begin = begin
        self._entries: Entries[Lease] = Entries()

    def acquire(self) -> Lease:
        """Take the lock. Raise `Busy` if another client holds it until the waiting time ends.

        Keep the lease: the client releases the lock as soon as nothing refers to it.
        """
        return Lease(run(self._begin()))

    def __enter__(self) -> Lease:
        lease = self.acquire().__enter__()
        self._entries.push(threading.get_ident(), lease)
        return lease

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        """Release the lock. Raise `Lost` if the lease ended before the block did."""
        leases = self._entries.pop(threading.get_ident())
        if len(leases) == 1:
            # After an interrupt in here, an `ExitStack` keeps the lease until the garbage collector runs.
            return leases[0].__exit__(kind, error, at)
        with contextlib.ExitStack() as ends:
            for lease in leases:
                ends.callback(lease.__exit__, kind, error, at)


class Election(BaseElection[Lock]):
    """An election: one process leads, the others wait for their turn or watch. Made by `Locks.election`."""

    _request = Lock

    def leaders(self) -> Iterator[Leader | None]:
        """Yield the leader now, and then each change. None means that nobody leads."""
        watched = _native.leaders(self._client, self._name)
        while True:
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


class Locks(BaseLocks[Lock]):
    """Locks on one store. Made by `fencepost.open`."""

    _request = Lock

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

    def once(
        self,
        key: str,
        work: Callable[[], Result],
        *,
        payload: bytes | str | None = None,
        keep_for: Span | None = None,
        again: bool = False,
        ttl: Span | None = None,
        wait: Span | None = 0,
        max_hold: Span | None = None,
        labels: Mapping[str, str] | None = None,
    ) -> Result:
        """Do `work` once for `key`, and return its result. Every later call gets the same result and does nothing.

        The store keeps the result as JSON for `keep_for`, by default 24 hours. If the work raises, the key is free and
        the next call does it. While another client does the work, the call raises `Busy`, or waits if you set `wait`.
        `payload` is what the key stands for: the same key with another payload raises `Invalid`.
        """
        data = payload.encode() if isinstance(payload, str) else payload
        begun = run(_native.once(self._client, key, data, keep_for, again, options(ttl, wait, max_hold, labels)))
        if not isinstance(begun, _native.Work):
            kept: Result = json.loads(begun)
            return kept
        try:
            result = work()
            if inspect.isawaitable(result):
                raise Invalid("the work is a coroutine, which has not run; await `locks.aio.once` instead")
            if inspect.isgenerator(result) or inspect.isasyncgen(result):
                raise Invalid("the work is a generator, which has not run; return a list instead")
        except BaseException:
            run(begun.leave())
            raise
        try:
            text = encode(result)
        except Invalid as unfit:
            logger.warning("%s", unfit)
            text = None
        problem = run(begun.keep(text))
        if problem is not None:
            logger.warning("%s: %s", key, problem)
        return result if text is None else json.loads(text)

    def once_per(
        self, period: Span, name: str | None = None, *, retry_failed: bool = False
    ) -> Callable[[Callable[Given, Result]], Callable[Given, Result | None]]:
        """Decorate a function that a timer starts on many hosts: the first call in each period runs it.

        The other calls return None. `name` is the function's own name unless you set it. A failed run counts for the
        period, unless `retry_failed` is set. The function runs under the lock of that name.
        """

        def decorate(function: Callable[Given, Result]) -> Callable[Given, Result | None]:
            if inspect.iscoroutinefunction(function):
                return self.aio.once_per(period, name, retry_failed=retry_failed)(function)  # type: ignore[return-value]
            title = lock_name(name, function)

            @functools.wraps(function)
            def run_if_due(*args: Given.args, **given: Given.kwargs) -> Result | None:
                # Under the lock, so that no other call finds it due while this one works.
                try:
                    lease = self.lock(title, wait=0).acquire()
                except Busy:
                    return None
                with lease:
                    turn = run(_native.once_per(self._client, title, period))
                    if turn is None:
                        return None
                    try:
                        return finished(function, function(*args, **given))
                    except BaseException:
                        if retry_failed:
                            with logging_errors():
                                run(turn.give_back())
                        raise

            return note_lock(self._client, title, run_if_due)

        return decorate

    def exclusive(
        self,
        name: str | None = None,
        *,
        ttl: Span | None = None,
        wait: Span | None = None,
        max_hold: Span | None = None,
        labels: Mapping[str, str] | None = None,
    ) -> Callable[[Callable[Given, Result]], Callable[Given, Result]]:
        """Decorate a function that runs under a lock. `name` is the function's own name unless you set it."""
        if callable(name):
            raise Invalid("the decorator needs parentheses: write `exclusive()`")

        def decorate(function: Callable[Given, Result]) -> Callable[Given, Result]:
            title = lock_name(name, function)
            if inspect.iscoroutinefunction(function):
                chosen = self.aio.exclusive(title, ttl=ttl, wait=wait, max_hold=max_hold, labels=labels)
                return chosen(function)  # type: ignore[return-value]
            lock = self.lock(title, ttl=ttl, wait=wait, max_hold=max_hold, labels=labels)

            @functools.wraps(function)
            def run_alone(*args: Given.args, **given: Given.kwargs) -> Result:
                with lock.acquire():  # after an interrupt at a bad moment, `with lock` would keep the lease for ever
                    return finished(function, function(*args, **given))

            return note_lock(self._client, title, run_alone)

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
        """Release everything that this client holds, and close its connections. The end of a `with` block does it."""
        run(self._client.close())

"""What the classes for threads and those for asyncio have in common: the requests, and what a lease knows."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import json
import logging
import os
import sys
import threading
from collections.abc import AsyncIterator, Callable, Hashable, Iterable, Iterator, Mapping
from datetime import timedelta
from pathlib import Path
from typing import Generic, TypeVar, Union
from weakref import WeakKeyDictionary

from fencepost import _native
from fencepost.errors import Error, Invalid, Lost, Unsupported

logger = logging.getLogger("fencepost")

Span = Union[float, timedelta, str]
"""A time span: seconds, a timedelta, or a text such as "1m30s"."""

Held = TypeVar("Held", bound="BaseLease")
Request = TypeVar("Request")
Result = TypeVar("Result")
Wrapper = TypeVar("Wrapper")

_MANAGERS = (contextlib.AbstractContextManager, contextlib.AbstractAsyncContextManager)


class NoFence(Unsupported, AttributeError):
    """The store issues no fences, so the lease has no attribute `fence`."""


class BaseLease:
    """What a lease knows without asking the store."""

    def __init__(self, native: _native.Lease) -> None:
        self._native = native
        self._released = False
        self._has_block = False

    @property
    def names(self) -> list[str]:
        """The names of the locks, sorted."""
        return sorted(self._native.fences)

    @property
    def name(self) -> str:
        """The name of the lock; of several locks, the first one."""
        return self.names[0]

    @property
    def fence(self) -> int:
        """A number that rises with every grant of this lock. Send it with every write.

        On a store that issues no fences, the attribute does not exist, and the exception says why.
        """
        fence = self._native.fences[self.name]
        if fence is None:
            raise self._no_fence()
        return fence

    @property
    def fences(self) -> dict[str, int]:
        """The fence of each lock, for a lease of several locks."""
        fences = {name: fence for name, fence in self._native.fences.items() if fence is not None}
        if not fences:
            raise self._no_fence()
        return fences

    @property
    def slots(self) -> list[int]:
        """The numbers of the permits, from 0. No other holder has the same number at the same time."""
        return self._native.slots

    @property
    def term(self) -> int:
        """The term of a leader. It rises with each leader of the election."""
        term = self._native.term
        if term is None:
            raise Unsupported("this lease leads nothing, so it has no term", lock=self.name)
        return term

    @property
    def remaining(self) -> float | None:
        """Seconds until the lease ends without a renewal; None if the store does not expire leases."""
        return self._native.remaining()

    def check(self) -> None:
        """Raise `Lost` if the lease has ended, as far as the client knows."""
        self._native.check()

    def _loss(self) -> Lost | None:
        try:
            self._native.check()
        except Lost as loss:
            return loss
        return None

    def _entered(self) -> None:
        if self._released:
            raise Lost("the lease was released; acquire the lock again", lock=self.name)
        if self._has_block and self._loss() is None:
            raise Invalid("the lease is in a `with` block already, and this one would release it too early")
        self._has_block = True

    def _left(self, loss: Lost | None, released: bool, error: BaseException | None) -> None:
        """Report that the lease ended before its `with` block. An exception of the block comes first."""
        if loss is None and not released:
            loss = Lost("the lease ended during the work: another client may have held the lock", lock=self.name)
        if loss is None:
            return
        if error is None:
            raise loss
        logger.warning("%s", loss)

    def _no_fence(self) -> NoFence:
        why = self._native.no_fences
        if why is None:
            return NoFence("nobody has written under this lock yet, so a reader has no fence", lock=self.name)
        return NoFence(f"this store issues no fence: {why}; open the locks with fenced=True to notice it early")

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {', '.join(self.names)}>"


class Entries(Generic[Held]):
    """The leases of `with` blocks that use one request, each found again by the thread or task that entered."""

    # Re-entrant, since the garbage collector or a signal handler can end a block while this thread has it.
    _guard = threading.RLock()

    @classmethod
    def forked(cls) -> None:
        """Replace the guard, which another thread of the parent may have held."""
        cls._guard = threading.RLock()

    def __init__(self) -> None:
        self._entered: list[tuple[Hashable, Held]] = []
        self._strangers = 0

    def push(self, who: Hashable, lease: Held) -> None:
        with self._guard:
            self._entered.append((who, lease))

    def pop(self, who: Hashable) -> list[Held]:
        """Note that a block has ended, and return the leases to release now.

        A framework may end a block in another thread than the one that entered it. Then any of the leases can be that
        block's, so one more stays held until all blocks have ended.
        """
        with self._guard:
            mine = [place for place, (entered, _) in enumerate(self._entered) if entered == who]
            ended = [self._entered.pop(place) for place in mine[-1:]]
            self._strangers += not mine
            if self._strangers >= len(self._entered):
                ended, self._entered, self._strangers = ended + self._entered, [], 0
            return [lease for _, lease in ended]


os.register_at_fork(after_in_child=Entries.forked)


class ReadWrite(Generic[Request]):
    """A lock that many readers or one writer can hold. Made by `read_write`.

    Each thread or task is an owner, also one that `lease.run` starts: its writer waits for the reader of its parent.
    """

    def __init__(
        self, new_owner: Callable[[], _native.ReadWrite], request: Callable[[Callable[[], _native.Call]], Request]
    ) -> None:
        self._new_owner = new_owner
        self._owners: WeakKeyDictionary[object, _native.ReadWrite] = WeakKeyDictionary()
        self._request = request

    def _owner(self) -> _native.ReadWrite:
        task = None
        with contextlib.suppress(RuntimeError):  # no event loop runs
            task = asyncio.current_task()
        return self._owners.setdefault(task or threading.current_thread(), self._new_owner())

    def read(
        self,
        *,
        ttl: Span | None = None,
        wait: Span | None = None,
        max_hold: Span | None = None,
        labels: Mapping[str, str] | None = None,
    ) -> Request:
        """Ask for a reader, which shares the lock with other readers."""
        chosen = options(ttl, wait, max_hold, labels)
        return self._request(lambda: self._owner().read(chosen))

    def write(
        self,
        *,
        ttl: Span | None = None,
        wait: Span | None = None,
        max_hold: Span | None = None,
        labels: Mapping[str, str] | None = None,
    ) -> Request:
        """Ask for the writer, which holds the lock alone."""
        chosen = options(ttl, wait, max_hold, labels)
        return self._request(lambda: self._owner().write(chosen))


class BaseElection(Generic[Request]):
    """An election: one process leads, the others wait for their turn or watch. Made by `election`."""

    _request: Callable[[Callable[[], _native.Call]], Request]

    def __init__(self, client: _native.Client, name: str) -> None:
        self._client = client
        self._name = name

    def campaign(
        self,
        word: str = "",
        *,
        priority: int | None = None,
        ttl: Span | None = None,
        wait: Span | None = None,
        max_hold: Span | None = None,
        labels: Mapping[str, str] | None = None,
    ) -> Request:
        """Ask to lead. All who watch the election see `word`, for instance an address.

        When the leadership is free, the waiting candidate with the highest priority leads.
        """
        chosen = options(ttl, wait, max_hold, labels)
        return self._request(lambda: self._client.campaign(self._name, word, priority, chosen))


class BaseLocks(Generic[Request]):
    """The requests that locks for threads and for asyncio share.

    All requests take the same options:

    - `ttl`: how long the lease lasts without a renewal. The client renews it. The default is 30 s.
    - `wait`: how long to wait for the lock. 0 tries once; the default waits as long as it takes.
    - `max_hold`: the longest time that the lease may last, with all its renewals.
    - `labels`: texts that people see in listings.
    """

    _request: Callable[[Callable[[], _native.Call]], Request]

    def __init__(self, client: _native.Client) -> None:
        self._client = client

    def lock(
        self,
        name: str,
        *,
        ttl: Span | None = None,
        wait: Span | None = None,
        max_hold: Span | None = None,
        labels: Mapping[str, str] | None = None,
    ) -> Request:
        """Ask for the lock `name`."""
        chosen = options(ttl, wait, max_hold, labels)
        return self._request(lambda: self._client.lock(name, chosen))

    def read_write(self, name: str) -> ReadWrite[Request]:
        """Return the read-write lock `name`."""
        return ReadWrite(lambda: self._client.read_write(name), self._request)

    def semaphore(
        self,
        name: str,
        limit: int,
        *,
        permits: int = 1,
        ttl: Span | None = None,
        wait: Span | None = None,
        max_hold: Span | None = None,
        labels: Mapping[str, str] | None = None,
    ) -> Request:
        """Ask for `permits` of the `limit` permits that the semaphore `name` has."""
        chosen = options(ttl, wait, max_hold, labels)
        if not (0 <= limit < 2**32 and 0 <= permits < 2**32):
            raise Invalid(f"a semaphore cannot give {permits} of {limit} permits")
        return self._request(lambda: self._client.permits(name, limit, permits, chosen))

    def several(
        self,
        names: Iterable[str],
        *,
        ttl: Span | None = None,
        wait: Span | None = None,
        max_hold: Span | None = None,
        labels: Mapping[str, str] | None = None,
    ) -> Request:
        """Ask for several locks, all or none."""
        if isinstance(names, str):
            raise Invalid(f"{names!r} is one name, and each of its letters would be a lock; pass a list of names")
        wanted, chosen = list(names), options(ttl, wait, max_hold, labels)
        return self._request(lambda: self._client.several(wanted, chosen))


def options(
    ttl: Span | None, wait: Span | None, max_hold: Span | None, labels: Mapping[str, str] | None
) -> _native.Options:
    """Return the options of a request as the native part takes them."""
    return {"ttl": ttl, "wait": wait, "max_hold": max_hold, "labels": list((labels or {}).items())}


def encode(value: object) -> str:
    """Return a value as JSON that comes back as it was. Raise `Invalid` if there is none."""
    try:
        text = json.dumps(value, allow_nan=False)
        json.loads(text, parse_int=_whole_number)
    except (TypeError, ValueError) as problem:
        raise Invalid(f"the value cannot be stored as JSON: {problem}") from None
    return text


def encode_for_cell(value: object) -> str:
    """Return the same, but refuse keys that JSON turns into strings: the next update would not find them."""
    text, parts = encode(value), [value]
    while parts:
        part = parts.pop()
        if isinstance(part, dict):
            if not all(isinstance(key, str) for key in part):
                raise Invalid("a key in the value is not a string, and would come back as one; convert it with `str`")
            parts.extend(part.values())
        elif isinstance(part, (list, tuple)):
            parts.extend(part)
    return text


def _whole_number(digits: str) -> int:
    number = int(digits)
    if not -(2**63) <= number < 2**64:
        raise ValueError(f"{number} needs more than 64 bits; store it as a string")
    return number


@contextlib.contextmanager
def logging_errors(kind: type[Error] = Error) -> Iterator[None]:
    """Log these errors of a clean-up, so that they do not replace the outcome of the work."""
    try:
        yield
    except kind as error:
        logger.warning("%s", error)


def lock_name(name: str | None, function: Callable[..., object]) -> str:
    """Return the name of the lock of a decorated function. Raise `Invalid` if the function cannot have one."""
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise Invalid(
            f"{name_of(function)} is a generator, which would run without the lock; take the lock in its body"
        )
    if isinstance(function, (classmethod, staticmethod)):
        raise Invalid(f"write `@{type(function).__name__}` above this decorator")
    if name is None and not hasattr(function, "__qualname__"):
        raise Invalid(f"{type(function).__name__} objects have no name of their own; give the lock a name")
    if name is None and getattr(function, "__name__", None) == "<lambda>":
        raise Invalid("all lambdas would share one lock; give the lock a name")
    return name_of(function) if name is None else name


def note_lock(client: _native.Client, title: str, wrapper: Wrapper) -> Wrapper:
    """Note on a decorated function that it takes a lock. Raise `Invalid` if an inner decorator takes the same one."""
    # `functools.wraps` has copied the notes of the inner decorators.
    taken = vars(wrapper).get("_fencepost_locks", ())
    if (id(client), title) in taken:
        raise Invalid(
            f"two decorators take the lock {title!r}, so the function would never run; "
            "remove one of them, or give it another name"
        )
    vars(wrapper)["_fencepost_locks"] = (*taken, (id(client), title))
    return wrapper


def finished(function: Callable[..., object], result: Result) -> Result:
    """Return the result of a decorated function. Raise `Invalid` if its body runs only later."""
    body = inspect.unwrap(function)
    if inspect.isgeneratorfunction(body) or inspect.isasyncgenfunction(body):
        is_pending = inspect.isawaitable(result) or isinstance(result, (Iterator, AsyncIterator, *_MANAGERS))
    elif inspect.isgenerator(result):
        is_pending = getattr(body, "__name__", None) == "<lambda>"  # a `def` may have done its work before
    elif inspect.iscoroutinefunction(body):
        is_pending = inspect.isawaitable(result)
    else:
        is_pending = inspect.iscoroutine(result) or inspect.isasyncgen(result)
    if is_pending:
        if inspect.iscoroutine(result):
            result.close()
        raise Invalid(
            f"{name_of(function)} returns a coroutine or generator, which would run without the lock; "
            "take the lock in its body"
        )
    return result


def name_of(function: Callable[..., object]) -> str:
    """Return the name of a function, the same in each process that runs the same program."""
    module = function.__module__
    # A spawned child of multiprocessing runs the script under the second name.
    if module in ("__main__", "__mp_main__"):
        main = sys.modules[module]
        spec = getattr(main, "__spec__", None)
        module = spec.name if spec else Path(getattr(main, "__file__", module)).stem
    return f"{module}.{function.__qualname__}"

"""The requests that locks for threads and for asyncio have in common."""

from __future__ import annotations

import contextlib
import hashlib
import itertools
from collections.abc import Iterable, Mapping
from typing import Any, Generic, TypeVar
from weakref import WeakKeyDictionary

from fencepost import _native
from fencepost._locking.leases import BaseLock
from fencepost._runtime.callers import Share, current_caller, running
from fencepost._runtime.options import Options, Span, options
from fencepost.errors import Invalid

Request = TypeVar("Request", bound=BaseLock[Any])

_MAX_NAMES = 1000  # the limit of `several` in the Rust library


class ReadWrite(Generic[Request]):
    """A lock that either many readers or one writer can hold. Get it from `Locks.read_write`.

    Each thread or task is a separate owner, including a task that `lease.run` starts, so a writer there waits for a
    reader in its parent.
    """

    def __init__(self, client: _native.Client, name: str, request: type[Request]) -> None:
        self._client = client
        self._name = name
        self._owners: WeakKeyDictionary[object, _native.ReadWrite] = WeakKeyDictionary()
        self._request = request

    def _owner(self) -> _native.ReadWrite:
        return self._owners.setdefault(running(), _native.ReadWrite())

    def read(
        self,
        *,
        ttl: Span | None = None,
        wait: Span | None = None,
        max_hold: Span | None = None,
        labels: Mapping[str, str] | None = None,
        check_manually: bool = False,
    ) -> Request:
        """Request the lock for reading, which shares it with other readers. The options are those of `Locks.lock`.

        Don't nest readers: the inner one would queue behind any writer that is waiting for the outer one.
        """
        chosen = options(ttl, wait, max_hold, labels)
        return self._request(
            self._client,
            (self._name,),
            chosen,
            lambda chosen: self._client.read(self._owner(), self._name, chosen),
            Share("shared"),
            check_manually=check_manually,
        )

    def write(
        self,
        *,
        ttl: Span | None = None,
        wait: Span | None = None,
        max_hold: Span | None = None,
        labels: Mapping[str, str] | None = None,
        in_transaction: bool = False,
        check_manually: bool = False,
    ) -> Request:
        """Request the lock for writing, which excludes everybody else. The options are those of `Locks.lock`."""
        chosen = options(ttl, wait, max_hold, labels)
        return self._request(
            self._client,
            (self._name,),
            chosen,
            lambda chosen: self._client.write(self._owner(), self._name, chosen),
            in_transaction=in_transaction,
            check_manually=check_manually,
        )


class BaseElection(Generic[Request]):
    """An election: one process leads, the others wait for their turn or watch. Made by `election`."""

    _request: type[Request]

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
        in_transaction: bool = False,
        check_manually: bool = False,
    ) -> Request:
        """Request the leadership. Use the result like a lock: you lead for as long as you hold it.

        `word` is the leader value that observers see, such as your address. When the leadership becomes free, it goes
        to the waiting candidate with the highest `priority`. The other options are those of `Locks.lock`.
        """
        chosen = options(ttl, wait, max_hold, labels)
        return self._request(
            self._client,
            (self._name,),
            chosen,
            lambda chosen: self._client.campaign(self._name, word, priority, chosen),
            in_transaction=in_transaction,
            check_manually=check_manually,
        )


class BaseLocks(Generic[Request]):
    """The requests that locks for threads and for asyncio share."""

    _request: type[Request]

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
        in_transaction: bool = False,
        check_manually: bool = False,
    ) -> Request:
        """Request the lock `name`, which only one holder can have at a time. Use the result in a `with` statement.

        - `ttl`: how long the lock outlives a holder that has stopped renewing it, by default 30 s. The client renews it
          for you, so your work can take longer.
        - `wait`: how long to wait for the lock before raising `Busy`. 0 tries once, and the default is no limit.
        - `max_hold`: how long the lease may last with all its renewals. Set it so that work that hangs cannot keep the
          lock for ever.
        - `labels`: strings that other people see when they list the holders, such as a request id.
        - `in_transaction`: set it if the lock protects no rows, such as a lock around a file. Otherwise it stays
          held until the writes of its work have committed, and raises `Invalid` inside Django's `atomic`.
        - `check_manually`: set it if an `async with` block must not be cancelled when the lease is lost. As in a
          thread, the block then runs to its end and raises `Lost` there, unless you call `lease.check()` earlier.

        A duration can be a number of seconds, a `timedelta`, or a string such as "1m30s".
        """
        chosen = options(ttl, wait, max_hold, labels)
        return self._request(
            self._client,
            (name,),
            chosen,
            lambda chosen: self._client.lock(name, chosen),
            in_transaction=in_transaction,
            check_manually=check_manually,
        )

    def reentrant(
        self,
        name: str,
        *,
        ttl: Span | None = None,
        wait: Span | None = None,
        in_transaction: bool = False,
        check_manually: bool = False,
    ) -> Request:
        """Request a lock that the same thread or task can take again while it holds it, like a `threading.RLock`.

        All entries share the fence and the TTL of the first, and the last one to leave releases the lock.
        """
        chosen = options(ttl, wait, None, None)

        def enter(chosen: Options) -> _native.Call:
            return self._client.enter(current_caller().reentrant(self._client, name), name, chosen)

        return self._request(
            self._client,
            (name,),
            chosen,
            enter,
            Share("reentrant"),
            in_transaction=in_transaction,
            check_manually=check_manually,
        )

    def read_write(self, name: str) -> ReadWrite[Request]:
        """Return the read-write lock `name`, for data that many may read at once but only one may change."""
        return ReadWrite(self._client, name, self._request)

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
        in_transaction: bool = False,
        check_manually: bool = False,
    ) -> Request:
        """Request permits of a semaphore, which lets up to `limit` holders work at once across all your processes.

        Use it to cap the load on something that they share, such as an API. A heavy job can take several `permits`. All
        clients must pass the same `limit`, and the other options are those of `lock`.
        """
        chosen = options(ttl, wait, max_hold, labels)
        if not (0 <= limit < 2**32 and 0 <= permits < 2**32):
            raise Invalid(f"a semaphore cannot give {permits} of {limit} permits; both must be positive")
        share = Share("permits", permits, limit)
        return self._request(
            self._client,
            (name,),
            chosen,
            lambda chosen: self._client.permits(name, limit, permits, chosen),
            share,
            in_transaction=in_transaction,
            check_manually=check_manually,
        )

    def several(
        self,
        names: Iterable[str],
        *,
        ttl: Span | None = None,
        wait: Span | None = None,
        max_hold: Span | None = None,
        labels: Mapping[str, str] | None = None,
        in_transaction: bool = False,
        check_manually: bool = False,
    ) -> Request:
        """Request several locks together, such as both accounts of a transfer. You get all of them or none.

        Unlike nested `lock` blocks, two such requests cannot deadlock each other. The options are those of `lock`.
        """
        if isinstance(names, str):
            raise Invalid(f"{names!r} is one name, and each of its letters would be a lock; pass a list of names")
        wanted = list(itertools.islice(names, _MAX_NAMES + 1))  # enough to refuse an endless iterable
        chosen = options(ttl, wait, max_hold, labels)
        return self._request(
            self._client,
            wanted,
            chosen,
            lambda chosen: self._client.several(wanted, chosen),
            in_transaction=in_transaction,
            check_manually=check_manually,
        )


def valid_name(foreign: bytes) -> str:
    """Return the name of the lock for another library's key or path: the same, or a hash if that is not valid."""
    with contextlib.suppress(UnicodeDecodeError):
        if _native.is_lock_name(foreign.decode()):
            return foreign.decode()
    return f"sha256/{hashlib.sha256(foreign).hexdigest()}"

"""Locks for asyncio."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import inspect
import json
import random
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Coroutine, Mapping, Sequence
from types import TracebackType
from typing import TYPE_CHECKING, Any, TypeVar, overload

from fencepost import _celery, _native, _shielded
from fencepost._aio_jobs import Jobs, until_lost
from fencepost._callers import current_caller
from fencepost._calls import run_async as run
from fencepost._decorators import NameFrom, Naming, check_arguments, is_success
from fencepost._leases import BaseLease, BaseLock, logging_errors
from fencepost._once import Once
from fencepost._options import Span, options
from fencepost._process import opens
from fencepost._requests import BaseElection
from fencepost._resuming import AsyncResuming
from fencepost._tasks import until_ended
from fencepost._values import AioOnceOptions, Codec, Plain, encode_for_cell
from fencepost.errors import Busy, Error, Lost
from fencepost.states import Leader, LockState

if TYPE_CHECKING:
    from typing_extensions import ParamSpec, Unpack

    Given = ParamSpec("Given")

Result = TypeVar("Result")


class Lease(BaseLease):
    """A lock that this program holds, or has held.

    The client renews it, also while the event loop is busy. If you drop it, the client warns and releases it.
    """

    @property
    def lost(self) -> Loss:
        """The loss of the lease, as an event."""
        return Loss(self)

    async def release(self) -> bool:
        """Release the lock. Return False if the store had ended the lease before.

        If the release at the end of a `with` block fails, the client goes on in the background, and this returns False.
        """
        self._give_up()
        released: bool = await run(self._native.release())
        self._released |= released
        if released:
            self._warn_of_open_transaction()
        return released

    async def run(self, work: Awaitable[Result]) -> Result:
        """Do the work, and cancel it if the lease is lost: then raise `Lost`.

        With `max_hold`, it cancels the work a little earlier, so that the work stops while the lock is still held.
        When the call ends, the work has stopped, also if the task that called was cancelled.
        The work can enter the re-entrant locks of that task.
        """
        if inspect.iscoroutine(work) and self._loss() is not None:
            work.close()  # an eager task would start the work before the check below
            self.check()
        working = current_caller().delegate(work)
        lost = asyncio.ensure_future(self.lost.wait(self._time_for_work()))
        try:
            self.check()  # the work has not begun yet
            await asyncio.wait((working, lost), return_when=asyncio.FIRST_COMPLETED)
            if not working.done():
                lost.result()
                raise self._why_cancelled()
            return await working
        finally:
            working.cancel()
            lost.cancel()
            await until_ended(working, lost)

    async def __aenter__(self) -> Lease:
        self._begin_block()
        if self._loss() is not None:
            await self.__aexit__(None, None, None)  # raises `Lost`
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None
    ) -> None:
        """Release the lock. Raise `Lost` if the lease ended before the block did."""
        if self._released:
            return
        if error is not None:
            self._disregard_transactions()
        loss, released = self._loss(), True
        try:
            if loss is None:
                try:
                    released = await self.release()
                except Error as failure:
                    self._release_failed(failure, error)
            elif len(self.names) > 1:
                # The client may still hold the other locks.
                with contextlib.suppress(Error):
                    await self.release()
        finally:
            self._native.abandon()  # the variable after `as` outlives the block
            self._give_up()
        broken_by = None
        if (loss or not released) and (error is None or self._is_own_loss(error)):
            with contextlib.suppress(Error):
                broken_by = await run(self._native.broken_by())
        self._left(loss, released, error, broken_by)

    async def proclaim(self, word: str) -> None:
        """Replace the leader value that observers see, if this process is the leader."""
        await run(self._native.proclaim(word))


class Loss:
    """The loss of a lease. Use it like an `asyncio.Event`."""

    def __init__(self, lease: Lease) -> None:
        self._lease = lease

    def is_set(self) -> bool:
        """Return whether the lease has ended."""
        return self._lease._loss() is not None

    def __bool__(self) -> bool:
        """The same as `is_set`, for `while not lease.lost:`."""
        return self.is_set()

    async def wait(self, timeout: Span | None = None) -> bool:
        """Wait until the lease has ended, for at most `timeout`. Return False if it still lasts."""
        lost: bool = await run(self._lease._native.lost(timeout))
        return lost


class Lock(BaseLock[Lease]):
    """A request for a lock: use it in an `async with` statement, or await `acquire`.

    Several tasks can use one request. Each entry takes a lease of its own. In an asynchronous generator, write
    `async with await request.acquire():`.
    """

    async def acquire(self) -> Lease:
        """Take the lock. Raise `Busy` if another client holds it until the wait timeout expires.

        Keep the lease: the client releases the lock as soon as nothing refers to it.
        """
        call = self._begin()
        caller = current_caller()
        if caller.leases:
            self._warn_of_deadlock(caller)
        return Lease(await run(call), self, caller)

    async def __aenter__(self) -> Lease:
        lease = await (await self.acquire()).__aenter__()
        self._push(lease)
        return lease

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None
    ) -> None:
        """Release the lock. Raise `Lost` if the lease ended before the block did."""
        async with contextlib.AsyncExitStack() as ends:
            for lease in self._pop():
                ends.push_async_callback(lease.__aexit__, kind, error, at)

    if not TYPE_CHECKING:  # type checkers must go on rejecting `with`

        def __enter__(self, *_):
            raise TypeError("this lock is for asyncio; write `async with`")

        __exit__ = __enter__


async def _turn(lease: Lease, claim: _native.Call) -> _native.Turn | None:
    """Claim the turn of a period. Give it back if the task is cancelled or the lease is lost meanwhile."""
    claiming: asyncio.Future[_native.Turn | None] = asyncio.ensure_future(run(claim))
    try:
        turn = await asyncio.shield(claiming)
        lease.check()
        return turn
    except (asyncio.CancelledError, Lost):
        with logging_errors():
            if turn := await claiming:
                await run(turn.give_back())
        raise


class Election(BaseElection[Lock]):
    """An election: one process leads, the others wait for their turn or watch. Made by `Locks.election`."""

    _request = Lock

    def leaders(self) -> AsyncIterator[Leader | None]:
        """Yield the leader now, and then each change. None means that nobody leads.

        It raises `Unavailable` if the store stays unreachable for 10 s. You can ask again after an error or a timeout:
        the next value is then the present leader, even if that has not changed. Only `Invalid`, `Unsupported` and the
        error of a closed client end the iterator.
        """
        return AsyncResuming(self._leaders)

    async def _leaders(self) -> AsyncGenerator[Leader | None, None]:
        watched = _native.leaders(self._client, self._name)
        while True:
            leader = await run(watched.next())
            yield leader and Leader._of(json.loads(leader))


class Cell:
    """A small value that processes share, without a lock. Made by `Locks.cell`."""

    def __init__(self, client: _native.Client, name: str, ttl: Span | None) -> None:
        self._client = client
        self._name = name
        self._ttl = ttl

    async def read(self) -> Any:
        """Return the value, or None if there is none."""
        value, _ = await run(_native.read_cell(self._client, self._name))
        return value and json.loads(value)

    async def update(self, change: Callable[[Any], Any]) -> Any:
        """Replace the value by `change(value)`, and return the new one. None removes it.

        If another client changes it first, `change` is called again with the newer value. If it raises,
        nothing changes.
        """
        pause = 0.0
        while True:
            value, seen = await run(_native.read_cell(self._client, self._name))
            new = change(value and json.loads(value))
            text = None if new is None else encode_for_cell(new)
            if await run(_native.set_cell(self._client, self._name, seen, text, self._ttl)):
                return new
            pause = min(0.02, pause + 0.0002)
            await asyncio.sleep(random.uniform(0, pause))

    async def write(self, value: Any) -> None:
        """Replace the value, whatever it is. None removes it."""
        await self.update(lambda _: value)


class Locks(Jobs[Lock]):
    """Locks on one store. Made by `fencepost.aio.open`, and the attribute `aio` of other locks."""

    _request = Lock
    _lease = Lease

    def election(self, name: str) -> Election:
        """Return the election `name`. Its leader holds the lock of that name."""
        return Election(self._client, name)

    def cell(self, name: str, *, ttl: Span | None = None) -> Cell:
        """Return the cell `name`, a value that processes share as JSON. It expires after `ttl`, if given."""
        return Cell(self._client, name, ttl)

    @overload
    async def once(
        self,
        key: str,
        work: Callable[[], Awaitable[Result]],
        *,
        codec: Codec[Result],
        **options: Unpack[AioOnceOptions],
    ) -> Result: ...
    @overload
    async def once(
        self, key: str, work: Callable[[], Awaitable[Plain]], **options: Unpack[AioOnceOptions]
    ) -> Plain: ...
    @overload
    async def once(self, key: str, work: Callable[[], Awaitable[object]], **options: Unpack[AioOnceOptions]) -> Any: ...
    async def once(
        self,
        key: str,
        work: Callable[[], Awaitable[object]],
        *,
        codec: Codec[Any] | None = None,
        payload: bytes | str | None = None,
        keep_for: Span | None = None,
        again: bool = False,
        shield: bool = False,
        ttl: Span | None = None,
        wait: Span | None = 0,
        max_hold: Span | None = None,
        labels: Mapping[str, str] | None = None,
    ) -> Any:
        """Do `work` once for `key`, and return its result. Every later call gets the same result and does nothing.

        The store keeps the result as JSON for `keep_for`, by default 24 hours. If the work raises, the key is free and
        the next call does it. While another client does the work, the call raises `Busy`, or waits if you set `wait`.
        `payload` is the request that the key identifies: the same key with another payload raises `Invalid`.
        `codec` converts a result that is no JSON value and converts it back, for instance `(str, Decimal)`.

        Cancelling the call cancels the work and frees the key, so a retry does the work again. With `shield`, work that
        has begun goes on in a task of its own, and `close` waits for it. Use that in a web handler. Such work must not
        use anything that ends with its caller, such as the request's database session: open its own instead. Below a
        sync-only middleware of Django, the ORM needs the caller's thread, so a cancelled call waits for the work.

        If the lease ends and another client finishes first, return its result, or raise `Lost` if that cannot be read.
        """
        call = Once(self._client, key, payload, codec)
        chosen = options(ttl, wait, max_hold, labels)
        begun = await run(_native.once(self._client, key, call.payload, keep_for, again, chosen))
        if not isinstance(begun, _native.Work):
            return call.decode(begun)
        return await (call.run_shielded(begun, work) if shield else call.run_async(begun, work))

    def once_per(
        self, period: Span, name: str | None = None, *, name_from: NameFrom = None, retry_failed: bool = False
    ) -> Callable[[Callable[Given, Awaitable[Result]]], Callable[Given, Coroutine[Any, Any, Result | None]]]:
        """Decorate a coroutine function that a timer starts on many hosts: the first call in each period runs it.

        The other calls return None. A failed run counts for the period, unless `retry_failed` is set. The function runs
        under a lock as with `exclusive`, and each name has its own period. Only a fixed name records its runs.
        """
        check_arguments('once_per("1h")', name, name_from, period)

        def decorate(
            function: Callable[Given, Awaitable[Result]],
        ) -> Callable[Given, Coroutine[Any, Any, Result | None]]:
            naming = Naming(function, name, name_from)

            @functools.wraps(function)
            async def run_if_due(*args: Given.args, **given: Given.kwargs) -> Result | None:
                title = naming.of_call(*args, **given)
                # The call claims its turn under the lock, so no other call can start while this one works.
                try:
                    lease = await self.lock(title, wait=0).acquire()
                except Busy:
                    if _celery.is_undone(title):
                        raise
                    return None
                async with lease:
                    turn = await _turn(lease, _native.once_per(self._client, title, period))
                    if turn is None and (retry_failed or not _celery.is_undone(title)):
                        return None
                    _celery.note_begun(title)
                    recording = lease._native.record_run(period) if naming.is_fixed else None
                    try:
                        result = await until_lost(lease, functools.partial(function, *args, **given))
                    except BaseException as error:
                        if turn and retry_failed and not is_success(error):
                            with logging_errors():
                                await run(turn.give_back())
                        if recording:
                            await run(recording.finish(succeeded=is_success(error)))
                        raise
                    _celery.note_done(title)
                    if recording:
                        await run(recording.finish(succeeded=True))
                    return result

            return naming.note(self._client, run_if_due)

        return decorate

    def exclusive(
        self,
        name: str | None = None,
        *,
        name_from: NameFrom = None,
        ttl: Span | None = None,
        wait: Span | None = None,
        max_hold: Span | None = None,
        labels: Mapping[str, str] | None = None,
    ) -> Callable[[Callable[Given, Awaitable[Result]]], Callable[Given, Coroutine[Any, Any, Result]]]:
        """Decorate a coroutine function that runs under a lock.

        The lock has the function's own name, or `name`, or a name from the arguments of each call: `name_from` is a
        template such as `"orders/{order.id}"`, or a function with the same parameters.
        `fencepost.current_lease()` returns the lease. If it is lost, a coroutine is cancelled and raises `Lost`.
        """
        check_arguments("exclusive()", name, name_from, ttl, wait, max_hold)

        def decorate(function: Callable[Given, Awaitable[Result]]) -> Callable[Given, Coroutine[Any, Any, Result]]:
            naming = Naming(function, name, name_from)

            @functools.wraps(function)
            async def run_alone(*args: Given.args, **given: Given.kwargs) -> Result:
                title = naming.of_call(*args, **given)
                lock = self.lock(title, ttl=ttl, wait=wait, max_hold=max_hold, labels=labels)
                async with await lock.acquire() as lease:
                    return await until_lost(lease, functools.partial(function, *args, **given))

            return naming.note(self._client, run_alone)

        return decorate

    async def states(self) -> list[LockState]:
        """Return all locks that somebody holds or waits for."""
        return [LockState._of(state) for state in json.loads(await run(self._client.inspect(None)))]

    async def state(self, name: str) -> LockState:
        """Return who holds the lock `name`, and who waits for it."""
        found = json.loads(await run(self._client.inspect(name)))
        return LockState._of(found[0]) if found else LockState(name, (), ())

    async def __aenter__(self) -> Locks:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None
    ) -> None:
        await self.close()

    async def close(self, *, stop_timeout: Span = 20) -> None:
        """Release everything that this client holds, and close its connections. An `async with` block does it.

        It first waits up to `stop_timeout` for the work of `once(…, shield=True)`, and then cancels the rest of that.
        Meanwhile, a call that would begin such work raises `Unavailable`. A cancellation ends only the wait.
        """
        await _shielded.close(self._client, _native.seconds(stop_timeout))


async def open(
    url: str = "default",
    *,
    namespace: str | None = None,
    fenced: bool = False,
    takeover: bool = True,
    password: str | Callable[[], str] | None = None,
    wait: Span | None = 0,
    metric_groups: Sequence[str] = (),
) -> Locks:
    """Open the store that `url` names, like `fencepost.open`."""
    client = _native.Client(url, namespace, fenced, takeover, password, metric_groups)
    opens(client)
    await run(client.connect(wait))
    return Locks(client)

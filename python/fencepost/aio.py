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
    """A lock that you have acquired. The client renews it in the background until you release it.

    Renewals continue even while your own code keeps Python busy. Keep a reference to the lease, because the client
    releases one that nothing refers to, and warns about it.
    """

    @property
    def lost(self) -> Loss:
        """An event that is set when the lease ends. You can wait for it, or loop `while not lease.lost:`."""
        return Loss(self)

    async def release(self) -> bool:
        """Release the lock, so that the next waiter gets it. Return False if the lease had already ended.

        If the release at the end of a `with` block has failed, the client keeps trying in the background, and a later
        call returns False.
        """
        self._give_up()
        released: bool = await run(self._native.release())
        self._released |= released
        if released:
            self._warn_of_open_transaction()
        return released

    async def run(self, work: Awaitable[Result]) -> Result:
        """Await `work` and return its result. If the lease is lost meanwhile, cancel the work and raise `Lost`.

        With `max_hold`, the work is cancelled a little early, so that it stops while the lock is still held. The work
        has always stopped when this call ends, even if the calling task was cancelled. It counts as part of that task,
        so it can enter the task's re-entrant locks.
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
        self._report_loss(loss, released, error, broken_by)

    async def proclaim(self, word: str) -> None:
        """As the leader of an election, change the value that observers see, such as your address."""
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
        """Wait until the lease ends and return True, or return False if it is still held after `timeout`."""
        lost: bool = await run(self._lease._native.lost(timeout))
        return lost


class Lock(BaseLock[Lease]):
    """A request for a lock, which does nothing until you use it in an `async with` statement or await `acquire`.

    Tasks can share a request, since each block takes its own lease. In an asynchronous generator, write `async with
    await request.acquire():` instead.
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
    """Chooses one leader among your processes. Get it from `Locks.election`.

    Call `campaign` to become the leader, or `leaders` to find out who is. If you only want to run a function on the
    leader, `Locks.lead` is simpler, since it also campaigns again after a loss.
    """

    _request = Lock

    def leaders(self) -> AsyncIterator[Leader | None]:
        """Yield the present leader and then each change, or None while nobody leads.

        The iterator raises `Unavailable` if the store stays unreachable for 10 s. You can keep using it after an
        exception or a timeout, and it then yields the present leader even if that has not changed. It ends only after
        `Invalid`, `Unsupported`, or the error of a closed client.
        """
        return AsyncResuming(self._leaders)

    async def _leaders(self) -> AsyncGenerator[Leader | None, None]:
        watched = _native.leaders(self._client, self._name)
        while True:
            leader = await run(watched.next())
            yield leader and Leader._of(json.loads(leader))


class Cell:
    """A small JSON value, such as a counter, that your processes share without a lock. Get it from `Locks.cell`."""

    def __init__(self, client: _native.Client, name: str, ttl: Span | None) -> None:
        self._client = client
        self._name = name
        self._ttl = ttl

    async def read(self) -> Any:
        """Return the value, or None if there is none."""
        value, _ = await run(_native.read_cell(self._client, self._name))
        return value and json.loads(value)

    async def update(self, change: Callable[[Any], Any]) -> Any:
        """Atomically replace the value with `change(value)`, and return the new value.

        `change` gets None if the cell is empty, and can return None to empty it. If another client writes in between,
        `change` is called again with the newer value, so it should have no side effects. If it raises, the cell stays
        as it is.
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
        """Overwrite the value, or remove it by passing None. If the new value depends on the old one, use `update`."""
        await self.update(lambda _: value)


class Locks(Jobs[Lock]):
    """Your connection to a store, for asyncio. Get it from `fencepost.aio.open`, or as `locks.aio`."""

    _request = Lock
    _lease = Lease

    def election(self, name: str) -> Election:
        """Return the election `name`, in which one process leads at a time. The leader holds the lock of that name."""
        return Election(self._client, name)

    def cell(self, name: str, *, ttl: Span | None = None) -> Cell:
        """Return the cell `name`, a small JSON value that all your processes share. It expires after `ttl`, if set."""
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
        payload: object = None,
        keep_for: Span | None = None,
        again: bool = False,
        shield: bool = False,
        ttl: Span | None = None,
        wait: Span | None = 0,
        max_hold: Span | None = None,
        labels: Mapping[str, str] | None = None,
    ) -> Any:
        """Do `work` once for `key`, and give its result to every later call with that key.

        Use it for requests that may be repeated, such as payments. Put the account into the key, or two customers who
        choose the same key would share a result. If the work raises or its process dies, the next call does it again,
        so each of its steps must be safe to repeat.

        - `payload`: the request that the key stands for. A call with the same key and another payload raises
          `Invalid` with `key_reused` set.
        - `keep_for`: how long the store keeps the result, by default 24 hours.
        - `codec`: two functions that convert the result to a JSON value and back, such as `(str, Decimal)`.
        - `wait`: how long to wait if another client is doing the work. By default, the call raises `Busy` at once.
        - `again`: do the work even if there is a result, and replace that.

        If the lease ends during the work and another client finishes first, the call returns that client's result, or
        raises `Lost` if it cannot read it. An error about this call's key or store has an `http_status` to answer with.

        Cancelling the call cancels the work, so a retry does it again. In a web handler, set `shield`: work that has
        begun then continues in its own task, and `close` waits for it. Such work must open its own database session,
        because the request's session ends with the request. Below a sync-only Django middleware, the ORM needs the
        caller's thread, so there a cancelled call waits for the work.
        """
        call = Once(self._client, key, payload, codec)
        call.warn_of_deadlock(wait)
        chosen = options(ttl, wait, max_hold, labels)
        with call.beginning():
            begun = await run(_native.once(self._client, key, call.payload, keep_for, again, chosen))
        if not isinstance(begun, _native.Work):
            return call.decode(begun)
        return await (call.run_shielded(begun, work) if shield else call.run_async(begun, work))

    def once_per(
        self, period: Span, name: str | None = None, *, name_from: NameFrom = None, retry_failed: bool = False
    ) -> Callable[[Callable[Given, Awaitable[Result]]], Callable[Given, Coroutine[Any, Any, Result | None]]]:
        """Decorate a function so that it runs at most once in each `period`, however many hosts call it.

        Use it when every host has a timer for the same job, and make the period a little shorter than the timer's
        interval. The first call in a period runs the function, and the others return None. A failed run uses up the
        period too, unless you set `retry_failed`.

        The function runs under a lock that is named as with `exclusive`, and each name has its own period, so a
        function with parameters needs `name` or `name_from`. Runs are recorded for `fencepost jobs` only if the name
        doesn't depend on the arguments.
        """
        check_arguments('once_per("1h")', name, name_from, period)

        def decorate(
            function: Callable[Given, Awaitable[Result]],
        ) -> Callable[Given, Coroutine[Any, Any, Result | None]]:
            naming = Naming.of_job(function, name, name_from)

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
                    # A Celery retry needs no turn if its own failed attempt has used up the period.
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
        """Decorate a function so that only one call runs at a time, across all your processes.

        The lock is named after the function and its module, unless you pass `name`, as you must in a script. To lock
        something that depends on the arguments, pass `name_from`: either a template such as `"orders/{order.id}"`, or a
        function with the same parameters. The other options are those of `lock`.

        Inside the function, `fencepost.current_lease()` returns the lease. If it is lost, a coroutine is cancelled and
        the call raises `Lost`.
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
        """Release all locks of this client and close its connections, as the end of an `async with` block does.

        It first waits up to `stop_timeout` for the work of `once(…, shield=True)`, and then cancels what is still
        running. Meanwhile, a call that would begin such work raises `Unavailable`. If you cancel `close`, it stops
        waiting but still closes the client.
        """
        await _shielded.close(self._client, _native.seconds(stop_timeout))


async def open(
    url: str = "default",
    *,
    namespace: str | None = None,
    fenced: bool = False,
    takeover: bool | None = None,
    password: str | Callable[[], str] | None = None,
    wait: Span | None = 0,
    metric_groups: Sequence[str] = (),
) -> Locks:
    """Connect to a store without blocking the event loop. The arguments are those of `fencepost.open`."""
    client = _native.Client(url, namespace, fenced, takeover, password, metric_groups)
    opens(client)
    await run(client.connect(wait))
    return Locks(client)

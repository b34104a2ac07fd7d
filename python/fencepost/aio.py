"""Locks for asyncio."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import inspect
import json
import random
import sys
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Coroutine, Mapping, Sequence
from types import TracebackType
from typing import TYPE_CHECKING, Any, TypeVar, cast, overload

from fencepost import _native
from fencepost._checks.deadlocks import entering_frames, is_generator
from fencepost._checks.open_transactions import prepare_checks
from fencepost._frameworks import watch_frameworks
from fencepost._jobs import celery_retries
from fencepost._jobs.with_asyncio import Jobs, until_lost
from fencepost._locking.decorators import NameFrom, Naming, check_arguments, is_success
from fencepost._locking.leases import BaseLease, BaseLock, logging_errors
from fencepost._locking.lock_requests import BaseElection
from fencepost._locking.own_tasks import delegate
from fencepost._locking.reentry import Reentry
from fencepost._locking.stopping import Stopper
from fencepost._once import shielded_work
from fencepost._once.claimed_keys import Once
from fencepost._once.json_values import EMPTY, AioOnceOptions, Codec, Plain, encode_for_cell
from fencepost._runtime.callers import current_caller, running
from fencepost._runtime.native_calls import run_async as run
from fencepost._runtime.options import Span, options
from fencepost._runtime.process import opens
from fencepost._runtime.resuming import AsyncResuming
from fencepost._runtime.tasks import until_ended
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

    _stopper: Stopper | None = None

    @property
    def lost(self) -> Loss:
        """An event that is set when the lease ends. You can wait for it, or loop `while not lease.lost:`."""
        return Loss(self)

    async def release(self) -> bool:
        """Release the lock, so that the next waiter gets it. Raise `Lost` if the lease had already ended.

        A loss is raised only once, so this returns False if `check` has reported it, or if you release a second time.
        """
        if self._is_left_to_keeper:
            return False
        if not self._is_in_use:
            return await self._release()
        error, loss = self._error_of_work(), self._loss()
        if self._stays_held(error):
            return True
        if loss is None and await self._release():
            if error is None:
                self._check_committable()
            return True
        await self._drop(loss)
        if self._is_news(error):
            self._report_loss(loss, None, await self._broken_by())
        return False

    async def _release(self) -> bool:
        self._give_up()
        released: bool = await run(self._native.release())
        self._released |= released
        return released

    async def _drop(self, loss: Lost | None) -> None:
        """Leave what is still held to the client. After the loss of one of several locks, release the others first."""
        try:
            if loss and len(self.names) > 1:
                with contextlib.suppress(Error):
                    await self._release()
        finally:
            self._native.abandon()  # the program may keep this object
            self._give_up()

    async def _broken_by(self) -> str | None:
        with contextlib.suppress(Error):
            return cast("str | None", await run(self._native.broken_by()))
        return None

    async def run(self, work: Awaitable[Result]) -> Result:
        """Await `work` and return its result. If the lease is lost meanwhile, cancel the work and raise `Lost`.

        With `max_hold`, the work is cancelled a little early, so that it stops while the lock is still held. The work
        has always stopped when this call ends, even if the calling task was cancelled. It counts as part of that task,
        so it can enter the task's re-entrant locks.
        """
        with self._stopper.paused() if self._stopper else contextlib.nullcontext():
            return await self._run(work)

    async def _run(self, work: Awaitable[Result]) -> Result:
        if inspect.iscoroutine(work) and self._loss() is not None:
            work.close()  # an eager task would start the work before the check below
            self.check()
        working = delegate(current_caller(), work)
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
        frames = entering_frames(sys._getframe())
        if not is_generator(frames[-1]):
            self._mark_as_block()
        if not self._checks_manually:
            self._stopper = Stopper.of_block(self, frames)
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None
    ) -> None:
        """Release the lock. Raise `Lost` if the lease ended before the block did."""
        stopper, self._stopper = self._stopper, None
        stopped = stopper.end(error) if stopper else None
        await self._end_block(stopped or error)
        if stopped:
            raise stopped from None

    async def _end_block(self, error: BaseException | None) -> None:
        if self._released or self._stays_held(error):
            return
        loss = self._loss()
        is_lost = loss is not None
        try:
            is_lost = is_lost or not await self._release()
        except Error as failure:
            self._release_failed(failure, error)
        finally:
            await self._drop(loss)
        if is_lost:
            is_about_loss = error is None or self._is_own_loss(error)
            self._report_loss(loss, error, await self._broken_by() if is_about_loss else None)
        elif error is None:
            self._check_committable()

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

    If the lease is lost, the block is cancelled and raises `Lost`, unless it is in an asynchronous generator or you
    have set `check_manually`.

    Tasks can share a request, since each block takes its own lease. In an asynchronous generator, write `async with
    await request.acquire():` instead.
    """

    def acquire(self) -> Coroutine[Any, Any, Lease]:
        """Await this to take the lock. Raise `Busy` if another client holds it until the wait timeout expires.

        The lock stays held until you call `release` here or on the lease, or until the program ends.
        """
        return self._acquire(running())  # `asyncio.wait_for` may run the coroutine in another task

    def release(self) -> Coroutine[Any, Any, bool]:
        """Await this to release the lease that this task has got from `acquire`, as `Lease.release` does."""
        lease = self._lease_to_release()  # now, since `asyncio.shield` runs the coroutine in another task
        return lease.release() if lease else asyncio.sleep(0, False)

    async def _acquire(self, owner: object) -> Lease:
        lease = await self._take()
        lease._pin(owner)
        return lease

    async def _take(self) -> Lease:
        """Return a lease that the client releases as soon as nothing refers to it."""
        await prepare_checks()
        call = self._begin()
        reentry = Reentry(self._client, self._names)
        if reentry.is_contended():
            await asyncio.sleep(0)  # an eager task runs before its parent has begun to wait for it
        while not (loan := self._refuse_mistakes(reentry)):
            if native := await run(call, reentry.watch(self._options.wait)):
                return Lease(native, self, current_caller())
            call = self._begin_waiting(reentry.time_left(self._options.wait))

        with loan:
            while not loan.is_granted():
                await loan.turn.pause_async()
            return Lease(loan.keeper.native, self, current_caller(), loan)

    async def __aenter__(self) -> Lease:
        lease = await (await self._take()).__aenter__()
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

        `change` gets None if the cell is empty, and can return `fencepost.EMPTY` to empty it. If another client writes
        in between, `change` is called again with the newer value, so it should have no side effects. If it raises, the
        cell stays as it is. So it does if `change` returns None, as `list.append` does, and the call raises `Invalid`.
        """
        is_written, new = await self._try(change)
        if not is_written:
            with await run(_native.cell_turn(self._client, self._name)):
                pause = 0.0
                while not is_written:
                    await asyncio.sleep(random.uniform(0, pause))
                    is_written, new = await self._try(change)
                    pause = min(0.02, pause + 0.0002)
        return None if new is EMPTY else new

    async def _try(self, change: Callable[[Any], Any]) -> tuple[bool, Any]:
        value, seen = await run(_native.read_cell(self._client, self._name))
        new = change(value and json.loads(value))
        return await run(_native.set_cell(self._client, self._name, seen, encode_for_cell(new), self._ttl)), new

    async def write(self, value: Any) -> None:
        """Overwrite the value, or remove it by passing None. If the new value depends on the old one, use `update`."""
        await self.update(lambda _: EMPTY if value is None else value)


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
        shield: bool | None = None,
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

        The work runs in a task of its own. If the call is cancelled after the work has begun, it waits until the result
        is stored and only then raises `CancelledError`, so put any timeout inside the work. With `shield=True`, the
        call ends at once while the work goes on, so the work must not use the request's database session. (Below a
        sync-only Django middleware it still waits, since the ORM needs the caller's thread.) With `shield=False`, the
        work runs in the caller's task and is cancelled with it, so a retry does it again.
        """
        call = Once(self._client, key, payload, codec)
        await prepare_checks()
        while True:
            if pending := call.prepare(wait, again=again, in_transaction=in_transaction):
                return call.results.decode(pending)
            chosen = options(ttl, wait, max_hold, labels)
            with call.beginning():
                claiming = _native.once(self._client, key, call.payload, keep_for, again, chosen)
                begun = await run(claiming, call.reentry.watch(wait))
            if isinstance(begun, _native.Work):
                break
            if begun is not None:
                return call.results.decode(begun)
            wait = call.reentry.time_left(wait)

        if shield is False:
            return call.outcome(await call.run_async(begun, work), work)
        return call.outcome(await call.run_shielded(begun, work, outlives_caller=bool(shield)), work)

    def once_per(
        self,
        period: Span,
        name: str | None = None,
        *,
        name_from: NameFrom = None,
        retry_failed: bool = False,
        in_transaction: bool = False,
    ) -> Callable[[Callable[Given, Awaitable[Result]]], Callable[Given, Coroutine[Any, Any, Result | None]]]:
        """Decorate a function so that it runs at most once in each `period`, however many hosts call it.

        Use it when every host has a timer for the same job, and pass the timer's interval as the period. The first
        call in a period runs the function, even if it is slightly early, and the others return None. A failed run uses
        up the period too, unless you set `retry_failed`. `in_transaction` is as in `lock`.

        The function runs under a lock that is named as with `exclusive`, and each name has its own period, so a
        function with parameters needs `name` or `name_from`. Runs are recorded for `fencepost jobs` only if the name
        doesn't depend on the arguments.
        """
        check_arguments('once_per("1h")', name, name_from, period)

        def decorate(
            function: Callable[Given, Awaitable[Result]],
        ) -> Callable[Given, Coroutine[Any, Any, Result | None]]:
            naming = Naming.of_job(function, name, name_from, _native.seconds(period) / 2)

            @functools.wraps(function)
            async def run_if_due(*args: Given.args, **given: Given.kwargs) -> Result | None:
                title = naming.of_call(*args, **given)
                # The call claims its turn under the lock, so no other call can start while this one works.
                try:
                    lease = await self.lock(title, wait=0, in_transaction=in_transaction, check_manually=True)._take()
                except Busy:
                    if celery_retries.is_undone(title):
                        raise
                    naming.check_skip()
                    return None
                async with lease:
                    turn = await _turn(lease, _native.once_per(self._client, title, period))
                    # A Celery retry needs no turn if its own failed attempt has used up the period.
                    if turn is None and (retry_failed or not celery_retries.is_undone(title)):
                        naming.check_skip()
                        return None
                    celery_retries.note_begun(title)
                    recording = lease._native.record_run(period) if naming.is_fixed else None
                    try:
                        result = await until_lost(lease, functools.partial(function, *args, **given))
                    except BaseException as error:
                        if _is_late_refusal(error):
                            celery_retries.note_done(title)
                        elif turn and retry_failed and not is_success(error):
                            with logging_errors():
                                await run(turn.give_back())
                        if recording:
                            await run(recording.finish(succeeded=is_success(error)))
                        raise
                    celery_retries.note_done(title)
                    if recording and not lease._records_at_commit(recording.finish):
                        await run(recording.finish(succeeded=True))
                    return result

            return naming.note_job(self._client, run_if_due)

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
        in_transaction: bool = False,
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
                lock = self.lock(
                    title,
                    ttl=ttl,
                    wait=wait,
                    max_hold=max_hold,
                    labels=labels,
                    in_transaction=in_transaction,
                    check_manually=True,
                )
                async with lock as lease:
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

        It first waits up to `stop_timeout` for the work of `once` and for other tasks that hold locks, and then cancels
        what is still running. Meanwhile, a call that would begin the work of `once` raises `Unavailable`. If you cancel
        `close`, it stops waiting but still closes the client.
        """
        await shielded_work.close(self._client, _native.seconds(stop_timeout))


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
    watch_frameworks()
    await run(client.connect(wait))
    return Locks(client)

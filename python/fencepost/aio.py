"""Locks for asyncio."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import inspect
import json
import random
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from types import TracebackType
from typing import TYPE_CHECKING, Any, TypeVar, cast
from weakref import WeakKeyDictionary, ref

from fencepost import _native
from fencepost._base import (
    BaseElection,
    BaseLease,
    BaseLocks,
    Entries,
    Span,
    encode,
    encode_for_cell,
    lock_name,
    logger,
    logging_errors,
    note_lock,
    options,
)
from fencepost._process import forward_log, opens
from fencepost.errors import Busy, Error, Invalid, Unavailable
from fencepost.states import Leader, LockState

if TYPE_CHECKING:
    from typing_extensions import ParamSpec

    Given = ParamSpec("Given")

Result = TypeVar("Result")


class Lease(BaseLease):
    """A lock that this program holds, or has held.

    The client renews it, also while the event loop is busy. If you drop it, the client releases it in the background.
    """

    @property
    def lost(self) -> Loss:
        """The loss of the lease, as an event."""
        return Loss(self)

    async def release(self) -> bool:
        """Release the lock. The answer is False if the store had ended the lease before.

        If the release at the end of a `with` block fails, the client goes on in the background, and this answers False.
        """
        released: bool = await run(self._native.release())
        self._released |= released
        return released

    async def run(self, work: Awaitable[Result]) -> Result:
        """Do the work, and cancel it if the lease is lost: then raise `Lost`.

        When the call ends, the work has stopped, also if the task that called was cancelled.
        """
        if inspect.iscoroutine(work) and self._loss() is not None:
            work.close()  # an eager task would begin at once
            self.check()
        working, lost = asyncio.ensure_future(work), asyncio.ensure_future(self.lost.wait())
        try:
            self.check()  # the work has not begun yet
            await asyncio.wait((working, lost), return_when=asyncio.FIRST_COMPLETED)
            if not working.done():
                self.check()
            return await working
        finally:
            working.cancel()
            lost.cancel()
            await _until_ended(working, lost)

    async def __aenter__(self) -> Lease:
        self._entered()
        if self._loss() is not None:
            await self.__aexit__(None, None, None)  # raises `Lost`
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None
    ) -> None:
        """Release the lock. Raise `Lost` if the lease ended before the block did."""
        if self._released:
            return
        loss, released = self._loss(), True
        try:
            if loss is None:
                with logging_errors(Unavailable if error is None else Error):
                    released = await self.release()
            elif len(self.names) > 1:
                # The client may still hold the other locks.
                with contextlib.suppress(Error):
                    await self.release()
        finally:
            self._native.abandon()  # the variable after `as` outlives the block
        self._left(loss, released, error)

    async def proclaim(self, word: str) -> None:
        """Replace the word that all see who watch the election, if this process leads it."""
        await run(self._native.proclaim(word))


class Loss:
    """The loss of a lease. Use it like a `asyncio.Event`."""

    def __init__(self, lease: Lease) -> None:
        self._lease = lease

    def is_set(self) -> bool:
        """Tell whether the lease has ended."""
        return self._lease._loss() is not None

    async def wait(self, timeout: Span | None = None) -> bool:
        """Wait until the lease has ended, for at most `timeout`. The answer is False if it still lasts."""
        lost: bool = await run(self._lease._native.lost(timeout))
        return lost


class Lock:
    """A request for a lock: use it in a `async with` statement, or await `acquire`.

    Several tasks can use one request. Each entry takes a lease of its own. In an asynchronous generator, write
    `async with await request.acquire():`.
    """

    def __init__(self, begin: Callable[[], _native.Call]) -> None:
        self._begin = begin
        self._entries: Entries[Lease] = Entries()

    async def acquire(self) -> Lease:
        """Take the lock. Raise `Busy` if another client holds it until the waiting time ends.

        Keep the lease: the client releases the lock as soon as nothing refers to it.
        """
        return Lease(await run(self._begin()))

    async def __aenter__(self) -> Lease:
        lease = await (await self.acquire()).__aenter__()
        self._entries.push(asyncio.current_task(), lease)
        return lease

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None
    ) -> None:
        """Release the lock. Raise `Lost` if the lease ended before the block did."""
        async with contextlib.AsyncExitStack() as ends:
            for lease in self._entries.pop(asyncio.current_task()):
                ends.push_async_callback(lease.__aexit__, kind, error, at)


async def _turn(claim: _native.Call) -> _native.Turn | None:
    """Take the turn of a period. A task that is cancelled meanwhile has done no work, and gives it back."""
    claiming: asyncio.Future[_native.Turn | None] = asyncio.ensure_future(run(claim))
    try:
        return await asyncio.shield(claiming)
    except asyncio.CancelledError:
        with logging_errors():
            if turn := await claiming:
                await run(turn.give_back())
        raise


class Election(BaseElection[Lock]):
    """An election: one process leads, the others wait for their turn or watch. Made by `Locks.election`."""

    _request = Lock

    async def leaders(self) -> AsyncIterator[Leader | None]:
        """Yield the leader now, and then each change. None means that nobody leads."""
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


class Locks(BaseLocks[Lock]):
    """Locks on one store. Made by `fencepost.aio.open`, and the attribute `aio` of other locks."""

    _request = Lock

    def election(self, name: str) -> Election:
        """Return the election `name`. Its leader holds the lock of that name."""
        return Election(self._client, name)

    def cell(self, name: str, *, ttl: Span | None = None) -> Cell:
        """Return the cell `name`, a value that processes share as JSON. It expires after `ttl`, if given."""
        return Cell(self._client, name, ttl)

    async def once(
        self,
        key: str,
        work: Callable[[], Awaitable[Result]],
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
        begun = await run(_native.once(self._client, key, data, keep_for, again, options(ttl, wait, max_hold, labels)))
        if not isinstance(begun, _native.Work):
            kept: Result = json.loads(begun)
            return kept
        try:
            # A plain function has done its work by now, so it must not count as failed.
            pending = work()
            if inspect.isgenerator(pending) or inspect.isasyncgen(pending):
                raise Invalid("the work is a generator, which has not run; return a list instead")
            result = await pending if inspect.isawaitable(pending) else cast("Result", pending)
            if inspect.iscoroutine(result):
                result.close()
                raise Invalid("the work returned a coroutine, which has not run; await it in the work")
        except BaseException:
            await run(begun.leave())
            raise
        try:
            text = encode(result)
        except Invalid as unfit:
            logger.warning("%s", unfit)
            text = None
        problem = await run(begun.keep(text))
        if problem is not None:
            logger.warning("%s: %s", key, problem)
        return result if text is None else json.loads(text)

    def once_per(
        self, period: Span, name: str | None = None, *, retry_failed: bool = False
    ) -> Callable[[Callable[Given, Awaitable[Result]]], Callable[Given, Awaitable[Result | None]]]:
        """Decorate a coroutine function that a timer starts on many hosts: the first call in each period runs it.

        The other calls return None. `name` is the function's own name unless you set it. A failed run counts for the
        period, unless `retry_failed` is set. The function runs under the lock of that name.
        """

        def decorate(function: Callable[Given, Awaitable[Result]]) -> Callable[Given, Awaitable[Result | None]]:
            title = lock_name(name, function)

            @functools.wraps(function)
            async def run_if_due(*args: Given.args, **given: Given.kwargs) -> Result | None:
                # Under the lock, so that no other call finds it due while this one works.
                try:
                    lease = await self.lock(title, wait=0).acquire()
                except Busy:
                    return None
                async with lease:
                    turn = await _turn(_native.once_per(self._client, title, period))
                    if turn is None:
                        return None
                    try:
                        return await function(*args, **given)
                    except BaseException:
                        if retry_failed:
                            with logging_errors():
                                await run(turn.give_back())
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
    ) -> Callable[[Callable[Given, Awaitable[Result]]], Callable[Given, Awaitable[Result]]]:
        """Decorate a coroutine function that runs under a lock. `name` is the function's own name unless you set it."""
        if callable(name):
            raise Invalid("the decorator needs parentheses: write `exclusive()`")

        def decorate(function: Callable[Given, Awaitable[Result]]) -> Callable[Given, Awaitable[Result]]:
            title = lock_name(name, function)
            lock = self.lock(title, ttl=ttl, wait=wait, max_hold=max_hold, labels=labels)

            @functools.wraps(function)
            async def run_alone(*args: Given.args, **given: Given.kwargs) -> Result:
                async with await lock.acquire():  # `async with lock` would keep the lease of an abandoned task
                    return await function(*args, **given)

            return note_lock(self._client, title, run_alone)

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

    async def close(self) -> None:
        """Release everything that this client holds, and close its connections. An `async with` block does it."""
        await run(self._client.close())


async def open(url: str, *, namespace: str | None = None, fenced: bool = False, takeover: bool = True) -> Locks:
    """Open the store that `url` names, like `fencepost.open`."""
    opens(url, namespace)
    return Locks(await run(_native.open(url, namespace, fenced, takeover)))


async def run(call: _native.Call) -> Any:
    """Await a call to the store. If the task is cancelled, so is the call."""
    forward_log()
    loop = asyncio.get_running_loop()
    answers = _answers[loop]() if loop in _answers else None
    if answers is None:
        answers = _Answers(loop)
        # The loop keeps it until it is closed. A strong reference would keep the loop's waiting tasks, and their locks.
        _answers[loop] = ref(answers)
    return await answers.run(call)


class _Answers:
    """Passes the answers of the Rust runtime on to the tasks of one event loop, without a thread."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._mailbox = _native.Mailbox()
        self._expected: dict[int, tuple[_native.Ticket, asyncio.Future[Any]]] = {}
        # Results whose tasks have yet to wake. In their futures, they would outlive the loop.
        self._results: dict[int, Any] = {}
        loop.add_reader(self._mailbox.fileno(), _Reader(self))

    async def run(self, call: _native.Call) -> Any:
        answer = self._mailbox.start(call)
        if not isinstance(answer, _native.Ticket):
            return answer
        number = answer.number
        future = asyncio.get_running_loop().create_future()
        self._expected[number] = answer, future
        try:
            await future
            return self._results[number]
        finally:
            del self._expected[number]
            self._results.pop(number, None)
            answer.cancel()
            # The traceback of a cancelled task may live on, and must not keep a lease that nobody gets.
            del future, answer

    def deliver(self) -> None:
        for number, succeeded, value in self._mailbox.take():
            _, future = self._expected.get(number, (None, None))
            if future is None or future.done():
                continue  # its task was cancelled; a lease is released as it is dropped here
            if succeeded:
                self._results[number] = value
                future.set_result(None)
            else:
                future.set_exception(value)

    def abandon(self) -> None:
        """Cancel the calls, and drop the answers that have arrived. That releases their leases."""
        for ticket, _ in list(self._expected.values()):
            ticket.cancel()
        self._results.clear()
        del self._mailbox


class _Reader:
    """Only the event loop refers to this, so it ends as the loop is closed. The loop's tasks can live on for long."""

    def __init__(self, answers: _Answers) -> None:
        self._answers = answers

    def __call__(self) -> None:
        self._answers.deliver()

    def __del__(self) -> None:
        self._answers.abandon()


_answers: WeakKeyDictionary[asyncio.AbstractEventLoop, ref[_Answers]] = WeakKeyDictionary()


async def _until_ended(*tasks: asyncio.Future[Any]) -> None:
    """Wait for the tasks. A cancellation takes effect only after their end."""
    try:
        await asyncio.wait(tasks)
    except asyncio.CancelledError:
        while not all(task.done() for task in tasks):
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.wait(tasks)
        raise

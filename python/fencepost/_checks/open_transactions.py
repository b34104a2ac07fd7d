"""The seam between the core and the program's frameworks. The package `_frameworks` implements it.

The core asks each `Framework` three questions:

1. Has the program opened a transaction around the running code? If so, the lock is refused before its work begins.
2. Which transactions have uncommitted writes of this `Work`? The lock then stays held; see `_locking/keepers.py`.
3. When do they end? Each such `Transaction` tells its `Watcher`s, which can then release their locks.

A web framework also reports how far its `HttpRequest` has got. Once the response has begun, we must not raise an error,
because that would roll back writes that the client believes to be stored.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import contextlib
import threading
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextvars import ContextVar
from typing import Any, Protocol, TypeVar
from weakref import WeakKeyDictionary, ref

from fencepost import _native
from fencepost._runtime import waiting_tasks
from fencepost._runtime.callers import has_ended
from fencepost._runtime.job_waiters import waiter_of_job
from fencepost._runtime.thread_pools import pool_job
from fencepost.errors import Invalid

UNLESS_NO_ROWS = "if it protects no rows, pass `in_transaction=True`"

Result = TypeVar("Result")

Wait = Callable[[_native.Call], Any]
"""Waits for a call to the store. The framework supplies it, since only it knows whether a commit may block."""

is_in_test = False
"""Whether a `MemoryStore` is active."""


class Watcher(Protocol):
    """A lock or key that stays held until the transactions that it watches have ended."""

    def check_commit(self) -> None:
        """Raise if those transactions must not commit."""

    def end_if_due(self, wait: Wait | None) -> None:
        """End if the last of those transactions has ended."""


class Transaction:
    """A transaction with uncommitted writes. Its framework calls `check_commit` and `end`."""

    is_committed = False
    is_undone = False
    """Whether a rollback has undone the writes. That of a savepoint leaves the transaction open."""
    _has_ended = False

    def __init__(self) -> None:
        self.watchers: list[Watcher] = []

    def is_open(self) -> bool:
        """Return whether it can still commit. Override this if the transaction can end without an event."""
        return not self._has_ended

    def check_commit(self) -> None:
        """Raise if a watcher forbids the commit, as it does when its lock is lost."""
        for watcher in self.watchers:
            watcher.check_commit()

    def end(self, wait: Wait, *, is_committed: bool) -> None:
        """Report that the database has committed it or rolled it back."""
        self.is_committed, self.is_undone, self._has_ended = is_committed, not is_committed, True
        while self.watchers:
            self.watchers.pop().end_if_due(wait)


class HttpRequest(Protocol):
    """An HTTP request that a task serves."""

    task: Any

    def is_same(self, other: HttpRequest | None) -> bool:
        """Return whether both stand for the same request, which a middleware can spread over several tasks."""

    def is_answered(self) -> bool:
        """Return whether the client may have received the status of the response."""

    def is_in_background(self) -> bool:
        """Return whether it is running a background task, which comes after the response and before the clean-up."""

    def waits_for(self, grouped: Any) -> bool:
        """Return whether a task from one of its task groups streams the response, or is part of a background task."""

    def is_in_set_up(self) -> bool:
        """Return whether it is setting up the dependencies of its endpoint."""

    def is_in_clean_up(self) -> bool:
        """Return whether it is closing those dependencies, such as a lock or a session."""

    def call_at_end(self, is_needed: Callable[[], bool], callback: Callable[[], object]) -> None:
        """Call `callback` once all tasks of the request have ended, unless `is_needed` returns False by then."""


class Framework:
    """What the core needs from one library. A subclass overrides only the methods that concern its library."""

    is_recording = False
    """Whether it records the writes of each `Work`."""

    async def prepare(self) -> None:
        """Fetch what `refuse_open_transaction` needs to know, since that method cannot wait."""

    def refuse_open_transaction(self, name: str, instead: str) -> None:
        """Raise if the program has opened a transaction around the running code. Recommend the function `instead`."""

    def begin(self, work: Work) -> None:
        """Begin to record the writes of this work. It is called only if `is_recording` is set."""

    def uncommitted(self, work: Work) -> list[Transaction]:
        """Return the transactions that may have uncommitted writes of the work."""
        return []

    def why_never_committed(self, work: Work, *, is_task_ending: bool) -> str | None:
        """If the work has run in a task of ours and nobody can commit its writes, return advice for the error."""
        return None

    def request_of(self, chain: Sequence[Any]) -> HttpRequest | None:
        """Return the request that one of these workers serves."""
        return None

    # A framework looks after its connections only around a request. These hooks let it do so around our work too.

    def before_blocking_job(self) -> None:
        """Prepare this thread's connections for a run of a job."""

    def around_job(self) -> contextlib.AbstractContextManager[None]:
        """Prepare the connections of the task that the `with` block starts for a job."""
        return contextlib.nullcontext()

    def in_own_task(self, work: Awaitable[Result]) -> Awaitable[Result]:
        """Wrap work that runs in a task of ours, to clean up what the library has created for that task."""
        return work

    def needs_caller(self) -> bool:
        """Return whether the running task must wait for work that it has started, even if it is cancelled."""
        return False

    def note_caller_has_left(self, work: asyncio.Task[Any]) -> None:
        """Note that the running task no longer waits for the work."""


frameworks: list[Framework] = []

# Context variables, since a web framework may run the work in another thread than the code that has taken its lock.
_works: ContextVar[tuple[ref[Work], ...]] = ContextVar("fencepost.works", default=())
_own_transactions: ContextVar[tuple[Callable[[], bool], ...]] = ContextVar("fencepost.own_transactions", default=())
"""For each `fenced` or `transaction_once` around the running code, whether its commit is still to come."""
_all_works: set[ref[Work]] = set()
_works_of_jobs: WeakKeyDictionary[Any, Sequence[ref[Work]]] = WeakKeyDictionary()


class Work:
    """The code that runs under one lock or key, including the tasks and threads that inherit its context.

    A pool's job inherits nothing, but belongs to the work that waits for it. The context refers to this object only
    weakly, so recording stops when the lease is dropped.
    """

    is_over = False
    earlier: Sequence[Transaction] = ()
    """If the work has borrowed a kept lock, the transactions for which that is kept."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.records: dict[Framework, Any] = {}
        """What each framework has recorded about this work."""
        self._ref = own = ref(self)
        self._thread = threading.get_ident()
        self.chain: list[ref[Any]] = []
        """The worker that has taken the lock, and the tasks that waited for it. Any of them may use the lease."""

        def join() -> None:
            _works.set((*(each for each in _works.get() if each()), own))

        join()
        for framework in frameworks:
            if framework.is_recording:
                self.chain = self.chain or list(map(ref, waiting_tasks.chain(join)))
                _all_works.add(ref(self, _all_works.discard))
                framework.begin(self)

    @staticmethod
    def current() -> list[Work]:
        """Return all work that the running code belongs to."""
        works = dict.fromkeys(each() for each in (*_works.get(), *Work._waiting_for_job()))
        return [work for work in works if work and not work.is_over]

    @staticmethod
    def _waiting_for_job() -> Sequence[ref[Work]]:
        if not (_all_works and isinstance(job := pool_job(), concurrent.futures.Future)):
            return ()
        if job not in _works_of_jobs:
            waiter = waiter_of_job(job)
            if isinstance(waiter, int):
                _works_of_jobs[job] = [each for each in _all_works.copy() if (work := each()) and work._runs_in(waiter)]
            else:
                _works_of_jobs[job] = waiter.get(_works, ()) if waiter else ()
        return _works_of_jobs[job]

    def _runs_in(self, thread: int) -> bool:
        """Return whether the worker that has taken the lock is the one that occupies this thread now."""
        taker = self.chain[0]()
        if thread != self._thread or taker is None or has_ended(taker):
            return False
        if isinstance(taker, asyncio.Task):
            return asyncio.current_task(taker.get_loop()) is taker
        return getattr(taker, "gr_frame", None) is None  # only a suspended greenlet has one

    def is_inherited(self) -> bool:
        """Return whether the running code belongs to this work, or did so until its end."""
        return self._ref in _works.get()

    def includes(self, worker: Any) -> bool:
        """Return whether a worker's writes count. They don't if the work has started it and left it running."""
        return worker is None or has_ended(worker) or worker in waiting_tasks.chain() or bool(request_of([worker]))

    def uncommitted(self) -> list[Transaction]:
        """Return the transactions that must end before the lock does."""
        return [each for framework in frameworks for each in framework.uncommitted(self)]

    def refusal(self, *, is_task_ending: bool = False, why: str | None = None) -> Invalid | None:
        """Return an error if nobody can commit the writes of the work, since keeping its lock would not help then.

        `why` is the caller's own advice, if it already knows that no commit will come.
        """
        for framework in frameworks:
            why = framework.why_never_committed(self, is_task_ending=is_task_ending) or why
        if why is None:
            return None
        message = f"{self.name!r} ends with writes that nobody will commit; its work has run; {why}; {UNLESS_NO_ROWS}"
        error = Invalid(message, lock=self.name)
        error._is_after_work = True
        return error


def request_of(chain: Sequence[Any]) -> HttpRequest | None:
    """Return the request that one of these workers serves."""
    return next(filter(None, (framework.request_of(chain) for framework in frameworks)), None)


def is_answered(request: HttpRequest | None = None) -> bool:
    """Return whether the request's response has begun. The default is the request of the running code."""
    request = request or request_of(waiting_tasks.chain())
    return request is not None and request.is_answered()


@contextlib.contextmanager
def around_job() -> Iterator[None]:
    """Prepare the connections of the task that the block starts for a job."""
    with contextlib.ExitStack() as ends:
        for framework in frameworks:
            ends.enter_context(framework.around_job())
        yield


async def prepare_checks() -> None:
    """Await this before `refuse_open_transaction` in a task."""
    for framework in frameworks:
        await framework.prepare()


def refuse_open_transaction(name: str, instead: str = "transaction_lock") -> None:
    """Raise if the program has explicitly opened a transaction around the running code."""
    for framework in frameworks:
        framework.refuse_open_transaction(name, instead)


@contextlib.contextmanager
def inside_own_transaction(is_uncommitted: Callable[[], bool] = lambda: True) -> Iterator[None]:
    """Mark the block as the work of `fenced` or `transaction_once`.

    The mark ends with the block or with the commit, because a task or a commit hook may call `once` after that.
    """
    checks = [is_uncommitted]  # a reset of the variable would miss the tasks that have copied it
    _own_transactions.set(
        (*(work for work in _own_transactions.get() if work()), lambda: any(check() for check in checks))
    )
    try:
        yield
    finally:
        checks.clear()


def refuse_inside_own_transaction(name: str) -> None:
    """Raise if `once` is called inside `fenced` or `transaction_once`."""
    if any(work() for work in _own_transactions.get()):
        raise Invalid(
            f"{name!r} would store its result before the open transaction commits, so a retry could get the result "
            "of work that was rolled back; its work has not run; for your own rows, use `transaction_once` here, and "
            f"for an outside effect, call `once` before the transaction; {UNLESS_NO_ROWS}",
            lock=name,
        )

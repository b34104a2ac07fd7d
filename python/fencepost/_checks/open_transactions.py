"""What the core asks of the program's frameworks. The package `_frameworks` answers.

There are three questions: is a transaction open, which have uncommitted writes of this work, and when do those end.
A lock is refused before its work if the answer to the first is yes. The other two decide how long it stays held: see
`_locking/keepers.py`. A web framework also says whether its request is answered, after which no error may undo it.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextvars import ContextVar
from typing import Any, Protocol, TypeVar
from weakref import ref

from fencepost import _native
from fencepost._runtime import waiting_tasks
from fencepost._runtime.callers import has_ended
from fencepost.errors import Invalid

UNLESS_NO_ROWS = "if it protects no rows, pass `in_transaction=True`"

Result = TypeVar("Result")

Wait = Callable[[_native.Call], Any]
"""Waits for a call to the store, in the way that suits the code that ends a transaction."""

is_in_test = False
"""Whether a `MemoryStore` is active."""


class Watcher(Protocol):
    """Something that lasts until transactions have ended."""

    def check_commit(self) -> None:
        """Raise if they must not commit."""

    def end_if_due(self, wait: Wait | None) -> None:
        """Note that one of them may have ended."""


class Transaction:
    """A transaction with uncommitted writes. Its framework calls `check_commit` and `end`."""

    is_committed = False
    _has_ended = False

    def __init__(self) -> None:
        self.watchers: list[Watcher] = []

    def is_open(self) -> bool:
        """Return whether it can still commit. A framework also notices here the ends of which it hears nothing."""
        return not self._has_ended

    def check_commit(self) -> None:
        """Raise if it must not commit."""
        for watcher in self.watchers:
            watcher.check_commit()

    def end(self, wait: Wait, *, is_committed: bool) -> None:
        """Report that the database has committed it or rolled it back."""
        self.is_committed, self._has_ended = is_committed, True
        while self.watchers:
            self.watchers.pop().end_if_due(wait)


class HttpRequest(Protocol):
    """An HTTP request that a task serves."""

    task: Any

    def is_same(self, other: HttpRequest | None) -> bool:
        """Return whether both are one request. A middleware can spread it over several tasks."""

    def is_answered(self) -> bool:
        """Return whether the client may have got its status."""

    def is_in_background(self, *, in_any_task: bool = False) -> bool:
        """Return whether it runs the work that follows its response, and comes before its clean-up."""

    def is_in_set_up(self) -> bool:
        """Return whether it prepares what its endpoint needs."""

    def is_in_clean_up(self) -> bool:
        """Return whether it ends what it has prepared, such as a lock or a session."""

    def call_at_end(self, is_needed: Callable[[], bool], callback: Callable[[], object]) -> None:
        """Call back once all its tasks have ended, if that is still needed."""


class Framework:
    """The answers for one library. The defaults suit one that has nothing to say."""

    is_recording = False
    """Whether it records the writes of each `Work`."""

    async def prepare(self) -> None:
        """Find out what the other methods need, if that takes a wait."""

    def refuse_open_transaction(self, name: str, instead: str) -> None:
        """Raise if the program has opened a transaction around the running code. Recommend the function `instead`."""

    def begin(self, work: Work) -> None:
        """Note that work begins."""

    def uncommitted(self, work: Work) -> list[Transaction]:
        """Return the transactions that may have uncommitted writes of the work."""
        return []

    def why_never_committed(self, work: Work, *, is_task_ending: bool) -> str | None:
        """Return what to do, if nobody can commit the work's writes because it has run in a task of ours."""
        return None

    def request_of(self, chain: Sequence[Any]) -> HttpRequest | None:
        """Return the request that one of these workers serves."""
        return None

    # Work outside a request has nobody to look after its connections, so the framework does.

    def before_blocking_job(self) -> None:
        """Prepare this thread's connections for a run."""

    def around_job(self) -> contextlib.AbstractContextManager[None]:
        """Do the same for the task that the block starts."""
        return contextlib.nullcontext()

    def in_own_task(self, work: Awaitable[Result]) -> Awaitable[Result]:
        """Wrap work that is all that a task of ours does."""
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


class Work:
    """The work under one lock or key: all code that inherits the context, for as long as something refers to this."""

    is_over = False

    def __init__(self, name: str) -> None:
        self.name = name
        self.records: dict[Framework, Any] = {}
        self._ref = own = ref(self)
        self.chain: list[ref[Any]] = []
        """The workers that were waiting when it began. One of them may get the lease, so the work includes them."""

        def join() -> None:
            _works.set((*(each for each in _works.get() if each()), own))

        join()
        for framework in frameworks:
            if framework.is_recording:
                self.chain = self.chain or list(map(ref, waiting_tasks.chain(join)))
                framework.begin(self)

    @staticmethod
    def current() -> list[Work]:
        """Return all work that the running code belongs to."""
        return [work for each in _works.get() if (work := each()) and not work.is_over]

    def is_inherited(self) -> bool:
        """Return whether the running code belongs to this work, or did so until its end."""
        return self._ref in _works.get()

    def includes(self, worker: Any) -> bool:
        """Return False for a task or thread that was started under the lock and goes on in the background."""
        return worker is None or has_ended(worker) or worker in waiting_tasks.chain() or bool(request_of([worker]))

    def uncommitted(self) -> list[Transaction]:
        """Return the transactions that must end before the lock does."""
        return [each for framework in frameworks for each in framework.uncommitted(self)]

    def refusal(self, *, is_task_ending: bool = False, why: str | None = None) -> Invalid | None:
        """Return the error for work whose writes nobody can commit, so that keeping its lock would be of no use."""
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
    """Return whether an error would come too late for the request, by default that of the running code."""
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
    """Mark the block as the work of one of our transactions. A task or a hook can outlast that."""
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

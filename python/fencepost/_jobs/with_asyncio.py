"""Jobs of programs with asyncio: on a schedule, or while this process leads."""

from __future__ import annotations

import asyncio
import functools
import inspect
import sys
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from typing import TYPE_CHECKING, Any, TypeVar, cast

from fencepost import _native
from fencepost._checks.open_transactions import around_job, prepare_checks
from fencepost._jobs.failures import PAUSE, Failures, OnError, check_work, logging_end
from fencepost._jobs.scheduled import Ending, Expressions, Scheduled, Zone, finish_at_commit, finish_raised
from fencepost._locking.decorators import NameFrom, Naming, awaited, finished, working_under
from fencepost._locking.leases import BaseLock, logging_errors
from fencepost._locking.lock_requests import BaseLocks, Request
from fencepost._locking.own_tasks import delegate
from fencepost._locking.stopping import Stopper
from fencepost._runtime.callers import current_caller
from fencepost._runtime.logs import logger
from fencepost._runtime.native_calls import run_async as run
from fencepost._runtime.options import Span, options
from fencepost._runtime.tasks import cancellations, until_ended
from fencepost.errors import Error, _is_late_refusal

if TYPE_CHECKING:
    from typing_extensions import ParamSpec

    from fencepost.aio import Election, Lease

    Given = ParamSpec("Given")

Result = TypeVar("Result")

_WARN_AFTER = 10.0
"""The seconds that a shutdown waits for a run before it says why."""


class Jobs(BaseLocks[Request]):
    """The methods of `aio.Locks` that run jobs."""

    _lease: type[Lease]

    if TYPE_CHECKING:

        def election(self, name: str) -> Election: ...

    def on_schedule(
        self,
        schedule: Expressions,
        name: str | None = None,
        *,
        name_from: NameFrom = None,
        time_zone: Zone = None,
        attempts: int = 1,
        retry_pause: Span = 10,
        allowed_delay: Span | None = None,
        ttl: Span | None = None,
        wait: Span | None = None,
        max_hold: Span | None = None,
        succeed_after_stop: bool = False,
        keep_error: bool = False,
        in_transaction: bool = False,
    ) -> Callable[[Callable[Given, Awaitable[Result]]], Callable[Given, Coroutine[Any, Any, Result | None]]]:
        """Like `fencepost.Locks.on_schedule`, for a coroutine function, which is cancelled if the lease is lost."""
        job = Scheduled(
            schedule,
            time_zone,
            attempts,
            retry_pause,
            allowed_delay,
            options(ttl, wait, max_hold, None),
            in_transaction=in_transaction,
            keep_error=keep_error,
        )
        name_calls = job.naming(name, name_from)
        return lambda function: self._on_schedule(job, name_calls(function), function, succeed_after_stop)

    def _on_schedule(
        self, job: Scheduled, naming: Naming, function: Callable[Given, Awaitable[Result]], succeed_after_stop: bool
    ) -> Callable[Given, Coroutine[Any, Any, Result | None]]:
        @functools.wraps(function)
        async def run_if_due(*args: Given.args, **given: Given.kwargs) -> Result | None:
            title = naming.of_call(*args, **given)
            task = cast("asyncio.Task[object]", asyncio.current_task())
            cancelled_before = cancellations(task)
            await prepare_checks()
            native, attempt = await run(job.begin(self._client, title))
            if not job.is_due(title, native, attempt):
                naming.check_skip()
                return None
            async with await self._lease_for(job, title, native, attempt) as lease:
                try:
                    with job.running(title, attempt):
                        result = await until_lost(lease, functools.partial(function, *args, **given))
                except BaseException as error:
                    await run(finish_raised(attempt, error))
                    raise
                # A function that returns after a cancellation may have left work undone. Before 3.13, a task
                # group with a failed child also leaves a cancellation behind, so the count proves nothing.
                ending = Ending(succeed_after_stop=succeed_after_stop)
                ending.is_stopping = sys.version_info >= (3, 13) and cancellations(task) > cancelled_before
                ending.has_returned = True
                if ending.is_stopping or not lease._records_at_commit(functools.partial(finish_at_commit, attempt)):
                    await run(ending.record(attempt))
                return result

        return naming.note_job(self._client, run_if_due)

    async def schedule(
        self,
        name: str,
        schedule: Expressions,
        work: Callable[[Lease], Awaitable[object]],
        *,
        time_zone: Zone = None,
        attempts: int = 1,
        retry_pause: Span = 10,
        allowed_delay: Span | None = None,
        ttl: Span | None = None,
        max_hold: Span | None = None,
        succeed_after_stop: bool = False,
        keep_error: bool = False,
        in_transaction: bool = False,
        on_error: OnError = None,
    ) -> None:
        """Await `work(lease)` on a cron schedule. If several hosts make this call, only one of them runs each tick.

        The call continues until you cancel it. It then lets a run finish first, unless another attempt would repeat
        that run. In that case it cancels the work, and the run counts as failed. If you set `succeed_after_stop`, work
        that catches the cancellation and returns counts as a success. A lost lease cancels only the present run.
        Errors and the other options are as in `fencepost.Locks.schedule`.
        """
        with logging_end(name):
            job = Scheduled(
                schedule,
                time_zone,
                attempts,
                retry_pause,
                allowed_delay,
                options(ttl, None, max_hold, None),
                in_transaction=in_transaction,
                keep_error=keep_error,
            )
            await prepare_checks()
            timer = job.timer(self._client, name)
            failures = Failures(name, on_error)
            check_work(work, "schedule")

            async def run_once(native: _native.Lease, attempt: _native.TickRun) -> None:
                with failures.reporting():
                    async with await self._lease_for(job, name, native, attempt) as lease:
                        ending = Ending(succeed_after_stop=succeed_after_stop)
                        try:
                            with job.running(name, attempt), around_job():
                                await lease.run(_call_to_end(work, lease, ending))
                        except asyncio.CancelledError:
                            ending.is_stopping = True
                            raise
                        except BaseException as error:
                            ending.is_refused = _is_late_refusal(error)
                            ending.has_returned = False  # the work may have swallowed the cancellation at `max_hold`
                            raise
                        finally:
                            await run(ending.record(attempt))

            while True:
                native, attempt = await _acquire(timer.next, failures)
                await _await_run(name, attempt, run_once(native, attempt))

    async def lead(
        self,
        name: str,
        work: Callable[[Lease], Awaitable[object]],
        *,
        word: str = "",
        priority: int | None = None,
        ttl: Span | None = None,
        max_hold: Span | None = None,
        labels: Mapping[str, str] | None = None,
        in_transaction: bool = False,
        on_error: OnError = None,
    ) -> None:
        """Await `work(lease)` whenever this process leads the election `name`, and cancel it if the lead is lost.

        After a loss, an outage or an exception, the call passes the error to `on_error` or else logs it, and campaigns
        again. An error that no retry can fix, such as `Denied`, is logged and raised. The call resigns and ends when
        `work` returns, or when you cancel it. The other options are those of `Election.campaign`.
        """
        with logging_end(name):
            request: BaseLock[Any] = self.election(name).campaign(
                word,
                priority=priority,
                ttl=ttl,
                max_hold=max_hold,
                labels=labels,
                in_transaction=in_transaction,
                check_manually=True,
            )
            failures = Failures(name, on_error)
            check_work(work, "lead")
            await prepare_checks()
            request._refuse_mistakes()
            while True:
                native = await _acquire(request._begin, failures)
                with failures.reporting(is_term=True):
                    async with self._lease(native, request, current_caller()) as lease:
                        with around_job():
                            await lease.run(_call(work, lease))
                    return
                await asyncio.sleep(PAUSE)

    async def _lease_for(self, job: Scheduled, name: str, native: _native.Lease, attempt: _native.TickRun) -> Lease:
        """Wrap the lease. If it is lost already, give the unused attempt back; entering the lease raises `Lost`."""
        request = self.lock(name, max_hold=job.options.max_hold, in_transaction=job.in_transaction, check_manually=True)
        lease = self._lease(native, request, current_caller())
        lease._is_retried_on_error = True
        if lease._loss():
            with logging_errors():
                await run(attempt.finish(succeeded=False))
        return lease


async def _acquire(begin: Callable[[], _native.Call], failures: Failures) -> Any:
    """Repeat the call through outages, and return its result."""
    while True:
        try:
            return await run(begin())
        except Error as error:
            failures.tolerate(error)
        await asyncio.sleep(PAUSE)


async def _await_run(name: str, attempt: _native.TickRun, work: Awaitable[None]) -> None:
    """Await a run in a task of its own, which a cancellation reaches only if no work is lost by that."""
    running = delegate(current_caller(), work)
    try:
        await asyncio.wait([running])
    except asyncio.CancelledError:
        if attempt.must_finish():
            message = "the shutdown is waiting for a run of %s, which nobody would repeat; set max_hold to limit a run"
            warning = asyncio.get_running_loop().call_later(_WARN_AFTER, logger.warning, message, name)
            running.add_done_callback(lambda _: warning.cancel())
        else:
            running.cancel()
        await until_ended(running)
        if not running.cancelled():
            running.result()  # `on_error` may have raised
        raise
    running.result()


async def _call_to_end(work: Callable[[Lease], Awaitable[object]], lease: Lease, ending: Ending) -> None:
    await _call(work, lease)
    lease._check_committable(is_last_chance=True)
    ending.has_returned = True


async def _call(work: Callable[[Lease], Awaitable[object]], lease: Lease) -> None:
    with working_under(lease):
        pending = work(lease)
        # A plain function has done its work by now, so it must not count as failed.
        if not inspect.isawaitable(pending):
            finished(work, pending)
            return
        try:
            await awaited(pending)
        except asyncio.CancelledError as error:
            # The work has awaited a cancelled task of its own. That must not end the loop.
            task = asyncio.current_task()
            if sys.version_info >= (3, 11) and task and not cancellations(task):
                raise RuntimeError("the work has passed on the cancellation of another task") from error
            raise


async def until_lost(lease: Lease, work: Callable[[], Awaitable[Result]]) -> Result:
    """Like `Lease.run`, but in the caller's task, which keeps its context variables."""
    stopper = lease._stopper = Stopper(lease)
    try:
        with working_under(lease):
            result = await awaited(work())
    except BaseException as error:
        if stopped := stopper.end(error):
            raise stopped from None
        raise
    finally:
        lease._stopper = None
    stopper.end(None)
    return result

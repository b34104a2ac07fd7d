"""Jobs of programs with threads: on a schedule, or while this process leads."""

from __future__ import annotations

import functools
import inspect
import threading
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, TypeVar, cast

from fencepost import _native
from fencepost._checks.open_transactions import frameworks
from fencepost._jobs.failures import PAUSE, Failures, OnError, check_work, logging_end
from fencepost._jobs.scheduled import Ending, Expressions, Scheduled, Zone, finish_at_commit, finish_raised
from fencepost._locking.decorators import NameFrom, OncePer, finished, working_under
from fencepost._locking.leases import BaseLock, logging_errors
from fencepost._locking.lock_requests import BaseLocks, Request
from fencepost._runtime.callers import current_caller
from fencepost._runtime.native_calls import run, run_until
from fencepost._runtime.options import Span, options
from fencepost._runtime.user_warnings import warn_of_blocked_loop
from fencepost.errors import Error, Invalid, _is_late_refusal

if TYPE_CHECKING:
    from typing_extensions import ParamSpec

    from fencepost import aio
    from fencepost.locks import Election, Lease

    Given = ParamSpec("Given")

Result = TypeVar("Result")


class Jobs(BaseLocks[Request]):
    """The methods of `Locks` that run jobs."""

    _lease: type[Lease]

    if TYPE_CHECKING:

        @property
        def aio(self) -> aio.Locks: ...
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
    ) -> OncePer:
        """Decorate a function so that it runs only once for each tick of a cron expression, whichever hosts call it.

        Use it when a timer such as Celery's beat calls the function on several hosts. One call runs it, and the others
        return None. If you set `attempts`, the others wait instead, and one of them takes over `retry_pause` after a
        run has failed or its host has died. `time_zone` defaults to that of this host, and the call raises if that
        gives other ticks than the zone in which the job already runs.

        The function runs under a lock that is named as with `exclusive`, and each name is a job with its own ticks and
        recorded runs. If an earlier run still holds the lock at the next tick, or after `wait`, the call raises `Busy`.
        From Python 3.13 on, a coroutine that catches its cancellation and returns counts as failed, unless you set
        `succeed_after_stop`. `keep_error` is as in `schedule`, and `in_transaction` as in `lock`.
        """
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

        def decorate(function: Callable[Given, Result]) -> Callable[Given, Result | None]:
            naming = name_calls(function)
            if inspect.iscoroutinefunction(function):
                return self.aio._on_schedule(job, naming, function, succeed_after_stop)  # type: ignore[return-value]

            @functools.wraps(function)
            def run_if_due(*args: Given.args, **given: Given.kwargs) -> Result | None:
                title = naming.of_call(*args, **given)
                if attempts > 1:
                    warn_of_blocked_loop(wait)
                native, attempt = run(job.begin(self._client, title))
                if not job.is_due(title, native, attempt):
                    naming.check_skip()
                    return None
                lease = self._lease_for(job, title, native, attempt)
                with lease, job.running(title, attempt):
                    try:
                        with working_under(lease):
                            result = finished(function, function(*args, **given))
                    except BaseException as error:
                        run(finish_raised(attempt, error))
                        raise
                    if not lease._records_at_commit(functools.partial(finish_at_commit, attempt)):
                        run(attempt.finish(succeeded=True))
                    return result

            return naming.note_job(self._client, run_if_due)

        return cast("OncePer", decorate)

    def schedule(
        self,
        name: str,
        schedule: Expressions,
        work: Callable[[Lease], object],
        *,
        time_zone: Zone = None,
        attempts: int = 1,
        retry_pause: Span = 10,
        allowed_delay: Span | None = None,
        ttl: Span | None = None,
        max_hold: Span | None = None,
        stop: threading.Event | None = None,
        succeed_after_stop: bool = False,
        keep_error: bool = False,
        in_transaction: bool = False,
        on_error: OnError = None,
    ) -> None:
        """Call `work(lease)` on a cron schedule. If several hosts make this call, only one of them runs each tick.

        The call blocks until `stop` is set, so give it a thread. When it starts, it also joins a tick that has begun
        but not succeeded, if that has `attempts` left. It keeps going after exceptions and outages, which it passes to
        `on_error` or else logs. An error that no retry can fix, such as `Denied`, is logged and raised.

        A run that ends after `stop` is set counts as failed, since it may have left work undone. If you set
        `succeed_after_stop`, returning counts as a success, so work that stops early must raise.

        The job's history names the type of an exception. With `keep_error`, it also has its text, which every client of
        the store can read. `fencepost rerun-job NAME` makes one of the hosts run a failed tick again.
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
            timer = job.timer(self._client, name)
            failures = Failures(name, on_error)
            _check(work, "schedule")
            while due := _acquire(timer.next, stop, failures):
                native, attempt = due
                with failures.reporting(), self._lease_for(job, name, native, attempt) as lease:
                    ending = Ending(succeed_after_stop=succeed_after_stop)
                    try:
                        with working_under(lease), job.running(name, attempt):
                            _call(work, lease)
                            lease._check_committable(is_last_chance=True)
                        ending.has_returned = True
                    except KeyboardInterrupt:
                        ending.is_stopping = True
                        raise
                    except Invalid as error:
                        ending.is_refused = _is_late_refusal(error)
                        raise
                    finally:
                        ending.is_stopping |= bool(stop and stop.is_set())
                        run(ending.record(attempt))

    def lead(
        self,
        name: str,
        work: Callable[[Lease], object],
        *,
        word: str = "",
        priority: int | None = None,
        ttl: Span | None = None,
        max_hold: Span | None = None,
        labels: Mapping[str, str] | None = None,
        stop: threading.Event | None = None,
        in_transaction: bool = False,
        on_error: OnError = None,
    ) -> None:
        """Call `work(lease)` whenever this process leads the election `name`, so that only one process does the work.

        A thread cannot be interrupted, so `work` must return by itself once `lease.lost` is set. After a loss, an
        outage or an exception, the call passes the error to `on_error` or else logs it, and campaigns again. An error
        that no retry can fix, such as `Denied`, is logged and raised.

        If `work` returns while it still leads, the call resigns and returns. Setting `stop` ends the campaign, and
        `work` should watch that event too. The other options are those of `Election.campaign`.
        """
        with logging_end(name):
            request: BaseLock[Any] = self.election(name).campaign(
                word, priority=priority, ttl=ttl, max_hold=max_hold, labels=labels, in_transaction=in_transaction
            )
            failures = Failures(name, on_error)
            _check(work, "lead")
            request._refuse_mistakes(is_blocking=True)
            while native := _acquire(request._begin, stop, failures):
                with failures.reporting(is_term=True):
                    with self._lease(native, request, current_caller()) as lease, working_under(lease):
                        _call(work, lease)
                    return
                (stop or threading.Event()).wait(PAUSE)

    def _lease_for(self, job: Scheduled, name: str, native: _native.Lease, attempt: _native.TickRun) -> Lease:
        """Wrap the lease. If it is lost already, give the unused attempt back; entering the lease raises `Lost`."""
        request = self.lock(name, max_hold=job.options.max_hold, in_transaction=job.in_transaction)
        lease = self._lease(native, request, current_caller())
        lease._is_retried_on_error = True
        if lease._loss():
            with logging_errors():
                run(attempt.finish(succeeded=False))
        return lease


def _check(work: Callable[[Lease], object], method: str) -> None:
    if inspect.iscoroutinefunction(work):
        raise Invalid(f"the work is a coroutine function; await `locks.aio.{method}` instead")
    check_work(work, method)
    warn_of_blocked_loop(None)


def _call(work: Callable[[Lease], object], lease: Lease) -> None:
    for framework in frameworks:
        framework.before_blocking_job()
    lease.check()  # the test of a connection can take long
    finished(work, work(lease))


def _acquire(begin: Callable[[], _native.Call], stop: threading.Event | None, failures: Failures) -> Any:
    """Repeat the call through outages, and return its result. Return None if `stop` is set."""
    while not (stop and stop.is_set()):
        try:
            return run_until(begin(), stop) if stop else run(begin())
        except Error as error:
            failures.tolerate(error)
        (stop or threading.Event()).wait(PAUSE)
    return None

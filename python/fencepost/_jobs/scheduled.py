"""The code that the blocking and the asyncio form of `on_schedule` and `schedule` share."""

from __future__ import annotations

import contextlib
import traceback
from collections.abc import Callable, Iterator, Sequence
from contextvars import ContextVar
from datetime import datetime, timezone, tzinfo
from typing import NamedTuple, Union

from fencepost import _native
from fencepost._checks.open_transactions import refuse_open_transaction
from fencepost._jobs import celery_retries
from fencepost._locking.decorators import NameFrom, Naming, check_arguments, is_success
from fencepost._locking.reentry import Reentry
from fencepost._runtime.logs import logger
from fencepost._runtime.options import Options, Span
from fencepost.errors import Error, Invalid, _is_late_refusal

Expressions = Union[str, Sequence[str]]
"""A cron expression, or several."""
Zone = Union[str, tzinfo, None]
"""A time zone: a name such as "Europe/Berlin", a `ZoneInfo`, or a fixed offset."""

_USAGE = 'on_schedule("0 3 * * *")'
_SAME_TICK = 30.0  # seconds: half the interval of a job that runs each minute


class Tick(NamedTuple):
    """The tick of a schedule that a run belongs to."""

    time: datetime
    """When the tick was due, in UTC. It is the same for all attempts, so it makes a good idempotency key."""
    attempt: int
    """The number of this attempt, counted from 1."""


_tick: ContextVar[Tick] = ContextVar("fencepost.tick")


def current_tick() -> Tick:
    """Inside a job of `schedule` or `on_schedule`, return the tick that it runs for and the attempt's number."""
    tick = _tick.get(None)
    if tick is None:
        raise Invalid("`current_tick()` works only inside a job of `@on_schedule` or `schedule`")
    return tick


class Scheduled:
    """The terms of a scheduled job. A wrong one raises `Invalid` at the definition, before the first run."""

    def __init__(
        self,
        schedule: Expressions,
        time_zone: Zone,
        attempts: int,
        retry_pause: Span,
        allowed_delay: Span | None,
        options: Options,
        *,
        in_transaction: bool,
        keep_error: bool,
    ) -> None:
        if not isinstance(schedule, Sequence):
            raise Invalid(f"the job needs a cron expression, as in `{_USAGE}`")
        check_arguments(_USAGE, None, None, retry_pause, allowed_delay, options.ttl, options.wait, options.max_hold)
        if not 1 <= attempts <= _native.MAX_ATTEMPTS:
            raise Invalid(f"a tick has 1 to {_native.MAX_ATTEMPTS} attempts, not {attempts}")
        expression = schedule if isinstance(schedule, str) else "; ".join(schedule)
        self._native = _native.Schedule(expression, _name_of(time_zone), attempts, retry_pause, allowed_delay)
        self.options = options
        self.in_transaction = in_transaction
        self._keep_error = keep_error
        for warning in self._native.warnings():
            logger.warning("%s", warning)

    @staticmethod
    def naming(name: str | None, name_from: NameFrom) -> Callable[[Callable[..., object]], Naming]:
        """Check the names of the decorator, and return how it names the calls of a function."""
        check_arguments(_USAGE, name, name_from)
        return lambda function: Naming.of_job(function, name, name_from, _SAME_TICK)

    def timer(self, client: _native.Client, name: str) -> _native.Timer:
        """Return a timer for the ticks from now on."""
        self._refuse_mistakes(client, name)
        return self._native.timer(client, name, self.options)

    def begin(self, client: _native.Client, name: str) -> _native.Call:
        """Return the call that waits for the lock, and claims an attempt. Pass its pair of results to `is_due`.

        The pair is a lease and a `TickRun`, or, if the tick needs no run, whether it has succeeded and the reason.
        """
        self._refuse_mistakes(client, name)
        return self._native.begin(client, name, self.options)

    def _refuse_mistakes(self, client: _native.Client, name: str) -> None:
        if not self.in_transaction:
            refuse_open_transaction(name)
        Reentry(client, [name]).refuse_self_wait()

    @staticmethod
    def is_due(name: str, lease_or_success: object, why: object) -> bool:
        """Return whether `begin` has claimed a run. Raise if a Celery retry would succeed without doing the work."""
        if lease_or_success is False and celery_retries.is_undone(name):
            advice = "set `attempts` above the task's `max_retries`"
            raise Error(f"this retry cannot run {name!r}: {why}; {advice}", lock=name)
        return isinstance(lease_or_success, _native.Lease)

    @contextlib.contextmanager
    def running(self, name: str, run: _native.TickRun) -> Iterator[None]:
        """Start the run, let `current_tick` return its tick, and note an exception for the job's history."""
        run.start()
        celery_retries.note_begun(name)
        before = _tick.set(Tick(datetime.fromtimestamp(run.tick_unix_ms // 1000, timezone.utc), run.attempt))
        try:
            yield
        except BaseException as error:
            run.note_error(type(error).__qualname__, _text_of(error) if self._keep_error else None)
            raise
        finally:
            with contextlib.suppress(ValueError):  # the garbage collector ends an abandoned task in another context
                _tick.reset(before)


def finish_raised(run: _native.TickRun, error: BaseException) -> _native.Call:
    """Return the call that records the outcome of a run that has raised."""
    return run.finish_refused() if _is_late_refusal(error) else run.finish(succeeded=is_success(error))


def finish_at_commit(run: _native.TickRun, is_committed: bool) -> _native.Call:
    """Return the call that records a run whose transaction has ended after it. Its work is not repeated."""
    return run.finish(succeeded=True) if is_committed else run.finish_refused()


class Ending:
    """How a run has ended."""

    has_returned = False
    is_refused = False
    """Whether a check has failed after the work."""
    is_stopping = False
    """Whether the host has got its stop signal."""

    def __init__(self, *, succeed_after_stop: bool) -> None:
        self._succeed_after_stop = succeed_after_stop

    def record(self, run: _native.TickRun) -> _native.Call:
        """Return the call that records the outcome."""
        if self.is_refused:
            return run.finish_refused()
        if self.is_stopping and not (self.has_returned and self._succeed_after_stop):
            return run.finish_stopped(self.has_returned)
        return run.finish(succeeded=self.has_returned)


def _text_of(error: BaseException) -> str:
    """Return the end of the traceback. Unlike `str`, this cannot fail, and the store takes no lone surrogates."""
    return "".join(traceback.format_exception_only(type(error), error)).encode(errors="replace").decode()


def _name_of(zone: Zone) -> str | None:
    if not isinstance(zone, tzinfo):
        return zone
    # `ZoneInfo` has a key, and the zones of pytz have a name.
    if name := getattr(zone, "key", None) or getattr(zone, "zone", None):
        return str(name)
    offset = zone.utcoffset(None)
    if offset is None:
        raise Invalid(f"the time zone {zone!r} has no name; pass one such as 'Europe/Berlin'")
    return timezone(offset).tzname(None).removeprefix("UTC") or "UTC"

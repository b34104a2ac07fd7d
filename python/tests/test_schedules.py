"""`on_schedule`, and retries of Celery tasks under it and under `once_per`."""

from __future__ import annotations

import asyncio
import gc
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timedelta, timezone
from pathlib import Path
from threading import Event
from typing import Any
from zoneinfo import ZoneInfo

import pytest
from conftest import python, until

import fencepost
from fencepost._jobs.scheduled import Scheduled
from fencepost.testing import MemoryStore

DAILY = f"0 {(datetime.now(timezone.utc) + timedelta(hours=12)).hour} * * *"
"""Its ticks are half a day away."""


@pytest.mark.parametrize("is_async", [False, True])
def test_each_tick_runs_once_and_a_failed_one_again_while_attempts_are_left(
    fencepost_store: MemoryStore, is_async: bool
) -> None:
    ticks = []

    def divide(by: int) -> float:
        ticks.append(fencepost.current_tick())
        assert fencepost.current_lease().name == "a"
        return 1 / by

    async def divide_later(by: int) -> float:
        return divide(by)

    decorate = fencepost_store.locks.on_schedule(DAILY, "a", time_zone="UTC", attempts=2, retry_pause=0)
    call: Callable[[int], object] = (
        (lambda by: asyncio.run(decorate(divide_later)(by))) if is_async else decorate(divide)
    )
    with pytest.raises(ZeroDivisionError):
        call(0)
    assert [call(1), call(1)] == [1, None]
    fencepost_store.advance("24h")
    for _ in range(2):
        with pytest.raises(ZeroDivisionError):
            call(0)
    assert call(1) is None
    today = ticks[0].time
    tomorrow = today + timedelta(days=1)
    assert ticks == [(today, 1), (today, 2), (tomorrow, 1), (tomorrow, 2)]
    assert f"{today.minute} {today.hour} * * *" == DAILY


def test_a_waiting_call_takes_over_after_a_loss(fencepost_store: MemoryStore) -> None:
    locks = fencepost_store.locks
    has_begun, may_end = Event(), Event()

    @locks.on_schedule(DAILY, "a", time_zone="UTC", attempts=3, retry_pause=0)
    def work() -> int:
        attempt = fencepost.current_tick().attempt
        if attempt == 1:
            has_begun.set()
            may_end.wait(60)
        return attempt

    with ThreadPoolExecutor() as pool:
        first = pool.submit(work)
        assert has_begun.wait(60)
        second = pool.submit(work)
        until(lambda: any(state.waiters for state in locks.states()))
        fencepost_store.end_lease("a")
        assert second.result(60) == 2
        may_end.set()
        with pytest.raises(fencepost.Lost):
            first.result(60)
    assert work() is None


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("error", [fencepost.Lost, InterruptedError])
def test_an_attempt_that_ends_before_its_work_does_not_count(
    fencepost_store: MemoryStore, monkeypatch: pytest.MonkeyPatch, is_async: bool, error: type[Exception]
) -> None:
    def attempt() -> int:
        return fencepost.current_tick().attempt

    async def attempt_later() -> int:
        return attempt()

    def after_the_claim(_name: str, lease: Any, _run: object) -> bool:
        if error is InterruptedError:
            raise InterruptedError
        fencepost_store.end_lease("a")
        assert lease.lost(60).wait()
        return True

    decorate = fencepost_store.locks.on_schedule(DAILY, "a", time_zone="UTC")
    call: Callable[[], object] = (lambda: asyncio.run(decorate(attempt_later)())) if is_async else decorate(attempt)
    with monkeypatch.context() as patch, pytest.raises(error):
        patch.setattr(Scheduled, "is_due", staticmethod(after_the_claim))
        call()
    gc.collect()
    until(lambda: not any(state.holders for state in fencepost_store.locks.states()))
    assert [call(), call()] == [1, None]


def test_a_lock_that_is_held_for_something_else_is_no_success(fencepost_store: MemoryStore) -> None:
    locks = fencepost_store.locks
    with locks.lock("a"), pytest.raises(fencepost.Busy):
        locks.on_schedule(DAILY, "a", time_zone="UTC", wait=0)(lambda: 1)()


def test_a_wrong_decorator_fails_where_it_is_written(fencepost_store: MemoryStore) -> None:
    wrong: list[tuple[Any, dict[str, Any], str]] = [
        ("0 24 * * *", {}, "the hour is"),
        ("@daily", {"time_zone": "Berlin"}, "unknown"),
        ("@daily", {"attempts": 0}, "1 to 100"),
        (print, {}, "needs a cron expression"),
    ]
    for schedule, given, message in wrong:
        with pytest.raises(fencepost.Invalid, match=message):
            fencepost_store.locks.on_schedule(schedule, **given)


def test_each_name_from_the_arguments_has_its_own_ticks(
    fencepost_store: MemoryStore, caplog: pytest.LogCaptureFixture
) -> None:
    def report(tenant: str) -> str:
        return tenant

    locks = fencepost_store.locks
    for place, zone in enumerate([ZoneInfo("UTC"), timezone.utc, timezone(-timedelta(minutes=90))]):
        each = locks.on_schedule([DAILY, DAILY], name_from=f"{place}/{{tenant}}", time_zone=zone)(report)
        assert [each("a"), each("b"), each("a")] == ["a", "b", None]
    until(lambda: "is far from its tick" in caplog.text and "(-01:30)" in caplog.text)
    locks.on_schedule("*/90 * * * *")
    assert "the step 90 is larger" in caplog.text
    with pytest.raises(fencepost.Invalid, match="in Spring both day fields must match"):
        locks.on_schedule("0 0 9 1-7 * MON")


def test_a_host_whose_implied_zone_gives_other_ticks_refuses_the_job(
    fencepost_store: MemoryStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    locks = fencepost_store.locks
    assert locks.on_schedule(DAILY, "a", time_zone="UTC")(lambda: "ran")() == "ran"
    monkeypatch.delenv("CRON_TZ", raising=False)
    monkeypatch.setenv("TZ", "Asia/Tokyo")
    with pytest.raises(fencepost.Error, match="runs in the time zone UTC"):
        locks.on_schedule(DAILY, "a")(lambda: "ran")()
    with pytest.raises(fencepost.Error, match="runs in the time zone UTC"):
        locks.schedule("a", DAILY, print)
    assert locks.on_schedule(DAILY, "b")(lambda: "ran")() == "ran"


def test_a_timer_whose_interval_equals_the_period_loses_no_run(fencepost_store: MemoryStore) -> None:
    cleanup = fencepost_store.locks.once_per("1h", "cleanup")(lambda: "ran")
    for seconds in [3610, 3590] * 3:
        fencepost_store.advance(seconds)
        assert [cleanup(), cleanup()] == ["ran", None]


def test_a_celery_retry_does_the_work_or_fails(redis_url: str, namespace: str) -> None:
    # In a process of its own, since a worker takes over the logging and the default app.
    python(f"""
        import sys
        sys.path.insert(0, {str(Path(__file__).parent)!r})
        from test_schedules import retry_tasks
        retry_tasks({redis_url!r}, {namespace!r})
    """)


def retry_tasks(redis_url: str, namespace: str) -> None:
    import celery
    from celery.contrib.testing.worker import start_worker

    app = celery.Celery(broker="memory://", backend="cache+memory://", set_as_current=False)
    app.conf.broker_transport_options = {"polling_interval": 0.01}
    locks = fencepost.open(redis_url, namespace=namespace)
    tries: list[str] = []

    def fail_once(name: str) -> str:
        tries.append(name)
        if tries.count(name) == 1:
            raise OSError("the first try fails")
        return "done"

    def fail_afterwards() -> str:
        locks.once_per("1h", "before")(tries.append)("before")
        return fail_once("afterwards")

    async def fail_once_later(name: str) -> str:
        return fail_once(name)

    functions: dict[str, Callable[..., object]] = {
        "period": locks.once_per("1h", "period")(fail_once),
        "async": lambda name: asyncio.run(locks.once_per("1h", name_from="{name}")(fail_once_later)(name)),
        "afterwards": lambda _name: fail_afterwards(),
        "two": locks.on_schedule(DAILY, "two", time_zone="UTC", attempts=2, retry_pause=0)(fail_once),
        "one": locks.on_schedule(DAILY, "one", time_zone="UTC")(fail_once),
    }

    def call(name: str) -> object:
        return functions[name](name)

    task = app.task(autoretry_for=(OSError,), default_retry_delay=0, shared=False)(call)
    with locks, app, start_worker(app, perform_ping_check=False, shutdown_timeout=60):
        results = {name: task.delay(name).get(timeout=60, interval=0.01, propagate=False) for name in functions}
        assert task.delay("period").get(timeout=60, interval=0.01) is None
    assert "no attempt is left; set `attempts`" in str(results.pop("one"))
    assert set(results.values()) == {"done"}, results
    assert sorted(tries) == sorted(["before", "one", *2 * ["period", "async", "afterwards", "two"]]), tries


def test_the_pause_before_a_retry_shortens_the_time_for_its_work(tmp_path: Path) -> None:
    locks = fencepost.open(f"file:{tmp_path}")
    times = []

    @locks.on_schedule(DAILY, "a", time_zone="UTC", attempts=2, retry_pause=2, max_hold=60)
    def job() -> None:
        times.append(fencepost.current_lease()._time_for_work())
        raise ZeroDivisionError

    for _ in range(2):
        with pytest.raises(ZeroDivisionError):
            job()
    assert times[1] is not None
    assert times[1] < 58.5, "59 s without the pause"

"""`schedule` and `lead`, which go on by themselves."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import os
import subprocess
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from queue import Queue
from threading import Event
from typing import Any

import pytest
from asgiref.sync import sync_to_async
from conftest import Servers, until
from shops import Shop
from test_schedules import DAILY

import fencepost
from fencepost.testing import MemoryStore

both_forms = pytest.mark.parametrize("is_async", [False, True])


@contextlib.contextmanager
def host(
    locks: fencepost.Locks, method: str, *args: str, work: Callable[[Any], bool], is_async: bool, **options: Any
) -> Iterator[None]:
    """Run the loop in a thread, and stop it at the end. If `work` returns True, the run lasts until a stop or loss."""
    stop = Event()

    def block(lease: fencepost.Lease) -> None:
        if work(lease):
            until(lambda: stop.is_set() or lease.lost.is_set())

    async def sleep(lease: fencepost.aio.Lease) -> None:
        if work(lease):
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.Event().wait()

    async def main() -> None:
        task = asyncio.ensure_future(getattr(locks.aio, method)(*args, sleep, **options))
        await asyncio.to_thread(stop.wait)
        task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await task

    def loop() -> None:
        if is_async:
            asyncio.run(main())
        else:
            getattr(locks, method)(*args, block, stop=stop, **options)

    with ThreadPoolExecutor() as pool:
        running = pool.submit(loop)
        try:
            yield
        finally:
            stop.set()
            running.result(60)


@both_forms
def test_a_timer_goes_on_after_an_exception(fencepost_store: MemoryStore, is_async: bool) -> None:
    ticks: Queue[fencepost.Tick] = Queue()
    errors: list[Exception] = []

    def fail(lease: Any) -> bool:
        assert fencepost.current_lease() is lease
        ticks.put(fencepost.current_tick())
        raise ZeroDivisionError

    locks = fencepost_store.locks
    with host(locks, "schedule", "a", "* * * * * *", work=fail, is_async=is_async, on_error=errors.append):
        first, second = ticks.get(timeout=60), ticks.get(timeout=60)
    assert first.time < second.time
    assert isinstance(errors[0], ZeroDivisionError)


@both_forms
@pytest.mark.parametrize("call", [("lead", "janitor"), ("schedule", "janitor", "* * * * * *")], ids=lambda it: it[0])
def test_the_error_that_ends_a_loop_is_logged(
    redis_url: str, caplog: pytest.LogCaptureFixture, call: tuple[str, ...], is_async: bool
) -> None:
    with (
        fencepost.open(redis_url.replace("//", "//nobody:wrong@"), lazy=True) as locks,
        pytest.raises(fencepost.Denied) as denied,
        host(locks, *call, work=bool, is_async=is_async, on_error=print),
    ):
        until(lambda: "janitor has stopped" in caplog.text)
    [record] = [each for each in caplog.records if each.levelname == "ERROR"]
    assert str(denied.value) in record.getMessage()


def test_an_exception_that_stops_a_loop_on_the_main_thread_is_not_logged(caplog: pytest.LogCaptureFixture) -> None:
    def stop(error: Exception) -> None:  # a signal handler can do the same
        raise error

    with fencepost.open("memory:stopped-loop") as locks:
        with pytest.raises(ZeroDivisionError):
            locks.lead("janitor", lambda _: 1 / 0, on_error=stop)
        assert not caplog.records
        with pytest.raises(ZeroDivisionError):
            asyncio.run(asyncio.to_thread(locks.lead, "janitor", lambda _: 1 / 0, on_error=stop))
        assert "janitor has stopped" in caplog.text


@both_forms
def test_a_starting_host_takes_over_a_run_that_returned_after_a_stop(
    fencepost_store: MemoryStore, is_async: bool
) -> None:
    locks = fencepost_store.locks
    attempts: Queue[int] = Queue()
    terms: dict[str, Any] = {"time_zone": "UTC", "attempts": 5, "retry_pause": 0}

    def work(_lease: object) -> bool:
        attempts.put(fencepost.current_tick().attempt)
        return True

    with pytest.raises(ZeroDivisionError):
        locks.on_schedule(DAILY, "a", **terms)(lambda: 1 / 0)()
    for attempt in (2, 3):
        with host(locks, "schedule", "a", DAILY, work=work, is_async=is_async, **terms):
            assert attempts.get(timeout=60) == attempt
    assert locks.on_schedule(DAILY, "a", **terms)(lambda: fencepost.current_tick().attempt)() == 4


@both_forms
@pytest.mark.parametrize(
    ("succeeds", "record"), [(False, "returned after its host's stop signal"), (True, "succeeded")]
)
def test_the_record_of_work_that_returned_after_a_stop(
    tmp_path: Path, is_async: bool, succeeds: bool, record: str
) -> None:
    url, has_begun = f"file:{tmp_path}", Event()

    def work(_lease: object) -> bool:
        has_begun.set()
        return True

    terms: dict[str, Any] = {"time_zone": "UTC", "attempts": 3, "retry_pause": 0, "succeed_after_stop": succeeds}
    with fencepost.open(url) as locks:
        with pytest.raises(ZeroDivisionError):  # so that the host finds a tick to join
            locks.on_schedule(DAILY, "a", **terms)(lambda: 1 / 0)()
        with host(locks, "schedule", "a", DAILY, work=work, is_async=is_async, **terms):
            assert has_begun.wait(60)
    shown = show_job(url)
    assert record in shown
    assert ("succeeded" in shown) == succeeds, shown


@pytest.mark.parametrize("attempts", [1, 2])  # with 2, the next tick is too near for another attempt
def test_a_cancellation_lets_a_run_finish_that_nobody_would_repeat(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, attempts: int
) -> None:
    monkeypatch.setattr("fencepost._jobs.with_asyncio._WARN_AFTER", 0)
    url = f"file:{tmp_path}"

    async def main() -> None:
        has_begun = asyncio.Event()

        async def work(_lease: object) -> None:
            has_begun.set()
            await asyncio.to_thread(until, lambda: "the shutdown is waiting for a run of a" in caplog.text)

        async with await fencepost.aio.open(url) as locks:
            job = asyncio.ensure_future(locks.schedule("a", "* * * * * *", work, attempts=attempts))
            await has_begun.wait()
            job.cancel()
            with pytest.raises(asyncio.CancelledError):
                await job

    asyncio.run(asyncio.wait_for(main(), 60))
    assert "succeeded" in show_job(url)


@both_forms
def test_close_gives_a_run_time_to_finish_and_to_record_its_end(tmp_path: Path, is_async: bool) -> None:
    url, has_begun = f"file:{tmp_path}", Event()
    locks = fencepost.open(url)

    def is_closing() -> bool:
        try:
            with locks.lock("b"):
                return False
        except fencepost.Error:
            return True

    def work(_lease: object) -> None:
        has_begun.set()
        until(is_closing)

    async def main() -> None:
        async def run(lease: object) -> None:
            await asyncio.to_thread(work, lease)

        job = asyncio.ensure_future(locks.aio.schedule("a", "* * * * * *", run))
        assert await asyncio.to_thread(has_begun.wait, 60)
        await locks.aio.close()
        await asyncio.gather(job, return_exceptions=True)

    if is_async:
        asyncio.run(main())
    else:
        with ThreadPoolExecutor() as pool, locks:
            pool.submit(locks.schedule, "a", "* * * * * *", work)
            assert has_begun.wait(60)
    assert "succeeded" in show_job(url)


def show_job(url: str) -> str:
    return subprocess.check_output([os.environ["FENCEPOST_COMMAND"], "--store", url, "jobs", "a"], text=True)


@both_forms
def test_a_candidate_leads_again_after_a_loss_and_an_exception(fencepost_store: MemoryStore, is_async: bool) -> None:
    locks = fencepost_store.locks
    terms: list[int] = []
    errors: list[Exception] = []

    def work(lease: Any) -> bool:
        terms.append(lease.term)
        return 1 / (2 - len(terms)) > 0

    with host(locks, "lead", "a", work=work, is_async=is_async, word="here", on_error=errors.append):
        until(lambda: len(terms) == 1)
        fencepost_store.end_lease("a")
        until(lambda: len(terms) == 3 and not locks.state("a").holders)
    assert terms == sorted(set(terms))
    assert [type(error) for error in errors] == [fencepost.Lost, ZeroDivisionError]


@both_forms
def test_a_candidate_that_is_stopped_leaves_the_queue(fencepost_store: MemoryStore, is_async: bool) -> None:
    locks = fencepost_store.locks
    with locks.election("a").campaign():
        with host(locks, "lead", "a", work=lambda _: True, is_async=is_async):
            until(lambda: bool(locks.state("a").waiters))
        until(lambda: not locks.state("a").waiters)


def test_an_error_that_no_retry_cures_ends_the_loop(fencepost_store: MemoryStore) -> None:
    locks = fencepost_store.locks
    with pytest.raises(fencepost.Invalid):
        locks.lead("", print)
    with pytest.raises(fencepost.Invalid, match="retry pause"):
        locks.schedule("a", DAILY, print, attempts=2, max_hold=1, stop=Event())
    with pytest.raises(fencepost.Invalid, match=r"locks\.aio\.lead"):
        locks.lead("a", asyncio.sleep)  # type: ignore[arg-type]


@pytest.mark.parametrize(("is_async", "ending"), [(False, SystemExit), (True, asyncio.CancelledError)])
def test_work_that_exits_or_passes_on_a_cancellation_ends_no_candidate(
    fencepost_store: MemoryStore, is_async: bool, ending: type[BaseException]
) -> None:
    errors: list[Exception] = []

    def work(_: object) -> bool:
        raise ending

    with host(fencepost_store.locks, "lead", "a", work=work, is_async=is_async, on_error=errors.append):
        until(lambda: len(errors) >= 2)


def test_a_loss_is_true_only_after_the_lease_has_ended(fencepost_store: MemoryStore) -> None:
    locks = fencepost_store.locks
    leases: list[Any] = [locks.lock("a").acquire(), asyncio.run(locks.aio.lock("b").acquire())]
    for lease in leases:
        assert not lease.lost
        fencepost_store.end_lease(lease.name)
        assert lease.lost


@pytest.mark.parametrize("call", [("lead", "a"), ("schedule", "a", DAILY)])
def test_work_that_takes_no_lease_is_refused_at_once(fencepost_store: MemoryStore, call: tuple[str, ...]) -> None:
    def report() -> None: ...

    (method, *args), stop = call, Event()
    stop.set()
    with pytest.raises(fencepost.Invalid, match="takes the lease"):
        getattr(fencepost_store.locks, method)(*args, report, stop=stop)
    with pytest.raises(fencepost.Invalid, match="takes the lease"):
        asyncio.run(asyncio.wait_for(getattr(fencepost_store.locks.aio, method)(*args, report), 60))
    getattr(fencepost_store.locks, method)(*args, functools.wraps(report)(lambda _: report()), stop=stop)


@both_forms
@pytest.mark.parametrize("call", [("lead", "a"), ("schedule", "a", "* * * * * *")])
def test_django_connects_again_for_the_next_run(
    servers: Servers, fencepost_store: MemoryStore, is_async: bool, call: tuple[str, ...]
) -> None:
    (method, *args), shop = call, Shop(servers["postgres"].url)
    ends, opened = contextlib.ExitStack(), []

    def lose_connection() -> None:
        opened.append(ends.enter_context(shop.django()))
        opened[0].ensure_connection()
        shop.execute(f"SELECT pg_terminate_backend({opened[0].connection.info.backend_pid}, 60000)")

    def work(_lease: object) -> None:
        with ends, opened[0].cursor() as cursor:
            cursor.execute("SELECT 1")
        raise ZeroDivisionError

    def end(error: Exception) -> None:
        raise error

    async def main() -> None:
        await sync_to_async(lose_connection)()
        await getattr(fencepost_store.locks.aio, method)(*args, sync_to_async(work), on_error=end)

    if not is_async:
        lose_connection()
    with pytest.raises(ZeroDivisionError):
        asyncio.run(main()) if is_async else getattr(fencepost_store.locks, method)(*args, work, on_error=end)

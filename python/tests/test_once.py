"""`once` repeats no work because of its result or its caller."""

from __future__ import annotations

import asyncio
import functools
import gc
import sys
from collections.abc import Callable, Generator, Iterator
from concurrent.futures import Future
from typing import Any
from unittest import mock

import anyio
import pytest
from conftest import Servers, until
from shops import Shop

import fencepost
from fencepost.testing import MemoryStore

# test_once_values.py checks the warning.
pytestmark = [pytest.mark.quick, pytest.mark.filterwarnings("ignore::fencepost.ResultWarning")]

Call = Callable[..., Any]


@pytest.fixture
def locks(fencepost_store: MemoryStore) -> fencepost.Locks:
    return fencepost.open("memory:once")


@pytest.fixture(params=["threads", "asyncio"])
def once(request: pytest.FixtureRequest, locks: fencepost.Locks) -> Call:
    if request.param == "threads":
        return locks.once
    return lambda *args, **options: asyncio.run(locks.aio.once(*args, **options))


def nested(levels: int) -> object:
    return functools.reduce(lambda inner, _: [inner], range(levels), list[object]())


def started_generator() -> object:
    lines = (line for line in "ab")
    next(lines)
    return lines


UNFIT: dict[str, tuple[Callable[[], object], object]] = {
    "encoder": (lambda: "paid", (int, str)),
    "deep for the store": (lambda: nested(126), None),
    "deep for Python": (lambda: nested(20_000), None),
    "long": (lambda: "x" * 300_000, None),
    "started generator": (started_generator, None),
}


@pytest.mark.parametrize("kind", UNFIT)
def test_only_the_worker_gets_an_unfit_result(once: Call, kind: str, caplog: pytest.LogCaptureFixture) -> None:
    make, codec = UNFIT[kind]
    result = make()
    assert [once("a", lambda: result, codec=codec)] == [result]
    assert "a repeated request gets no result" in caplog.text
    with pytest.raises(fencepost.NoResult):
        once("a", make, codec=codec)


@pytest.mark.timed
def test_a_server_that_refuses_the_size_leaves_the_work_done(servers: Servers) -> None:
    url = servers["postgres"].url
    with Shop(url).connect(autocommit=True) as connection:
        connection.execute("ALTER TABLE fencepost.cells ADD CHECK (namespace <> 'tight' OR length(value) < 1000)")

    with fencepost.open(url, namespace="tight") as locks:
        assert locks.once("a", lambda: "x" * 1000) == "x" * 1000
        with pytest.raises(fencepost.NoResult):
            locks.once("a", lambda: "again")


def test_an_interrupt_of_the_codec_leaves_the_work_done(once: Call) -> None:
    with pytest.raises(SystemExit):
        once("a", lambda: 1, codec=(sys.exit, int))
    with pytest.raises(fencepost.NoResult):
        once("a", lambda: 2)


def test_a_decoder_that_fails_leaves_the_result_stored(once: Call, caplog: pytest.LogCaptureFixture) -> None:
    codec = (str, mock.Mock(side_effect=[OSError("no database"), "decoded"]))
    assert once("a", lambda: 7, codec=codec) == 7
    assert "no database" in caplog.text
    assert once("a", pytest.fail, codec=codec) == "decoded"


def test_the_blocking_form_refuses_a_task_since_that_can_still_fail(locks: fencepost.Locks) -> None:
    async def main() -> None:
        with pytest.raises(fencepost.Invalid, match=r"locks\.aio\.once.*stays taken"):
            await locks.once("a", lambda: asyncio.create_task(asyncio.sleep(0)))

    asyncio.run(main())
    assert status_of(locks.once, "a", pytest.fail) == 410, "the task has begun, so a retry must not start another"


def test_work_that_returns_a_future_runs_again_only_if_that_has_failed(once: Call) -> None:
    future: Future[int] = Future()
    with pytest.raises(fencepost.Invalid, match="still running"):
        once("running", lambda: future)
    assert status_of(once, "running", pytest.fail) == 410
    failed: Future[int] = Future()
    failed.set_exception(OSError())
    with pytest.raises(fencepost.Invalid, match="key is free"):
        once("a", lambda: failed)
    future.set_result(1)
    assert once("a", lambda: future) is future
    with pytest.raises(fencepost.NoResult):
        once("a", pytest.fail)


def test_work_that_returns_a_generator_expression_is_done(once: Call) -> None:
    charge = mock.Mock(return_value="ab")

    def work() -> Iterator[str]:
        lines = charge()
        return (line.upper() for line in lines)

    assert [once("a", work), once("a", work)] == [["A", "B"]] * 2
    assert charge.call_count == 1


def test_lazy_work_is_run_before_it_counts_as_done(once: Call) -> None:
    charge = mock.Mock(return_value="paid")

    def lines() -> Iterator[str]:
        yield charge()

    for key, work in {"generator": lines, "map": lambda: map(charge, "a")}.items():
        assert [once(key, work), once(key, work)] == [["paid"]] * 2
    assert charge.call_count == 2


def test_a_forgotten_await_repeats_no_charge(locks: fencepost.Locks) -> None:
    charge = mock.Mock(return_value="paid")

    async def work() -> object:
        return asyncio.sleep(0, charge())

    assert [asyncio.run(locks.aio.once("a", work)) for _ in range(2)] == ["paid"] * 2
    assert charge.call_count == 1
    assert asyncio.run(locks.aio.exclusive("b")(work)()) == "paid"


def test_a_row_that_awaits_to_itself_is_a_result(locks: fencepost.Locks) -> None:
    class Row:
        """Like a model of Tortoise ORM."""

        awaits = 0

        def __await__(self) -> Generator[Any, None, Row]:
            self.awaits += 1
            assert self.awaits < 100, "the call would never end"
            return asyncio.sleep(0, self).__await__()

    codec = (lambda _: 42, str)
    assert asyncio.run(locks.aio.once("a", lambda: asyncio.sleep(0, Row()), codec=codec)) == "42"


def test_the_programs_own_observable_is_a_result(locks: fencepost.Locks) -> None:
    class Observable:
        subscribe = pytest.fail

    class Cart(Observable):
        pass

    assert isinstance(locks.exclusive("a")(lambda: Cart())(), Cart)


def test_an_observable_is_neither_stored_nor_released_as_done(once: Call, locks: fencepost.Locks) -> None:
    class Observable:
        subscribe = pipe = pytest.fail

    with pytest.raises(fencepost.Invalid, match="has not run; the key is free"):
        once("a", Observable)
    assert once("a", lambda: 1) == 1
    with pytest.raises(fencepost.Invalid, match="Observable"):
        locks.exclusive("b")(lambda: Observable())()


def test_sets_and_bytes_are_stable_payloads(once: Call) -> None:
    seats, backwards = [8, 0, 16], [16, 0, 8]  # they collide, so the order in a set depends on their arrival
    assert list(set(seats)) != list(set(backwards))
    for same in (set(seats), frozenset(backwards), [0, 16, 8]):
        assert once("a", lambda: 1, payload={"seats": same, "scan": b"\xff" * 300_000}) == 1
    assert status_of(once, "a", pytest.fail, payload={"seats": set(seats), "scan": b"\xfe" * 300_000}) == 422


def test_a_payload_is_bytes_or_json(once: Call) -> None:
    deep: list[object] = []
    for _ in range(200_000):
        deep = [deep]
    for payload in ({object()}, object(), [float("nan")], deep):
        with pytest.raises(fencepost.Invalid, match="JSON"):
            once("a", lambda: 2, payload=payload)
    for same in ("a", b"a", bytearray(b"a"), memoryview(b"a")):
        assert once("a", lambda: 1, payload=same) == 1


def status_of(call: Call, *args: Any, **options: Any) -> int | None:
    with pytest.raises(fencepost.Error) as raised:
        call(*args, **options)
    return raised.value.http_status


def test_an_error_about_the_key_has_an_http_status(once: Call, locks: fencepost.Locks) -> None:
    assert locks.once("a", lambda: status_of(once, "a", pytest.fail), payload="pro") == 409
    assert status_of(once, "a", pytest.fail, payload="basic") == 422
    once("unfit", object)
    assert status_of(once, "unfit", pytest.fail) == 410
    assert {status_of(once, key, pytest.fail) for key in ("", "a\tb", "x" * 508)} == {400}
    assert status_of(once, "x" * 507, pytest.fail, keep_for=0) is None, "the client is not to blame for an option"
    locks.close()
    assert status_of(once, "b", pytest.fail) == 503


def test_an_error_of_the_work_has_no_http_status(once: Call, locks: fencepost.Locks) -> None:
    with locks.lock("stock"):
        assert status_of(once, "a", locks.lock("stock", wait=0).acquire) is None
    assert status_of(once, "a", lambda: locks.once("a", pytest.fail)) is None


def test_the_work_keeps_an_http_status_of_its_own(once: Call) -> None:
    def decline() -> None:
        error = fencepost.Invalid("declined")
        error.http_status = 402
        raise error

    assert status_of(once, "a", decline) == 402


@pytest.mark.parametrize("shield", [False, True])
def test_a_refusal_in_a_task_group_of_the_work_has_no_http_status(locks: fencepost.Locks, shield: bool) -> None:
    if sys.version_info < (3, 11):
        pytest.skip("Python has no task groups")

    async def work() -> None:
        async with asyncio.TaskGroup() as steps:
            steps.create_task(locks.aio.once("a", pytest.fail))

    with pytest.RaisesGroup(pytest.RaisesExc(fencepost.Busy, check=lambda busy: busy.http_status is None)):
        asyncio.run(locks.aio.once("a", work, shield=shield))


async def abandoned(locks: fencepost.Locks, key: str, **options: Any) -> asyncio.Future[str]:
    """Begins work, and cancels its caller. The work then waits for the returned future, and has one more step."""
    begun = asyncio.Event()
    reply: asyncio.Future[str] = asyncio.Future()

    async def charge() -> str:
        begun.set()
        receipt = await reply
        return await locks.aio.once(f"{key}/step", lambda: asyncio.sleep(0, receipt), shield=True)

    caller = asyncio.create_task(locks.aio.once(key, charge, **options))
    await begun.wait()
    caller.cancel()
    await asyncio.wait([caller])
    return reply


@pytest.mark.parametrize(
    ("options", "advice"), [({"shield": False}, "a retry does it again"), ({"shield": True}, "locks.aio.close()")]
)
def test_work_that_is_cut_off_logs_the_cure(
    locks: fencepost.Locks, options: dict[str, bool], advice: str, caplog: pytest.LogCaptureFixture
) -> None:
    with mock.patch("fencepost._once.shielded_work._TIME_AT_END_OF_LOOP", 0.01):
        assert asyncio.run(abandoned(locks, "a", **options)).cancelled()
    assert advice in caplog.text
    assert locks.once("a", lambda: "second") == "second"


@pytest.mark.parametrize("shield", [None, True])
def test_the_end_of_the_event_loop_waits_for_begun_work(locks: fencepost.Locks, shield: bool | None) -> None:
    async def main() -> asyncio.Task[str]:
        begun = asyncio.Event()

        async def charge() -> str:
            begun.set()
            return await asyncio.sleep(0.05, "first")

        caller = asyncio.create_task(locks.aio.once("a", charge, shield=shield))
        await begun.wait()
        return caller

    assert asyncio.run(main()).cancelled()
    assert locks.once("a", lambda: "second") == "first"


@pytest.mark.parametrize("library", ["asyncio", "anyio"])
def test_a_cancelled_caller_waits_until_the_result_is_stored(locks: fencepost.Locks, library: str) -> None:
    async def charge() -> str:
        with pytest.raises(asyncio.TimeoutError):  # the work's own timeouts still apply
            await asyncio.wait_for(asyncio.Future(), 0.3)
        async with locks.aio.reentrant("account", wait=0):
            return "first"

    async def pay() -> None:
        async with locks.aio.reentrant("account"):
            await locks.aio.once("a", charge)
        pytest.fail("the cancellation is lost")

    async def main() -> None:
        with pytest.raises((asyncio.TimeoutError, TimeoutError)):
            if library == "anyio":
                with anyio.fail_after(0.1):
                    await pay()
            await asyncio.wait_for(pay(), 0.1)
        assert locks.once("a", lambda: "second") == "first"

    asyncio.run(main())


def test_closing_waits_for_begun_work_with_its_steps_and_begins_no_other(
    locks: fencepost.Locks, fencepost_store: MemoryStore, caplog: pytest.LogCaptureFixture
) -> None:
    async def main() -> None:
        paid = await abandoned(locks, "paid", shield=True)
        declined = await abandoned(locks, "declined", shield=True)
        closing = asyncio.create_task(locks.aio.close())
        await asyncio.sleep(0)
        with pytest.raises(fencepost.Unavailable, match="has not begun") as refused:
            await locks.aio.once("late", pytest.fail, shield=True)
        assert refused.value.http_status == 503

        paid.set_result("first")
        declined.set_exception(OSError("no funds"))
        await closing

    asyncio.run(main())
    retries = [fencepost_store.locks.once(key, lambda: "second") for key in ("paid", "declined", "late")]
    assert retries == ["first", "second", "second"]
    assert "OSError: no funds" in caplog.text


def test_the_caller_gets_a_loss_if_cancelled_work_outlasts_the_close(
    locks: fencepost.Locks, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("fencepost._once.shielded_work._TIME_TO_CANCEL", 0)

    async def main() -> None:
        begun, closed = asyncio.Event(), asyncio.Event()

        async def work() -> None:
            begun.set()
            try:
                await asyncio.Future()
            finally:
                await closed.wait()

        caller = asyncio.create_task(locks.aio.once("a", work, shield=True))
        await begun.wait()
        await locks.aio.close(stop_timeout=0)
        closed.set()
        with pytest.raises(fencepost.Lost) as lost:
            await caller
        assert lost.value.http_status == 503

    asyncio.run(main())


def test_a_cancelled_close_stops_all_work_at_once(locks: fencepost.Locks, fencepost_store: MemoryStore) -> None:
    async def main() -> None:
        lease = await locks.aio.lock("held").acquire()
        reply = await abandoned(locks, "a", shield=True)
        closing = asyncio.create_task(locks.aio.close())
        await asyncio.sleep(0)
        closing.cancel()
        await asyncio.wait([closing])

        assert (closing.cancelled(), reply.cancelled()) == (True, True)
        assert fencepost_store.locks.state("held").holders, "this task may still be working under it"
        with pytest.raises(fencepost.Lost):
            await lease.release()
        until(lambda: not fencepost_store.locks.states())

    asyncio.run(main())


def test_a_blocking_close_warns_of_shielded_work(locks: fencepost.Locks, caplog: pytest.LogCaptureFixture) -> None:
    async def main() -> None:
        await abandoned(locks, "a", shield=True)
        gc.collect(1)  # nothing but the event loop refers to the work
        locks.close()
        assert "once/a: the store closes during the work" in caplog.text

    asyncio.run(main())


@pytest.mark.timed
def test_a_caller_that_is_cancelled_after_the_work_leaves_its_result(redis_locks: fencepost.Locks) -> None:
    async def work() -> str:
        asyncio.all_tasks().pop().cancel()
        return "first"

    with pytest.raises(asyncio.CancelledError):
        asyncio.run(redis_locks.aio.once("a", work, shield=False))
    assert redis_locks.once("a", lambda: "second", wait=30) == "first"

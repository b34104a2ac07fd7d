from __future__ import annotations

import asyncio
import math
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from conftest import Servers
from typing_extensions import assert_type

import fencepost
from fencepost._once import json_values


def test_a_leader_is_seen_by_all_who_watch(locks: fencepost.Locks) -> None:
    election = locks.election("scheduler")
    leaders = election.leaders()
    assert next(leaders) is None
    with election.campaign("10.0.0.5:8080") as leadership:
        leader = next(leaders)
        assert leader is not None
        assert (leader.word, leader.term) == ("10.0.0.5:8080", leadership.term)
        leadership.proclaim("10.0.0.5:9090")
        leader = next(leaders)
        assert leader is not None
        assert leader.word == "10.0.0.5:9090"
    assert next(leaders) is None


@pytest.mark.quick
def test_a_cell_changes_by_compare_and_set(locks: fencepost.Locks) -> None:
    stock = locks.cell("stock/4711")
    assert stock.read() is None
    stock.write(0)

    def sell() -> None:
        for _ in range(10):
            stock.update(lambda sold: sold + 1)

    threads = [threading.Thread(target=sell) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert stock.read() == 40
    stock.write(None)
    assert stock.read() is None


def test_tasks_that_update_one_cell_do_not_conflict_again_and_again(servers: Servers, namespace: str) -> None:
    tasks = 60
    calls = 0

    def add(count: int | None) -> int:
        nonlocal calls
        calls += 1
        return (count or 0) + 1

    async def add_all(cell: fencepost.aio.Cell) -> None:
        await asyncio.gather(*(cell.update(add) for _ in range(tasks)))

    with fencepost.open(servers["postgres"].url, namespace=namespace, fenced=False) as locks:
        asyncio.run(add_all(locks.aio.cell("count")))
        assert locks.cell("count").read() == tasks
    assert calls <= 3 * tasks


@pytest.mark.quick
def test_an_update_empties_a_cell_only_on_purpose() -> None:
    locks = fencepost.open("memory:emptied")
    cell = locks.cell("a")
    for update in (cell.update, lambda change: asyncio.run(locks.aio.cell("a").update(change))):
        cell.write([1, 2])
        with pytest.raises(fencepost.Invalid, match=r"`fencepost\.EMPTY`"):
            update(lambda items: items.append(3))
        assert cell.read() == [1, 2]
        assert update(lambda _: fencepost.EMPTY) is None
        assert cell.read() is None


def test_a_write_during_the_pause_after_a_conflict_is_no_new_conflict(monkeypatch: pytest.MonkeyPatch) -> None:
    cell = fencepost.open("memory:pauses").cell("c")
    seen: list[int | None] = []

    def change(value: int | None) -> int:
        seen.append(value)
        if value is None:
            cell.write(1)
        return 10

    pauses = iter([2])
    monkeypatch.setattr("time.sleep", lambda _: cell.write(next(pauses)))
    assert (cell.update(change), seen) == (10, [None, 2])


def test_a_cell_keeps_every_json_value(redis_locks: fencepost.Locks) -> None:
    cell = redis_locks.cell("a")
    values: list[object] = [False, "", [], {"a": [1.5, None, "ü\u0000"]}, 2**64 - 1, -(2**63)]
    for value in values:
        cell.write(value)
        assert cell.read() == value
    for bad in (2**64, math.nan, object()):
        with pytest.raises(fencepost.Invalid):
            cell.write(bad)
    assert cell.read() == -(2**63)


@pytest.mark.quick
def test_work_is_done_once_for_each_key(locks: fencepost.Locks) -> None:
    done = []

    def charge() -> dict[str, int]:
        done.append(1)
        return {"receipt": len(done)}

    for _ in range(3):
        assert locks.once("payment/8e03", charge, payload="100 EUR") == {"receipt": 1}
    with pytest.raises(fencepost.Invalid, match="another request has used this key") as reused:
        locks.once("payment/8e03", charge, payload="200 EUR")
    assert reused.type is fencepost.Invalid, "Temporal's retry policies match the name of the class"
    assert reused.value.key_reused
    with pytest.raises(fencepost.Invalid) as empty:
        locks.once("", charge)
    assert not empty.value.key_reused
    assert locks.once("payment/8e03", charge, again=True) == {"receipt": 2}


@pytest.mark.quick
def test_once_keeps_digits_and_takes_a_value_as_its_payload(locks: fencepost.Locks) -> None:
    result = {"z": 2**70 + 1, "a": 0.1, "text": "é" * 100_000}
    for payload in ({"a": 1, "b": [2]}, {"b": (2.0,), "a": 1}):
        assert list(locks.once("value", lambda: result, payload=payload).items()) == list(result.items())
    with pytest.raises(fencepost.Invalid, match="another request"):
        locks.once("value", dict, payload={"a": 1, "b": [3]})
    assert [locks.once("text", lambda: 1, payload="é"), locks.once("text", lambda: 2, payload="é".encode())] == [1, 1]
    assert str(json_values.decode("[1.234567890123456789]")[0]) == "1.234567890123456789"


def test_failed_work_leaves_its_key_free(redis_locks: fencepost.Locks) -> None:
    with pytest.raises(ZeroDivisionError):
        redis_locks.once("a", lambda: 1 / 0)
    assert redis_locks.once("a", lambda: 7) == 7


def test_once_waits_without_a_limit_if_wait_is_none(redis_locks: fencepost.Locks) -> None:
    results = []
    other = threading.Thread(target=lambda: results.append(redis_locks.once("a", lambda: 2, wait=None)))

    def work() -> int:
        other.start()
        other.join(0.5)
        return 1

    redis_locks.once("a", work)
    other.join()
    assert results == [1]


@pytest.mark.parametrize("result", [object(), "\udcff", [{42: "paid"}]], ids=["object", "surrogate", "key"])
@pytest.mark.filterwarnings("ignore::fencepost.ResultWarning")
def test_a_result_that_cannot_be_kept_is_not_computed_twice(
    redis_locks: fencepost.Locks, caplog: pytest.LogCaptureFixture, result: object
) -> None:
    assert redis_locks.once("a", lambda: result) == result
    assert "a repeated request gets no result" in caplog.text
    with pytest.raises(fencepost.NoResult, match="the work is not done again"):
        redis_locks.once("a", lambda: 1)


def test_a_timer_on_many_hosts_runs_the_function_once(locks: fencepost.Locks) -> None:
    runs = []

    @locks.once_per("1h", "cleanup")
    def cleanup(what: str) -> str:
        runs.append(what)
        return what

    assert [cleanup("a"), cleanup("b")] == ["a", None]
    assert runs == ["a"]

    @locks.once_per("1h", "report", retry_failed=True)
    def report() -> None:
        runs.append("report")
        raise OSError

    for _ in range(2):
        with pytest.raises(OSError):  # noqa: PT011
            report()


def test_exclusive_functions(redis_locks: fencepost.Locks) -> None:
    @redis_locks.exclusive("a", wait=0)
    def outer() -> None:
        with pytest.raises(fencepost.Busy):
            inner()

    @redis_locks.exclusive("a", wait=0)
    def inner() -> int:
        return 7

    outer()
    assert inner() == 7

    @redis_locks.exclusive("a", wait=0)
    async def later() -> int:
        with pytest.raises(fencepost.Busy):
            inner()
        return 8

    assert asyncio.run(later()) == 8


def test_the_end_of_a_block_releases_the_other_locks_after_a_loss(tmp_path: Path) -> None:
    locks = fencepost.open(f"file:{tmp_path}")
    both = locks.several(["a", "b"]).acquire()
    (tmp_path / "fencepost" / "a.lock").unlink()
    assert both.lost.wait(10)
    with pytest.raises(fencepost.Lost), both:
        pass
    assert not locks.state("b").holders


@pytest.mark.quick
def test_work_that_would_run_later_is_refused(locks: fencepost.Locks) -> None:
    def numbers() -> Iterator[int]:
        yield 1

    for decorate in (locks.exclusive(), locks.once_per("1h")):
        with pytest.raises(fencepost.Invalid, match="generator"):
            decorate(numbers)
    later = asyncio.sleep(0)
    with pytest.raises(fencepost.Invalid, match="coroutine"):
        _ = locks.once("later", lambda: later)
    later.close()
    assert locks.once("later", lambda: 1) == 1


@pytest.mark.quick
def test_all_callers_of_once_get_the_result_that_is_kept() -> None:
    locks = fencepost.open("memory:overtaken")

    def overtaken(key: str) -> str:
        assert locks.once(key, lambda: "second", wait=30) == "second"
        return "first"

    assert locks.once("a", lambda: overtaken("a"), max_hold=1) == "second"
    assert asyncio.run(locks.aio.once("b", lambda: asyncio.to_thread(overtaken, "b"), max_hold=1)) == "second"


@pytest.mark.parametrize(("result", "payload"), [(object(), "same"), (1, "other")])
@pytest.mark.filterwarnings("ignore::fencepost.ResultWarning")
def test_once_reports_a_loss_if_the_first_result_cannot_be_read(result: object, payload: str) -> None:
    locks = fencepost.open(f"memory:unreadable-{payload}")

    def overtaken(key: str) -> None:
        locks.once(key, lambda: result, payload=payload, wait=30)

    with pytest.raises(fencepost.Lost, match="the work has run"):
        locks.once("a", lambda: overtaken("a"), payload="same", max_hold=1)
    with pytest.raises(fencepost.Lost, match="the work has run"):
        asyncio.run(locks.aio.once("b", lambda: asyncio.to_thread(overtaken, "b"), payload="same", max_hold=1))


def test_a_codec_keeps_the_type_of_a_result(redis_locks: fencepost.Locks) -> None:
    price = Decimal("0.10")
    assert assert_type(redis_locks.once("a", lambda: price, codec=(str, Decimal)), Decimal) == price
    assert asyncio.run(redis_locks.aio.once("a", lambda: asyncio.sleep(0, -price), codec=(str, Decimal))) == price
    assert assert_type(redis_locks.once("b", lambda: (1, "ann")), Any) == [1, "ann"]
    assert assert_type(redis_locks.once("c", lambda: len("ann")), int) == 3


@pytest.mark.quick
def test_o4_a_thread_enters_its_reentrant_lock_again(locks: fencepost.Locks) -> None:
    with locks.reentrant("a") as outer, ThreadPoolExecutor() as others:
        with locks.reentrant("a") as inner:
            assert getattr(inner, "fence", None) == getattr(outer, "fence", None)
        with pytest.raises(fencepost.Busy):
            others.submit(locks.reentrant("a", wait=0).acquire).result()
    assert not locks.state("a").holders


def test_o4_a_task_enters_its_reentrant_lock_again(redis_locks: fencepost.Locks) -> None:
    async def main() -> None:
        lock = redis_locks.aio.reentrant("a", wait=0)
        async with lock, lock:
            with pytest.raises(fencepost.Busy):
                await asyncio.create_task(lock.acquire())

    asyncio.run(main())
    assert not redis_locks.states()

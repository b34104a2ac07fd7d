"""Fenced files, fenced keys and rate limits."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psycopg
import psycopg2
import pytest
import redis
from conftest import Servers, recipe, run, until

import fencepost
from fencepost.fenced import AsyncFencedKeys, FencedFile, FencedKeys
from fencepost.rates import AsyncRedisRates, FileRates, PostgresRates, Rate, RedisRates

Leases = tuple[fencepost.Lease, fencepost.Lease]
_UNUSED_COUNTS = itertools.count(7)  # a process warns only once for each rate


@pytest.fixture
def leases(servers: Servers, namespace: str) -> Iterator[Leases]:
    """Two successive leases of one lock, whose fences need all their bits."""
    lock = fencepost.open(servers["postgres"].url, namespace=namespace).lock("a")
    with lock as older:
        pass
    with lock as newer:
        yield older, newer


@pytest.mark.quick
def test_a_file_rejects_an_older_holder(leases: Leases, tmp_path: Path) -> None:
    older, newer = leases
    file = FencedFile(tmp_path / "state")
    assert file.read(older) is None
    file.write(older, b"in time")
    assert file.read(newer) == b"in time"
    with pytest.raises(fencepost.Stale, match=str(newer.fence)):
        file.write(older, b"late")
    assert (tmp_path / "state").read_bytes() == b"in time"
    assert file.remove(newer)
    with pytest.raises(FileNotFoundError):
        FencedFile(tmp_path / "missing/state").read(newer)
    (tmp_path / "link").symlink_to("state")
    with pytest.raises(OSError, match="symbolic link"):
        FencedFile(tmp_path / "link").write(older, b"late")


@pytest.mark.parametrize("protocol", [2, 3])
def test_a_key_rejects_an_older_holder(leases: Leases, redis_url: str, namespace: str, protocol: int) -> None:
    older, newer = leases
    keys = FencedKeys(redis.Redis.from_url(redis_url, protocol=protocol))
    assert keys.call(older, "GET", namespace) is None
    keys.call(older, "SET", namespace, 1)

    async def read() -> Any:
        async with redis.asyncio.Redis.from_url(redis_url) as client:
            return await AsyncFencedKeys(client).call(newer, "GET", namespace)

    assert asyncio.run(read()) == b"1"
    with pytest.raises(fencepost.Stale, match=str(newer.fence)):
        keys.call(older, "SET", namespace, 2)
    assert keys.call(newer, "INCR", namespace) == 2


def test_f3_a_fence_that_does_not_order_the_writers_is_refused(tmp_path: Path) -> None:
    locks = fencepost.open("memory:unordered")
    for request in (locks.read_write("a").read(), locks.semaphore("b", 2), locks.several(["c", "d"])):
        with request as lease, pytest.raises(fencepost.Invalid):
            FencedFile(tmp_path / "state").write(lease, b"")


@pytest.fixture(params=["file", "redis", "asyncio", "psycopg", "psycopg2"])
def ask(request: pytest.FixtureRequest, servers: Servers, tmp_path: Path) -> Iterator[Any]:
    async def ask_later(*question: Any) -> Any:
        async with redis.asyncio.Redis.from_url(servers["redis"].url) as client:
            return await AsyncRedisRates(client).ask(*question)

    if request.param == "file":
        yield FileRates(tmp_path).ask
    elif request.param == "redis":
        yield RedisRates(redis.Redis.from_url(servers["redis"].url)).ask
    elif request.param == "asyncio":
        yield lambda *question: asyncio.run(ask_later(*question))
    else:
        driver = psycopg2 if request.param == "psycopg2" else psycopg
        with contextlib.closing(driver.connect(servers["postgres"].url)) as connection:
            connection.autocommit = True
            rates = PostgresRates(connection, 'rates "$1" 5%')
            rates.create_table()
            yield rates.ask


def test_a_rate_allows_its_burst(ask: Any, namespace: str) -> None:
    rate = Rate(1, "1h", burst=3)
    assert ask(namespace, rate, 2).left == 1
    denied = ask(namespace, rate, 2)
    assert not denied
    assert 3500 < denied.retry_in <= 3600
    assert ask(namespace, rate)
    with pytest.raises(fencepost.Invalid, match="never"):
        ask(namespace, rate, 4)


@pytest.mark.parametrize("driver", [psycopg, psycopg2])
def test_expired_rate_keys_leave_unless_that_is_turned_off(driver: Any, servers: Servers) -> None:
    table = f"rates $1 5% of {driver.__name__}"
    with contextlib.closing(driver.connect(servers["postgres"].url)) as connection:
        connection.autocommit = True
        cursor = connection.cursor()

        def rows_after(rates: PostgresRates, keys: range) -> int:
            rates.create_table()
            assert all(rates.ask(str(key), Rate(1000, 1)) for key in keys)
            cursor.execute(f'SELECT count(*) FROM "{table}"')
            return int(cursor.fetchone()[0])

        assert rows_after(PostgresRates(connection, table, cleanup=False), range(300)) == 300
        assert rows_after(PostgresRates(connection, table), range(300, 2000)) < 1200


def test_the_examples_of_the_manual_work(redis_url: str, tmp_path: Path) -> None:
    names = {"locks": fencepost.open("memory:examples"), "client": redis.Redis.from_url(redis_url)}
    run(recipe("Files and Redis keys").replace("/var/lib/shop", str(tmp_path)), **names)
    assert (tmp_path / "counter").read_bytes() == b"1"
    assert run(recipe("Rate limits"), **names)["decision"].left == 9


def test_the_rate_of_the_manual_keeps_its_daily_limit(redis_url: str) -> None:
    client = redis.Redis.from_url(f"{redis_url}/5")
    names = run(recipe("Rate limits").replace('"1d"', '"2s"'), client=client)
    end = time.monotonic() + 2
    sent = 0
    while time.monotonic() < end:
        sent += bool(names["rates"].ask("mails", names["day"])) and time.monotonic() < end
        time.sleep(0.005)
    assert 0 < sent <= 100


def test_two_rates_on_one_key_let_no_more_through(ask: Any, namespace: str) -> None:
    second, day = Rate(100, "1s"), Rate(5, "1d", burst=5)
    outcomes: list[object] = []
    for _ in range(30):
        try:
            outcomes.append(bool(ask(namespace, second) and ask(namespace, day)))
        except fencepost.Invalid as error:
            outcomes.append(str(error))
        time.sleep(0.015)
    assert 0 < outcomes.count(True) <= 5
    assert "two rates on one key" in str(outcomes[-1])


def test_a_changed_rate_goes_on_with_one_warning(ask: Any, namespace: str, caplog: pytest.LogCaptureFixture) -> None:
    old, new = Rate(5, "1d", burst=5), Rate(next(_UNUSED_COUNTS), "1m")
    for rate in (old, new, old, new, new):  # a slow request still has the old rate
        ask(namespace, rate)
    until(lambda: "a key of its own" in caplog.text)
    assert caplog.text.count("a key of its own") == 1


def test_a_rate_leaves_a_foreign_value(redis_url: str, namespace: str, tmp_path: Path) -> None:
    client = redis.Redis.from_url(redis_url)
    client.set(namespace, 41)
    with pytest.raises(redis.ResponseError, match="a key of its own"):
        RedisRates(client).ask(namespace, Rate(1, "1h"))
    assert (client.get(namespace), client.ttl(namespace)) == (b"41", -1)

    (tmp_path / "counter").write_text("41")
    with pytest.raises(OSError, match="a directory of their own"):
        FileRates(tmp_path).ask("counter", Rate(1, "1h"))
    assert (tmp_path / "counter").read_text() == "41"

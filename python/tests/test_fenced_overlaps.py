"""`fenced` blocks under a lease that the caller has: a leader's or a job's, and several blocks at once."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import threading
import time
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
import sqlalchemy as sa
from conftest import python, until
from django.db import transaction
from shops import Base, Order, Shop, django_state
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session
from test_schedules import DAILY
from writers import LIBRARIES, Writer, overtake

import fencepost
import fencepost.django
import fencepost.sqlalchemy
from fencepost import sql
from fencepost._runtime import turns
from fencepost._sql import fenced_overlaps
from fencepost.testing import MemoryStore

pytest_plugins = ["shops"]

on_postgres = pytest.mark.parametrize("shop", ["postgres"], indirect=True)
on_both = pytest.mark.parametrize("shop", ["postgres", "mysql"], indirect=True)
ORDER = sql.Rows("orders", id=42)
PAUSE = 0.02  # between a block's read and its write, so that blocks that overlap lose an update


def add(shop: Shop, lease: Any, meanwhile: Callable[[], object] = int) -> None:
    with contextlib.closing(shop.connect()) as connection, sql.fenced(connection, lease, ORDER) as cursor:
        cursor.execute("SELECT total FROM orders")
        (total,) = cursor.fetchone()
        meanwhile()
        cursor.execute("UPDATE orders SET total = %s", [total + 1])


@contextlib.asynccontextmanager
async def adding(shop: Shop, lease: Any) -> AsyncIterator[None]:
    address = shop.engine.url.set(drivername="mysql+aiomysql" if shop.is_mysql else "postgresql+asyncpg")
    async with (
        AsyncSession(create_async_engine(address, poolclass=sa.NullPool)) as session,
        fencepost.sqlalchemy.fenced_async(session, lease, sa.select(Order)),
    ):
        order = await session.get_one(Order, 42)
        yield
        order.total += 1


async def add_async(shop: Shop, lease: Any) -> None:
    async with adding(shop, lease):
        await asyncio.sleep(PAUSE)


def is_waiting() -> bool:
    return any(len(queue) > 1 for queue in turns.Turn._queues.copy().values())


@on_both
def test_threads_and_tasks_under_one_lease_lose_no_update(shop: Shop, fencepost_store: MemoryStore) -> None:
    lease: fencepost.Lease

    def pause() -> None:
        time.sleep(PAUSE)

    def with_sqlalchemy() -> None:
        with Session(shop.engine) as session, fencepost.sqlalchemy.fenced(session, lease, sa.select(Order)):
            order = session.get_one(Order, 42)
            pause()
            order.total += 1

    def with_django() -> None:
        with shop.django(), fencepost.django.fenced(lease, orders.all()):
            total = orders.get().total
            pause()
            orders.update(total=total + 1)

    async def with_tasks() -> None:
        await asyncio.gather(*(add_async(shop, lease) for _ in range(3)))

    orders = django_state().apps.get_model("shop.Order").objects
    ways = [lambda: add(shop, lease, pause), with_sqlalchemy, with_django] * 3 + [lambda: asyncio.run(with_tasks())]
    with fencepost_store.locks.lock("a") as lease, ThreadPoolExecutor(len(ways)) as threads:
        for call in [threads.submit(way) for way in ways]:
            call.result()
    assert (shop.total(), turns.Turn._queues) == (12, {})


@on_postgres
def test_greenlets_under_one_lease_do_not_wait_in_the_server(shop: Shop) -> None:
    python(f"""
        import fencepost, gevent, psycopg2
        from fencepost.sql import Rows, fenced

        def add():
            with fenced(psycopg2.connect({shop.url!r}), lease, Rows("orders", id=42)) as cursor:
                cursor.execute("SELECT total FROM orders")
                (total,) = cursor.fetchone()
                gevent.sleep({PAUSE})
                cursor.execute("UPDATE orders SET total = %s", [total + 1])

        with fencepost.open("memory:greenlets").lock("a") as lease:
            gevent.joinall([gevent.spawn(add) for _ in range(4)], raise_error=True)
    """)
    assert shop.total() == 4


@on_postgres
def test_a_cancellation_or_a_loss_ends_the_wait_for_a_turn(shop: Shop, fencepost_store: MemoryStore) -> None:
    async def give_up() -> None:
        waiting = asyncio.ensure_future(add_async(shop, lease))
        await asyncio.to_thread(until, is_waiting)
        waiting.cancel()
        with pytest.raises(asyncio.CancelledError):
            await waiting

    def meanwhile() -> None:
        threads.submit(asyncio.run, give_up()).result()
        assert not is_waiting()
        waiting = threads.submit(add, shop, lease)
        until(is_waiting)
        fencepost_store.end_lease("a")
        assert isinstance(waiting.exception(30), fencepost.Lost)

    with ThreadPoolExecutor() as threads, pytest.raises(fencepost.Lost), fencepost_store.locks.lock("a") as lease:
        add(shop, lease, meanwhile)
    assert shop.total() == 0


@on_both
def test_a_block_inside_another_is_refused_before_its_work(shop: Shop, fencepost_store: MemoryStore) -> None:
    def nest(inner: Any) -> None:
        for writer in (Writer(shop, library) for library in LIBRARIES if library != "asyncio"):
            with pytest.raises(fencepost.Invalid, match="inside another one under the same lease of 'a'"):
                writer.run(lambda _: pytest.fail("the work has run"), inner, writer.rows(id=42))

    locks = fencepost_store.locks
    with locks.lock("a") as lease:
        add(shop, lease, functools.partial(nest, lease))
    add(shop, locks.reentrant("a"), functools.partial(nest, locks.reentrant("a")))
    assert shop.total() == 2


@on_both
def test_a_task_that_a_block_starts_takes_its_turn_or_is_refused(
    shop: Shop, fencepost_store: MemoryStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def main() -> None:
        async with fencepost_store.locks.aio.lock("a") as lease:
            monkeypatch.setattr(fenced_overlaps, "_PATIENCE", 600)
            async with adding(shop, lease):
                later = asyncio.ensure_future(add_async(shop, lease))
                await asyncio.to_thread(until, is_waiting)
            await later

            monkeypatch.setattr(fenced_overlaps, "_PATIENCE", 0.01)
            async with adding(shop, lease):
                with pytest.raises(fencepost.Invalid, match="inside another"):
                    await add_async(shop, lease)
                with pytest.raises(fencepost.Invalid, match="inside another"):
                    await asyncio.ensure_future(add_async(shop, lease))

    asyncio.run(main())
    assert shop.total() == 3


@on_postgres
def test_a_blocking_block_does_not_wait_for_a_task_of_its_loop(shop: Shop, fencepost_store: MemoryStore) -> None:
    async def main() -> None:
        async with fencepost_store.locks.aio.lock("a") as lease:
            first = asyncio.ensure_future(add_async(shop, lease))
            await asyncio.sleep(0)
            with pytest.raises(fencepost.Invalid, match="deadlock"):
                add(shop, lease)
            await first

    asyncio.run(main())


@pytest.fixture
def archive(shop: Shop) -> Iterator[Shop]:
    """A second database of the same server, with the same table."""
    with shop.connect(autocommit=True) as admin:
        admin.cursor().execute("CREATE DATABASE archive")
        second = Shop(shop.url.rpartition("/")[0] + "/archive")
        Base.metadata.create_all(second.engine)
        second.execute("INSERT INTO orders VALUES (42, 0)", *sql.install_statements(shop.engine.name, "orders"))
        yield second
        admin.cursor().execute("DROP DATABASE archive")


@on_both
def test_a_block_inside_another_can_use_a_second_database(
    shop: Shop, archive: Shop, fencepost_store: MemoryStore
) -> None:
    with fencepost_store.locks.lock("a") as lease:
        add(shop, lease, lambda: add(archive, lease))
    assert (shop.total(), archive.total()) == (1, 1)


@on_both
def test_a_hook_after_the_commit_can_have_a_block_of_its_own(shop: Shop, fencepost_store: MemoryStore) -> None:
    orders = django_state().apps.get_model("shop.Order").objects
    with fencepost_store.locks.lock("a") as lease, shop.django(), fencepost.django.fenced(lease, orders.all()):
        orders.update(total=1)
        transaction.on_commit(lambda: add(shop, lease))
    assert shop.total() == 2


@on_postgres
def test_a_leader_and_a_scheduled_run_write_under_their_leases(shop: Shop, fencepost_store: MemoryStore) -> None:
    stop = threading.Event()

    def lead(lease: fencepost.Lease) -> None:
        stop.set()
        add(shop, lease)

    fencepost_store.locks.lead("a", lead, stop=stop)
    fencepost_store.locks.on_schedule(DAILY, "a", time_zone="UTC")(lambda: add(shop, fencepost.current_lease()))()
    assert shop.total() == 2


@on_postgres
def test_a_deposed_leader_is_rejected_once_its_successor_has_the_row(shop: Shop, fencepost_store: MemoryStore) -> None:
    with contextlib.suppress(fencepost.Lost), fencepost_store.locks.election("a").campaign() as lease:
        vars(lease).update(check=lambda: None, _loss=lambda: None)  # it has not heard of its loss
        with pytest.raises(fencepost.Stale):
            add(shop, lease, lambda: overtake(shop, fencepost_store, "UPDATE orders SET total = 100"))
        with pytest.raises(fencepost.Stale):
            add(shop, lease, lambda: pytest.fail("the work has run"))
    assert shop.total() == 100


@on_postgres
def test_the_leases_of_readers_and_permits_are_refused(shop: Shop, fencepost_store: MemoryStore) -> None:
    for request in (fencepost_store.locks.read_write("a").read(), fencepost_store.locks.semaphore("b", 2)):
        with request as lease, pytest.raises(fencepost.Invalid, match="exclusive lock"):
            add(shop, lease)

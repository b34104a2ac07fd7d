"""Locks that end with the user's transaction, on each library, and behind PgBouncer."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any, NamedTuple

import asyncpg  # type: ignore[import-untyped]
import psycopg
import psycopg2
import pytest
import sqlalchemy as sa
from conftest import Server, Servers, need, python, recipe, run, until
from django.db import transaction
from shops import Base, Order, Shop, django_state
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

import fencepost
import fencepost.django
import fencepost.sqlalchemy
from benchmark import transactions
from benchmark.servers import start
from fencepost import sql
from fencepost.testing import MemoryStore

LIBRARIES = ["psycopg", "pipeline", "psycopg2", "async-psycopg", "asyncpg", "django", "sqlalchemy", "async-sqlalchemy"]
# As in the tests of the Rust library.
KEY_OF_A = 2_061_527_955_741_173_310
KEY_OF_ORDER = -1_201_082_539_711_879_728
HELD = "SELECT (classid::bigint << 32) | objid::bigint FROM pg_locks WHERE locktype = 'advisory' AND granted = {}"


class Client(NamedTuple):
    lock: Callable[..., None]
    value: Callable[[str], Any]


@contextlib.contextmanager
def connected(url: str, library: str) -> Iterator[Client]:
    """A connection that commits each statement, unless the test sends BEGIN. An ORM is in its own transaction."""
    with contextlib.ExitStack() as ends:
        wait = ends.enter_context(contextlib.closing(asyncio.new_event_loop())).run_until_complete
        connection: Any
        if library == "asyncpg":
            connection = wait(asyncpg.connect(url, statement_cache_size=0))
            ends.callback(lambda: wait(connection.close()))
            yield Client(
                lambda *names, **options: wait(sql.transaction_lock_async(connection, *names, **options)),
                lambda query: wait(connection.fetchval(query)),
            )
        elif library == "async-psycopg":
            connection = wait(psycopg.AsyncConnection.connect(url, autocommit=True, prepare_threshold=None))
            ends.callback(lambda: wait(connection.close()))

            async def value(query: str) -> Any:
                cursor = await connection.execute(query)
                return cursor.description and (await cursor.fetchone())[0]

            yield Client(
                lambda *names, **options: wait(sql.transaction_lock_async(connection, *names, **options)),
                lambda query: wait(value(query)),
            )
        elif library == "async-sqlalchemy":
            engine = create_async_engine(
                Shop(url).engine.url.set(drivername="postgresql+asyncpg"), poolclass=sa.NullPool
            )
            session = AsyncSession(engine)
            ends.callback(lambda: wait(session.close()))
            yield Client(
                lambda *names, **options: wait(fencepost.sqlalchemy.transaction_lock_async(session, *names, **options)),
                lambda query: wait(session.run_sync(in_session, query)),
            )
        elif library == "sqlalchemy":
            connection = ends.enter_context(Session(Shop(url).engine))
            lock = functools.partial(fencepost.sqlalchemy.transaction_lock, connection)
            yield Client(lock, functools.partial(in_session, connection))
        elif library == "django":
            connection = ends.enter_context(Shop(url).django())
            ends.enter_context(transaction.atomic())
            yield Client(fencepost.django.transaction_lock, functools.partial(in_cursor, connection))
        else:
            connection = psycopg2.connect(url) if library == "psycopg2" else psycopg.connect(url)
            ends.callback(connection.close)
            connection.autocommit = True
            if library == "pipeline":
                ends.enter_context(connection.pipeline())
            yield Client(functools.partial(sql.transaction_lock, connection), functools.partial(in_cursor, connection))


def in_session(session: Session, query: str) -> Any:
    result = session.connection().exec_driver_sql(query)
    return result.scalar() if result.returns_rows else None


def in_cursor(connection: Any, query: str) -> Any:
    with connection.cursor() as cursor:
        cursor.execute(query)
        return cursor.fetchone()[0] if query.startswith("SELECT") else None


@contextlib.contextmanager
def in_transaction(url: str, library: str = "psycopg") -> Iterator[Client]:
    with connected(url, library) as client:
        if "django" not in library and "sqlalchemy" not in library:
            client.value("BEGIN")
        yield client
        client.value("COMMIT")


@pytest.fixture
def database(servers: Servers) -> str:
    return servers["postgres"].url


def keys(url: str, *, granted: bool = True) -> set[int]:
    with psycopg.connect(url) as connection:
        return {key for (key,) in connection.execute(HELD.format(granted))}


@pytest.mark.parametrize("library", LIBRARIES)
def test_locks_have_the_keys_of_rust_and_end_with_the_transaction(database: str, library: str) -> None:
    with in_transaction(database, library) as client:
        client.lock(["a", "orders/1001", "a"])
        client.lock("a", wait=0)
        client.lock("orders/1001", namespace="shop")
        assert keys(database) == {KEY_OF_A, KEY_OF_ORDER, 919_789_565_490_099_473}
    assert not keys(database)


@pytest.mark.parametrize("library", LIBRARIES)
def test_busy_takes_nothing_and_leaves_the_transaction_as_it_was(database: str, library: str) -> None:
    with in_transaction(database) as holder, in_transaction(database, library) as client:
        holder.lock("a")
        client.value("SET LOCAL lock_timeout = '7min'")
        # The order's key is lower, so the call takes it before it waits.
        for names, wait in (("a", 0), ("a", 0.05), (["a", "orders/1001"], 0), (["a", "orders/1001"], "50ms")):
            with pytest.raises(fencepost.Busy, match="holds a;") as busy:
                client.lock(names, wait=wait)
            assert (busy.value.lock, keys(database)) == ("a", {KEY_OF_A})
            assert client.value("SELECT current_setting('lock_timeout')") == "7min"


@pytest.mark.parametrize(("count", "exit_on_error"), [(2, "off"), (3, "on"), (4, "off"), (5, "off")])
def test_a_call_takes_all_locks_or_none_whichever_is_busy(database: str, count: int, exit_on_error: str) -> None:
    names = list("abcde"[:count])
    with connected(database, "psycopg") as client:
        client.value(f"SET exit_on_error = {exit_on_error}")
        for held in names:
            client.value("BEGIN")
            with in_transaction(database) as holder:
                holder.lock(held)
                with pytest.raises(fencepost.Busy, match=f"holds {held};"):
                    client.lock(names, wait=0)
            assert (keys(database), client.value("SELECT current_setting('exit_on_error')")) == (set(), exit_on_error)
            client.lock(names, wait=0)
            assert len(keys(database)) == count
            assert client.value("SELECT current_setting('exit_on_error')") == exit_on_error
            client.value("COMMIT")
            assert not keys(database)


@pytest.mark.parametrize("library", LIBRARIES)
def test_a_few_free_locks_need_no_block(database: str, library: str) -> None:
    with in_transaction(database, library) as client:
        client.lock(["a", "b", "c", "d"], wait=5)
        assert client.value("SELECT current_setting('fencepost.keys', true)") is None


@pytest.mark.parametrize("library", LIBRARIES)
def test_a_role_needs_no_privilege_for_session_locks(database: str, library: str) -> None:
    with in_transaction(database) as holder, in_transaction(database, library) as client:
        holder.lock("a")
        for function in ("pg_try_advisory_lock", "pg_advisory_unlock"):
            client.value("SAVEPOINT with_privileges")
            client.value(f"REVOKE EXECUTE ON FUNCTION {function}(bigint) FROM PUBLIC")
            client.value("SET LOCAL ROLE pg_monitor")
            with pytest.raises(fencepost.Busy, match="holds a;"):
                client.lock(["a", "orders/1001"], wait=0)
            assert keys(database) == {KEY_OF_A}
            client.lock(["b", "orders/1001"], wait=0)
            assert len(keys(database)) == 3
            client.value("ROLLBACK TO with_privileges")


def test_a_full_table_of_locks_leaves_no_lock_behind() -> None:
    need("PostgreSQL")
    with (
        start("postgres") as server,
        psycopg.connect(server.url, autocommit=True) as other,
        contextlib.closing(psycopg.connect(server.url)) as client,
    ):
        sql.transaction_lock(client, ["orders/1001", "orders/1002"], wait=5)  # so the lower key needs no more room
        with pytest.raises(psycopg.errors.OutOfMemory):
            other.execute("SELECT pg_advisory_lock(generate_series(1, 1000000))")
        with pytest.raises(psycopg.OperationalError, match="out of shared memory"):
            sql.transaction_lock(client, ["a", "orders/1001"], wait=5)
        other.execute("SELECT pg_advisory_unlock_all()")
        until(lambda: not keys(server.url))


@pytest.mark.parametrize(("wait", "setting"), [(None, "0"), (None, "1ms"), (600, "7min")])
def test_a_waiter_waits_in_the_server_and_keeps_its_settings(database: str, wait: int | None, setting: str) -> None:
    with ThreadPoolExecutor() as threads, in_transaction(database) as client:
        client.value(f"SET LOCAL lock_timeout = '{setting}'")
        with in_transaction(database) as holder:
            holder.lock("a")
            waiting = threads.submit(client.lock, ["a", "orders/1001"], wait=wait)
            until(lambda: keys(database, granted=False) == {KEY_OF_A})
            assert keys(database) == {KEY_OF_A, KEY_OF_ORDER}  # the lower key comes first
        waiting.result()
        assert client.value("SELECT current_setting('lock_timeout')") == setting
        assert keys(database) == {KEY_OF_A, KEY_OF_ORDER}


def test_a_wait_can_outlast_the_statement_timeout(database: str) -> None:
    with in_transaction(database) as holder, in_transaction(database) as client:
        holder.lock("a")
        client.value("SET LOCAL statement_timeout = '4s'")
        with pytest.raises(fencepost.Busy):
            client.lock("a", wait=4.5)
        assert client.value("SELECT 1") == 1


@pytest.mark.parametrize("library", ["asyncpg", "psycopg", "sqlalchemy"])
def test_a_cancelled_task_leaves_the_queue(database: str, library: str) -> None:
    async def wait_for_ever() -> None:
        if library == "sqlalchemy":
            address = Shop(database).engine.url.set(drivername="postgresql+asyncpg")
            async with AsyncSession(create_async_engine(address, poolclass=sa.NullPool)) as session:
                return await fencepost.sqlalchemy.transaction_lock_async(session, "a")
        connection = await (asyncpg.connect if library == "asyncpg" else psycopg.AsyncConnection.connect)(database)
        ends.push_async_callback(connection.close)
        async with connection.transaction():
            await sql.transaction_lock_async(connection, "a")

    async def main() -> None:
        async with ends:
            waiting = asyncio.ensure_future(wait_for_ever())
            await asyncio.to_thread(until, lambda: keys(database, granted=False))
            waiting.cancel()
            await asyncio.to_thread(until, lambda: not keys(database, granted=False))
            with pytest.raises(asyncio.CancelledError):
                await waiting

    ends = contextlib.AsyncExitStack()
    with in_transaction(database) as holder:
        holder.lock("a")
        asyncio.run(main())


def test_a_greenlet_does_not_block_the_holder(database: str) -> None:
    python(f"""
        import gevent, psycopg2
        from fencepost.sql import transaction_lock

        def hold():
            with psycopg2.connect({database!r}) as connection:
                transaction_lock(connection, "a")
                steps.append("begins")
                gevent.sleep(0.1)
                steps.append("ends")

        steps = []
        gevent.joinall([gevent.spawn(hold), gevent.spawn(hold)], raise_error=True)
        assert steps == ["begins", "ends"] * 2, steps
    """)


def test_a_greenlet_without_session_locks_takes_free_locks_without_a_pause(database: str) -> None:
    python(f"""
        import gevent, psycopg2
        from fencepost.sql import transaction_lock

        def take():
            connection = psycopg2.connect({database!r})
            connection.cursor().execute("REVOKE EXECUTE ON FUNCTION pg_try_advisory_lock(bigint) FROM PUBLIC")
            connection.cursor().execute("SET LOCAL ROLE pg_monitor")
            other = gevent.spawn(print)
            transaction_lock(connection, ["a", "b"])
            connection.rollback()
            assert not other.ready(), "the call has paused"

        gevent.spawn(take).get()
    """)


def test_a_call_outside_a_transaction_is_refused(database: str) -> None:
    refused = functools.partial(pytest.raises, fencepost.Invalid, match="no transaction is open")
    for library in LIBRARIES[:5]:
        with connected(database, library) as client, refused():
            client.lock("a")
    shop = Shop(database)
    with shop.django(), refused():
        fencepost.django.transaction_lock("a")
    for engine in (
        shop.engine.execution_options(isolation_level="AUTOCOMMIT"),
        sa.create_engine(shop.engine.url, isolation_level="AUTOCOMMIT", poolclass=sa.NullPool),
    ):
        with Session(engine) as session, refused():
            fencepost.sqlalchemy.transaction_lock(session, "a")


@pytest.mark.parametrize("isolation", ["REPEATABLE READ", "SERIALIZABLE"])
def test_a_snapshot_that_would_hide_the_last_holders_writes_is_refused(database: str, isolation: str) -> None:
    with in_transaction(database) as client:
        client.value(f"SET TRANSACTION ISOLATION LEVEL {isolation}")
        for names, wait in (("a", None), ("a", 1), (["a", "b"], 1)):
            with pytest.raises(fencepost.Invalid, match="READ COMMITTED"):
                client.lock(names, wait=wait)
        assert not keys(database)


def test_a_standby_is_refused() -> None:
    pair = Server("postgres-standby")
    try:
        with in_transaction(f"{pair.url}?target_session_attrs=standby") as client:
            for names, wait in (("a", None), ("a", 1), (["a", "b"], 1)):
                with pytest.raises(fencepost.Invalid, match="standby"):
                    client.lock(names, wait=wait)
    finally:
        pair.end()


def test_wrong_names_and_databases_are_refused(database: str) -> None:
    with in_transaction(database) as client:
        for names in ("", [], ["a", "b\n"], map(str, range(1001))):
            with pytest.raises(fencepost.Invalid):
                client.lock(names)
        for wait in (None, 1):
            client.lock(map(str, range(1000)), wait=wait)
    with psycopg.connect(database) as connection, pytest.raises(fencepost.Unsupported, match="without `_async`"):
        asyncio.run(sql.transaction_lock_async(connection, "a"))
    with Session(sa.create_engine("sqlite://")) as session, pytest.raises(fencepost.Unsupported, match="PostgreSQL"):
        fencepost.sqlalchemy.transaction_lock(session, "a")


def test_sqlite_passes_in_a_test() -> None:
    shop = Shop("sqlite://")
    with MemoryStore(), Session(shop.engine) as session, shop.django():
        fencepost.sqlalchemy.transaction_lock(session, "a")
        with transaction.atomic():
            fencepost.django.transaction_lock(["a", "b"], wait=1)
        with pytest.raises(fencepost.Invalid, match="no transaction is open"):
            fencepost.django.transaction_lock("a")


def test_other_names_and_waits_add_nothing_to_the_statistics_of_statements() -> None:
    need("PostgreSQL")
    with start("postgres") as server:
        for library in LIBRARIES:
            with in_transaction(server.url, library) as client:
                entries = []
                for count in range(5, 9):
                    for wait in (None, count):
                        client.lock(map(str, range(count)), wait=wait)
                    entries.append(client.value("SELECT count(*) FROM pg_stat_statements WHERE query ~ 'pg_catalog'"))
                assert len(set(entries)) == 1, (library, entries)


@pytest.mark.parametrize("server", ["postgres", "pgbouncer"])
def test_the_examples_of_the_manual_lose_no_update(servers: Servers, server: str) -> None:
    def with_psycopg() -> None:
        with contextlib.closing(shop.connect(prepare_threshold=None)) as connection:
            run(recipe("Lock inside a transaction"), connection=connection, price=lambda: 1)

    def with_django() -> None:
        with shop.django():
            run(recipe("With Django"), Order=orders, transaction=transaction, price=lambda: 1)

    def with_sqlalchemy() -> None:
        with Session(shop.engine, expire_on_commit=False) as session:
            read_too_early = session.get(Order, 42)
            session.commit()
            names = {"Session": lambda _: session, "engine": None, "kept": read_too_early}
            run(recipe("With SQLAlchemy"), Order=Order, price=lambda: 1, **names)

    async def with_asyncio() -> None:
        async with AsyncSession(create_async_engine(shop.engine.url, poolclass=sa.NullPool)) as session:
            order = await session.get_one(Order, 42)
            await fencepost.sqlalchemy.transaction_lock_async(session, "orders/42")
            order.total += 1
            await session.commit()

    shop = Shop(servers[server].url)
    shop.url = shop.url.partition("?")[0]
    orders = django_state().apps.get_model("shop.Order")
    Base.metadata.create_all(shop.engine)
    shop.execute("INSERT INTO orders VALUES (42, 0)")
    ways = [with_psycopg, with_django, with_sqlalchemy, lambda: asyncio.run(with_asyncio())]
    try:
        with ThreadPoolExecutor(8) as threads:
            with shop.connect() as holder:
                sql.transaction_lock(holder, "orders/42")
                adding = [threads.submit(way) for way in ways * 4]
                holder.execute("UPDATE orders SET total = 100")
                until(lambda: keys(shop.url, granted=False))
            for each in adding:
                each.result()
        assert (shop.total(), keys(shop.url)) == (116, set())
    finally:
        shop.execute("DROP TABLE orders")


def test_round_trips_and_commits(database: str) -> None:
    def add_under_lease(connection: Any, locks: fencepost.Locks, key: int, _other: int) -> None:
        with (
            locks.lock(f"accounts/{key}") as lease,
            sql.fenced(connection, lease, sql.Rows("fenced_accounts", id=key)) as cursor,
        ):
            cursor.execute("SELECT balance FROM fenced_accounts WHERE id = %s", [key])
            cursor.execute("UPDATE fenced_accounts SET balance = %s WHERE id = %s", [cursor.fetchone()[0], key])

    with transactions.accounts(database):
        methods = {**transactions.METHODS, "lock and fenced": add_under_lease}
        costs = {name: transactions.count(database, method) for name, method in methods.items()}
    assert costs == {
        "SELECT FOR UPDATE": (5, 1),
        "transaction_lock": (6, 1),
        "transaction_lock with wait": (6, 1),
        # It counts transaction ids, and the function for the advance takes one more for its exception handler.
        "several and fenced": (9, 5),
        "lock and fenced": (8, 5),
    }


def test_the_benchmark_times_enough_transfers_of_a_warm_client(database: str, monkeypatch: pytest.MonkeyPatch) -> None:
    made: list[object] = []
    monkeypatch.setitem(transactions.METHODS, "counted", lambda *arguments: made.append(arguments))
    timed, _ = transactions.work(database, "counted", seed=0, seconds=0, least=30, start=threading.Barrier(1))
    assert (len(made) - timed, timed) == (50, 30)

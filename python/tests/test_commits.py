"""What `fenced` checks before a commit, under one lock and under several."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from operator import methodcaller
from pathlib import Path
from typing import Any

import psycopg2
import pytest
import sqlalchemy as sa
from conftest import Servers, recipe, run, until
from shops import Base, Order, Shop, django_state
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session
from writers import LIBRARIES, REFUND, Writer, column, overtake, unaware

import fencepost
import fencepost.django
import fencepost.sqlalchemy
from fencepost import sql
from fencepost.testing import MemoryStore

pytest_plugins = ["shops", "writers"]

# Oracle's MySQL takes long to make its triggers, and the libraries send it the same statements as MariaDB.
MYSQL_PAIRS = [
    *(("mysql", library) for library in LIBRARIES),
    pytest.param("oracle-mysql", "dbapi", marks=pytest.mark.needs("MySQL")),
]
PAIRS = [*(("postgres", library) for library in LIBRARIES), *MYSQL_PAIRS]
everywhere = pytest.mark.parametrize(("shop", "writer"), PAIRS, indirect=True)
on_postgres = pytest.mark.parametrize(
    ("shop", "writer"), [("postgres", library) for library in LIBRARIES], indirect=True
)


@pytest.mark.parametrize("isolation", ["READ COMMITTED", "REPEATABLE READ"])
@everywhere
def test_no_commit_rests_on_a_row_that_a_newer_holder_has_reached(
    writer: Writer, fencepost_store: MemoryStore, isolation: str
) -> None:
    def refund(execute: Callable[[str], Any]) -> None:
        execute("SELECT * FROM orders")
        overtake(writer.shop, fencepost_store, newer)
        execute(REFUND)
        if commits:
            # A block that swallows the error must not end as if it had committed.
            with contextlib.suppress(sa.exc.DBAPIError):
                writer.commit()

    writer.isolation = isolation
    # The row is named by its total, so the first change takes it out of the query.
    cases = [("UPDATE orders SET total = 1 WHERE id = 42", 0, False), ("SELECT 1", 1, writer.library != "django")]
    for newer, total, commits in [*cases, ("DELETE FROM orders WHERE id = 42", 1, False)]:  # noqa: B007
        with unaware(fencepost_store) as lease, pytest.raises(fencepost.Stale):
            writer.run(refund, lease, writer.rows(total=total))
        assert not column(writer.shop, "SELECT id FROM refunds")


@on_postgres
@pytest.mark.parametrize("isolation", ["REPEATABLE READ", "SERIALIZABLE"])
def test_a_late_write_is_stale_at_each_isolation_level(
    writer: Writer, fencepost_store: MemoryStore, isolation: str
) -> None:
    def write(execute: Callable[[str], Any]) -> None:
        overtake(writer.shop, fencepost_store, "SELECT 1")
        execute("UPDATE orders SET total = 5 WHERE id = 42")

    writer.isolation = isolation
    with unaware(fencepost_store) as lease, pytest.raises(fencepost.Stale, match="the lease of a has ended"):
        writer.run(write, lease, writer.rows(id=42))


@on_postgres
def test_the_last_write_of_an_older_holder_does_not_fail_the_next(writer: Writer, fencepost_store: MemoryStore) -> None:
    writer.isolation = "REPEATABLE READ"
    with ThreadPoolExecutor() as threads, fencepost_store.locks.lock("a") as lease:
        with writer.shop.connect() as older:
            older.execute("SELECT fencepost_bypass_fence(); UPDATE orders SET total = 1")
            writing = threads.submit(writer.run, lambda execute: execute(REFUND), lease, writer.rows(id=42))
            until(lambda: writing.done() or column(writer.shop, "SELECT pid FROM pg_locks WHERE NOT granted"))
        writing.result()


@everywhere
def test_the_holder_can_delete_commit_and_use_savepoints(writer: Writer, fencepost_store: MemoryStore) -> None:
    def work(execute: Callable[[str], Any]) -> None:
        execute(REFUND)
        if writer.library != "dbapi":
            with pytest.raises(Exception, match=r"[Dd]uplicate"), writer.savepoint():
                execute(REFUND)
        execute("DELETE FROM orders WHERE id = 42")
        if writer.library != "django":
            writer.commit()

    with fencepost_store.locks.lock("a") as lease:
        writer.run(work, lease, writer.rows(id=42))
    assert column(writer.shop, "SELECT id FROM orders UNION ALL SELECT id FROM refunds") == [43, 1]


@pytest.mark.parametrize("shop", ["postgres"], indirect=True)
def test_each_store_confirms_the_lease_of_a_holder_that_deletes_its_row(shop: Shop, url: str) -> None:
    with (
        fencepost.open(f"{url}?fence=clock" if url.startswith("redis") else url, namespace="confirming") as locks,
        shop.connect() as connection,
        locks.several(["b", "a"]) as both,
        sql.fenced(connection, both, {"a": sql.Rows("orders", id=42)}) as cursor,
    ):
        cursor.execute("DELETE FROM orders")
    assert shop.total() is None


@pytest.mark.parametrize("shop", ["postgres"], indirect=True)
def test_a_rollback_through_psycopg2_fails_and_a_commit_warns(shop: Shop, fencepost_store: MemoryStore) -> None:
    with contextlib.closing(psycopg2.connect(shop.url)) as connection, fencepost_store.locks.lock("a") as lease:
        with (
            pytest.raises(fencepost.Invalid, match="rolled back"),
            sql.fenced(connection, lease, sql.Rows("orders", id=42)),
        ):
            connection.rollback()
        with (
            pytest.raises(fencepost.LockWarning, match="remove that commit"),
            sql.fenced(connection, lease, sql.Rows("orders", id=42)),
        ):
            connection.commit()


@pytest.mark.parametrize(("shop", "writer"), [("postgres", "dbapi")], indirect=True)
def test_a_block_that_calls_rollback_itself_ends_normally(writer: Writer, fencepost_store: MemoryStore) -> None:
    shop = writer.shop
    with shop.connect() as connection, Session(shop.engine) as session, fencepost_store.locks.lock("a") as lease:
        with sql.fenced(connection, lease, sql.Rows("orders", id=42)) as cursor:
            cursor.execute(REFUND)
            connection.rollback()
            cursor.execute("UPDATE orders SET total = 5")
        with fencepost.sqlalchemy.fenced(session, lease, sa.select(Order).filter_by(id=42)):
            session.execute(sa.text(REFUND))
            session.rollback()
            with pytest.raises(sa.exc.InvalidRequestError, match="closed transaction"):
                session.execute(sa.text(REFUND))
    assert shop.total() == 5
    assert not column(shop, "SELECT id FROM refunds")


@everywhere
def test_a_commit_statement_checks_the_named_rows(writer: Writer, fencepost_store: MemoryStore) -> None:
    def refund(execute: Callable[[str], Any]) -> None:
        overtake(writer.shop, fencepost_store, "SELECT 1")
        execute(REFUND)
        execute("/* a comment */ commit")

    with unaware(fencepost_store) as lease, pytest.raises(fencepost.Stale):
        writer.run(refund, lease, writer.rows(id=42))
    assert not column(writer.shop, "SELECT id FROM refunds")


@pytest.mark.parametrize(("shop", "writer"), [("mysql", "dbapi")], indirect=True)
@pytest.mark.parametrize("commit", [methodcaller("begin"), methodcaller("autocommit", True)], ids=str)
def test_other_commits_of_pymysql_check_the_named_rows(
    writer: Writer, fencepost_store: MemoryStore, commit: Callable[[Any], object]
) -> None:
    with (
        contextlib.closing(writer.shop.connect()) as connection,
        unaware(fencepost_store) as lease,
        pytest.raises(fencepost.Stale),
        sql.fenced(connection, lease, sql.Rows("orders", id=42)) as cursor,
    ):
        overtake(writer.shop, fencepost_store, "SELECT 1")
        cursor.execute(REFUND)
        commit(connection)
    assert not column(writer.shop, "SELECT id FROM refunds")


@pytest.mark.parametrize(("shop", "writer"), [("postgres", "dbapi")], indirect=True)
def test_a_commit_through_psycopg2_checks_the_named_rows(writer: Writer, fencepost_store: MemoryStore) -> None:
    def refund(newer: str | None, own: str = "SELECT 1") -> None:
        with unaware(fencepost_store) as lease, sql.fenced(connection, lease, sql.Rows("orders", id=42)) as cursor:
            if newer:
                overtake(writer.shop, fencepost_store, newer)
            cursor.execute(f"{REFUND}; {own}")
            connection.commit()

    with contextlib.closing(psycopg2.connect(writer.shop.url)) as connection:
        with pytest.raises(fencepost.LockWarning, match="remove that commit"):
            refund(None)
        assert column(writer.shop, "SELECT id FROM refunds") == [1]
        writer.shop.execute("DELETE FROM refunds")
        with pytest.raises(fencepost.Invalid, match="remove that commit"):
            refund(None, "SAVEPOINT deleting; DELETE FROM orders WHERE id = 42")
        for newer in ("SELECT 1", "DELETE FROM orders WHERE id = 42"):
            with pytest.raises(fencepost.Stale):
                refund(newer)
    assert not column(writer.shop, "SELECT id FROM refunds")


@pytest.mark.parametrize(("shop", "writer"), MYSQL_PAIRS, indirect=True)
def test_a_swallowed_deadlock_is_no_commit(writer: Writer, fencepost_store: MemoryStore) -> None:
    def swallow(execute: Callable[[str], Any]) -> None:
        execute(REFUND)
        # The server rolls back the smaller transaction, whichever of the two closes the cycle.
        other.execute("INSERT INTO refunds VALUES " + ", ".join(f"({key})" for key in range(10, 200)))
        waiting = threads.submit(other.execute, REFUND)
        with pytest.raises(Exception, match="Deadlock"):
            execute("INSERT INTO refunds VALUES (10)")
        waiting.result()
        other.execute("ROLLBACK")
        execute("INSERT INTO refunds VALUES (2)")

    with writer.shop.connect() as connection, ThreadPoolExecutor() as threads, fencepost_store.locks.lock("a") as lease:
        other = connection.cursor()
        with pytest.raises(fencepost.Invalid, match="deadlock"):
            writer.run(swallow, lease, writer.rows(id=42))
    assert not column(writer.shop, "SELECT id FROM refunds")


@pytest.mark.parametrize(("shop", "writer"), [("postgres", "dbapi")], indirect=True)
def test_a_commit_after_a_swallowed_error_is_no_success(writer: Writer, fencepost_store: MemoryStore) -> None:
    def swallow(execute: Callable[[str], Any]) -> None:
        execute(REFUND)
        with pytest.raises(Exception, match="duplicate key"):
            execute(REFUND)
        execute("COMMIT")

    with fencepost_store.locks.lock("a") as lease, pytest.raises(fencepost.Invalid, match="rolled back"):
        writer.run(swallow, lease, writer.rows(id=42))
    assert not column(writer.shop, "SELECT id FROM refunds")


@pytest.mark.parametrize(("shop", "writer"), [("postgres", "dbapi"), ("mysql", "dbapi")], indirect=True)
def test_no_commit_rests_on_a_missing_row_that_a_transfer_has_inserted(
    writer: Writer, fencepost_store: MemoryStore
) -> None:
    def transfer() -> None:
        fencepost_store.end_lease("b")
        rows = {"a": sql.Rows("orders", id=42), "b": sql.Rows("orders", id=44)}
        with (
            fencepost_store.locks.several(["a", "b"]) as both,
            writer.shop.connect() as connection,
            sql.fenced(connection, both, rows, missing_ok=True) as cursor,
        ):
            cursor.execute("INSERT INTO orders (id, total) VALUES (44, 5)")

    with (
        unaware(fencepost_store, "b") as lease,
        writer.shop.connect() as connection,
        ThreadPoolExecutor() as threads,
        pytest.raises((fencepost.Lost, fencepost.Stale)),
        sql.fenced(connection, lease, sql.Rows("orders", id=44), missing_ok=True) as cursor,
    ):
        threads.submit(transfer).result()
        cursor.execute(REFUND)
    assert not column(writer.shop, "SELECT id FROM refunds")


@everywhere
def test_a_transfer_keeps_each_row_with_its_own_lock(writer: Writer, fencepost_store: MemoryStore) -> None:
    def move(execute: Callable[[str], Any]) -> None:
        execute("UPDATE orders SET total = total + CASE id WHEN 42 THEN 1 ELSE -1 END")

    def move_late(execute: Callable[[str], Any]) -> None:
        overtake(writer.shop, fencepost_store, "SELECT 1")
        execute("UPDATE orders SET total = 100 WHERE id = 43")

    locks = fencepost_store.locks
    busy = "b'\\ %s :é"
    first, second = writer.rows(id=42), writer.rows(id=43)
    for _ in range(5):
        locks.lock(busy).acquire().release()
    with locks.several(["a", busy]) as both:
        writer.run(move, both, {"a": first, busy: second})
    with locks.lock("a") as one, locks.lock(busy) as other:
        writer.run(move, {other: [second], one: first})
        with pytest.raises(fencepost.Invalid, match="belongs to the lock a"):
            writer.run(move, other, second)
    with unaware(fencepost_store) as one, locks.lock(busy) as other, pytest.raises(fencepost.Stale) as late:
        writer.run(move_late, {other: second, one: first})
    assert late.value.lock == "a"
    assert column(writer.shop, "SELECT total FROM orders ORDER BY id") == [2, 5]


@pytest.mark.parametrize("shop", ["postgres"], indirect=True)
def test_the_transfer_of_the_manual(shop: Shop, fencepost_store: MemoryStore) -> None:
    with shop.django():
        orders = django_state().apps.get_model("shop.Order")
        with fencepost.django.bypass():
            orders.objects.create(pk=43, total=7)
        run(recipe("Several locks"), locks=fencepost_store.locks, Order=orders)
    assert column(shop, "SELECT total FROM orders ORDER BY id") == [-5, 12]


@pytest.mark.parametrize("shop", ["postgres"], indirect=True)
def test_leases_and_rows_that_do_not_fit_are_refused(shop: Shop, fencepost_store: MemoryStore) -> None:
    rows = sql.Rows("orders", id=42)
    with shop.connect() as connection, fencepost_store.locks.several(["a", "b"]) as both:
        cases: list[Any] = [
            ("name the rows of each", both, rows),
            ("does not hold 'c'", both, {"c": rows}),
            ("name the rows that", both, {}),
            ("no further rows", {both: {"a": rows}}, rows),
            ("no lease", {"a": rows}),
        ]
        for message, *named in cases:
            with pytest.raises(fencepost.Invalid, match=message), sql.fenced(connection, *named):
                pass


def test_a_fence_without_a_lock_is_not_blamed_on_another_client(shop: Shop, fencepost_store: MemoryStore) -> None:
    shop.execute(f"{'CALL' if shop.is_mysql else 'SELECT'} fencepost_set_fence({2**62})", "UPDATE orders SET total = 1")
    with pytest.raises(fencepost.Invalid, match="comes from another store"):
        shop.with_dbapi(locks=fencepost_store.locks, price=lambda: 1)


@pytest.mark.parametrize(("release", "table"), [("0_1_2", "accounts"), ("0_2_0", "orders")])
def test_an_older_table_of_postgres_is_refused_until_its_refresh(
    servers: Servers, fencepost_store: MemoryStore, release: str, table: str
) -> None:
    with Shop(servers["postgres"].url).connect(autocommit=True) as connection:
        connection.execute(f"CREATE DATABASE released_{release}")
    shop = Shop(servers["postgres"].url.rpartition("/")[0] + f"/released_{release}")
    script = (Path(__file__).parents[2] / f"crates/stores/postgres/tests/store/strict_{release}.sql").read_text()
    shop.execute(f"CREATE TABLE {table} (id INT PRIMARY KEY)", f"INSERT INTO {table} VALUES (1)", script)
    lock, rows = fencepost_store.locks.lock("a"), sql.Rows(table, id=1)
    with shop.connect() as connection:
        refusal = f"fence-table --strict {table}`, or add a migration with `FenceTable`"
        with pytest.raises(fencepost.Invalid, match=refusal), sql.fenced(connection, lock, rows):
            pytest.fail("the work has run")
        shop.execute(*sql.install_statements("postgresql", table))
        with sql.fenced(connection, lock, rows) as cursor:
            cursor.execute(f"DELETE FROM {table}")
    assert not column(shop, f"SELECT id FROM {table}")


def test_a_mysql_table_of_0_1_2_takes_one_lock_until_its_upgrade(
    servers: Servers, fencepost_store: MemoryStore
) -> None:
    with Shop(servers["mysql"].url).connect(autocommit=True) as connection:
        connection.cursor().execute("CREATE DATABASE released")
    shop = Shop(servers["mysql"].url.rpartition("/")[0] + "/released")
    script = (Path(__file__).parents[2] / "crates/stores/mysql/tests/store/strict_0_1_2.sql").read_text()
    released = [part for part in script.split("//")[1:] if part.strip() not in ("", "DELIMITER ;")]
    shop.execute("CREATE TABLE accounts (id INT PRIMARY KEY)", "INSERT INTO accounts VALUES (1), (2)", *released)
    rows = {"a": sql.Rows("accounts", id=1), "b": sql.Rows("accounts", id=2)}
    with shop.connect() as connection:
        with fencepost_store.locks.lock("a") as lease, sql.fenced(connection, lease, rows["a"]) as cursor:
            cursor.execute("INSERT INTO accounts (id) VALUES (3)")
        with fencepost_store.locks.several(rows) as both:
            with pytest.raises(fencepost.Invalid, match="upgrade it"), sql.fenced(connection, both, rows) as cursor:
                cursor.execute("DELETE FROM accounts WHERE id = 2")
            shop.execute(*sql.install_statements(shop.engine.name, "accounts"))
            with sql.fenced(connection, both, rows) as cursor:
                cursor.execute("DELETE FROM accounts WHERE id = 2")
    assert column(shop, "SELECT id FROM accounts ORDER BY id") == [1, 3]


def test_a_bypass_ends_with_its_block(shop: Shop, fencepost_store: MemoryStore) -> None:
    async def insert() -> None:
        address = shop.engine.url.set(drivername="mysql+aiomysql" if shop.is_mysql else "postgresql+asyncpg")
        session = AsyncSession(create_async_engine(address, poolclass=sa.NullPool))
        async with session, fencepost.sqlalchemy.bypass_async(session):
            session.add(Order(id=1, total=0))

    asyncio.run(insert())
    with Session(shop.engine) as session, fencepost_store.locks.lock("a") as lease:
        with fencepost.sqlalchemy.fenced(session, lease, sa.select(Order).filter_by(id=42)):
            with fencepost.sqlalchemy.bypass(session):
                session.add(Order(id=2, total=0))
            session.add(Order(id=3, total=0))
        assert column(shop, "SELECT fence FROM orders ORDER BY id") == [0, 0, lease.fence, lease.fence]
        session.begin()
        with fencepost.sqlalchemy.bypass(session):
            session.execute(sa.delete(Order).filter_by(id=1))
        with pytest.raises(sa.exc.DBAPIError, match="no fence"):
            session.execute(sa.delete(Order))
        session.rollback()


@pytest.mark.parametrize("library", ["sqlalchemy", "django"])
def test_on_sqlite_the_store_is_asked_before_the_commit(
    tmp_path: Path, fencepost_store: MemoryStore, library: str
) -> None:
    def write_late(execute: Callable[[str], Any]) -> None:
        fencepost_store.end_lease("a")
        execute("UPDATE orders SET total = 2")

    writer = Writer(Shop(f"sqlite:///{tmp_path}/shop"), library)
    Base.metadata.create_all(writer.shop.engine)
    with Session(writer.shop.engine) as session, fencepost.sqlalchemy.bypass(session):
        session.add(Order(id=42, total=0))
    with unaware(fencepost_store) as lease:
        writer.run(lambda execute: execute("UPDATE orders SET total = 1"), lease, writer.rows(id=42))
        with pytest.raises(fencepost.Lost):
            writer.run(write_late, lease, writer.rows(id=42))
    assert writer.shop.total() == 1


@pytest.mark.parametrize("writer", LIBRARIES, indirect=True)
@pytest.mark.parametrize("shop", ["mysql"], indirect=True)
def test_a_commit_that_mysql_does_not_answer_is_unknown(writer: Writer, fencepost_store: MemoryStore) -> None:
    def work(execute: Callable[[str], Any]) -> None:
        execute(REFUND)
        time.sleep(0.15)  # the server keeps its list of transactions for 100 ms
        (session,) = column(writer.shop, "SELECT trx_mysql_thread_id FROM information_schema.innodb_trx")
        # The check of the lease is the last step before the commit. It can come twice.
        vars(lease).update(check=functools.cache(lambda: writer.shop.execute(f"KILL {session}")))

    with fencepost_store.locks.lock("a") as lease, pytest.raises(fencepost.CommitUnknown) as unknown:
        writer.run(work, lease, writer.rows(id=42))
    assert unknown.value.applied is None

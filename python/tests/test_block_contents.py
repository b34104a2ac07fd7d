"""What the user's schema, driver and block may do without failing a `fenced` block or weakening its check."""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import psycopg
import psycopg2
import psycopg2.extras
import pymysql
import pytest
from shops import Shop
from writers import LIBRARIES, REFUND, Writer, column, overtake, unaware

import fencepost
from fencepost import sql
from fencepost.testing import MemoryStore

pytest_plugins = ["shops", "writers"]

on_postgres = pytest.mark.parametrize("shop", ["postgres"], indirect=True)
on_mysql = pytest.mark.parametrize("shop", ["mysql"], indirect=True)
ORDER = sql.Rows("orders", id=42)
PAY = "UPDATE orders SET total = 100 WHERE id = 42"
Execute = Callable[[str], Any]


def bypass(shop: Shop, *statements: str) -> None:
    shop.execute(f"{'CALL' if shop.is_mysql else 'SELECT'} fencepost_bypass_fence()", *statements)


@pytest.fixture
def audited(writer: Writer) -> Iterator[Callable[[], int]]:
    """A trigger logs each update, and freezes orders that have a total of 100. Yields a count of the new updates."""
    shop = writer.shop
    shop.execute("CREATE TABLE audit (id INT)")
    if shop.is_mysql:
        shop.execute("""
            CREATE TRIGGER audit BEFORE UPDATE ON orders FOR EACH ROW BEGIN
                IF OLD.total = 100 THEN SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = 'frozen'; END IF;
                INSERT INTO audit VALUES (OLD.id);
            END""")
    else:
        shop.execute("""
            CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
                IF OLD.total = 100 THEN RAISE 'frozen'; END IF;
                INSERT INTO audit VALUES (OLD.id);
                RETURN NEW;
            END $$;
            CREATE TRIGGER audit BEFORE UPDATE ON orders FOR EACH ROW EXECUTE FUNCTION audit()""")

    def count() -> int:
        updates = len(column(shop, "SELECT id FROM audit"))
        shop.execute("DELETE FROM audit")
        return updates

    yield count
    shop.execute("DROP TRIGGER audit" if shop.is_mysql else "DROP FUNCTION audit CASCADE", "DROP TABLE audit")


def reopen(shop: Shop) -> None:
    bypass(shop, "DELETE FROM orders WHERE id = 42", "INSERT INTO orders (id, total) VALUES (42, 0)")


def test_the_users_triggers_run_once_for_the_advance_and_once_for_each_write(
    shop: Shop, audited: Callable[[], int], fencepost_store: MemoryStore
) -> None:
    def pay_in_savepoint(execute: Execute) -> None:
        for statement in ("SAVEPOINT paying", PAY, "RELEASE SAVEPOINT paying"):
            execute(statement)

    with fencepost_store.locks.lock("a") as lease:
        for writer in (Writer(shop, library) for library in LIBRARIES):
            writer.run(lambda execute: execute("SELECT * FROM orders"), lease, writer.rows(id=42))
            assert audited() == 1
            writer.run(pay_in_savepoint, lease, writer.rows(id=42))
            assert (audited(), column(shop, "SELECT total FROM orders WHERE id = 42")) == (2, [100])
            reopen(shop)


def test_a_repair_during_the_block_runs_no_further_trigger(
    writer: Writer, audited: Callable[[], int], fencepost_store: MemoryStore
) -> None:
    with fencepost_store.locks.lock("a") as lease:
        for total in (5, 100):
            repair = f"UPDATE orders SET total = {total} WHERE id = 42"
            writer.run(lambda _, repair=repair: bypass(writer.shop, repair), lease, ORDER)  # type: ignore[misc]
            assert audited() == 2


@pytest.mark.usefixtures("audited")
def test_a_row_that_a_newer_holder_has_frozen_is_stale(writer: Writer, fencepost_store: MemoryStore) -> None:
    def refund(execute: Execute) -> None:
        overtake(writer.shop, fencepost_store, PAY)
        execute(REFUND)

    with unaware(fencepost_store) as lease, pytest.raises(fencepost.Stale):
        writer.run(refund, lease, ORDER)
    assert not column(writer.shop, "SELECT id FROM refunds")


def test_the_same_fence_of_another_lock_proves_nothing(writer: Writer, fencepost_store: MemoryStore) -> None:
    def advance() -> None:
        with writer.shop.connect() as connection, sql.fenced(connection, other, ORDER):
            pass

    def refund(execute: Execute) -> None:
        with ThreadPoolExecutor() as threads:
            threads.submit(advance).result()
        execute(REFUND)

    with fencepost_store.locks.lock("a") as lease, fencepost_store.locks.lock("b") as other:
        assert lease.fence == other.fence
        for each in (Writer(writer.shop, library) for library in ("dbapi", "sqlalchemy", "django")):
            with pytest.raises(fencepost.Invalid, match="belongs to the lock b"):
                each.run(refund, lease, each.rows(id=42))
    assert not column(writer.shop, "SELECT id FROM refunds")


def test_no_newer_holder_passes_between_the_check_and_the_commit(writer: Writer, fencepost_store: MemoryStore) -> None:
    def check() -> None:
        if has_run:  # the last step before the commit
            with pytest.raises(Exception, match=r"could not obtain lock|Lock wait timeout|NOWAIT"):
                writer.shop.execute("SELECT id FROM orders WHERE id = 42 FOR UPDATE NOWAIT")
            checks.append("")

    with fencepost_store.locks.lock("a") as lease:
        vars(lease).update(check=check)
        for each in (Writer(writer.shop, library) for library in ("dbapi", "sqlalchemy")):
            has_run: list[object] = []
            checks: list[str] = []
            each.run(has_run.append, lease, each.rows(id=42))
            assert checks


def assert_commits_and_rejects(
    shop: Shop, store: MemoryStore, connection: Any, rows: sql.Rows, write: str = PAY
) -> None:
    """The block pays; and it commits no refund after a newer holder has advanced or deleted the order."""
    with store.locks.lock("a") as lease, sql.fenced(connection, lease, rows) as cursor:
        cursor.execute(write)
    assert column(shop, "SELECT total FROM orders WHERE id = 42") == [100]
    for newer in ("SELECT 1", "DELETE FROM orders WHERE id = 42"):
        reopen(shop)
        with unaware(store) as lease, pytest.raises(fencepost.Stale), sql.fenced(connection, lease, rows) as cursor:
            overtake(shop, store, newer)
            cursor.execute(REFUND)
    assert not column(shop, "SELECT id FROM refunds")
    reopen(shop)


@pytest.mark.usefixtures("writer")
def test_a_view_can_name_the_rows(shop: Shop, fencepost_store: MemoryStore) -> None:
    shop.execute("CREATE VIEW unpaid AS SELECT id, total, fence FROM orders WHERE total < 100")
    try:
        with contextlib.closing(shop.connect()) as connection:
            pay = "UPDATE unpaid SET total = 100 WHERE id = 42"
            assert_commits_and_rejects(shop, fencepost_store, connection, sql.Rows("unpaid", id=42), pay)
    finally:
        shop.execute("DROP VIEW unpaid")


@on_postgres
@pytest.mark.usefixtures("writer")
def test_a_view_that_cannot_be_locked_can_name_the_rows(shop: Shop, fencepost_store: MemoryStore) -> None:
    shop.execute("""
        CREATE VIEW books AS SELECT DISTINCT id, total, fence FROM orders;
        CREATE FUNCTION book() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            UPDATE orders SET total = NEW.total WHERE id = OLD.id; RETURN NEW;
        END $$;
        CREATE TRIGGER book INSTEAD OF UPDATE ON books FOR EACH ROW EXECUTE FUNCTION book()""")
    try:
        with contextlib.closing(shop.connect()) as connection:
            assert_commits_and_rejects(shop, fencepost_store, connection, sql.Rows("books", id=42))
    finally:
        shop.execute("DROP VIEW books; DROP FUNCTION book")


@pytest.mark.usefixtures("writer")
def test_column_grants_can_omit_the_key(shop: Shop, fencepost_store: MemoryStore) -> None:
    shop.execute(
        "ALTER TABLE orders ADD number INT NOT NULL DEFAULT 7",
        "CREATE USER clerk",
        "GRANT SELECT (number, total, fence), UPDATE (total, fence) ON orders TO clerk",
        "GRANT INSERT ON refunds TO clerk",
        *["GRANT EXECUTE ON PROCEDURE fencepost_set_fence TO clerk"] * shop.is_mysql,
    )
    bypass(shop, "UPDATE orders SET number = 8 WHERE id = 43")
    place = shop.engine.url
    connection: Any = (
        pymysql.connect(host=place.host, port=place.port, database=place.database, user="clerk")
        if shop.is_mysql
        else shop.connect(options="-c role=clerk")
    )
    with contextlib.closing(connection):
        pay = "UPDATE orders SET total = 100 WHERE number = 7"
        assert_commits_and_rejects(shop, fencepost_store, connection, sql.Rows("orders", number=7), pay)
    shop.execute("DROP USER clerk" if shop.is_mysql else "DROP OWNED BY clerk; DROP USER clerk")


@on_postgres
@pytest.mark.usefixtures("writer")
def test_each_mode_of_psycopg_works(shop: Shop, fencepost_store: MemoryStore) -> None:
    check = functools.partial(assert_commits_and_rejects, shop, fencepost_store, rows=ORDER)
    for autocommit in (False, True):
        with shop.connect(autocommit=autocommit, prepare_threshold=0, row_factory=psycopg.rows.dict_row) as connection:
            check(connection)
            with connection.pipeline():
                check(connection)
                with (
                    fencepost_store.locks.lock("a") as lease,
                    pytest.raises(psycopg.errors.DivisionByZero),
                    sql.fenced(connection, lease, ORDER) as cursor,
                ):
                    cursor.execute("SELECT 1/0")
                check(connection)
    with contextlib.closing(psycopg2.connect(shop.url, cursor_factory=psycopg2.extras.RealDictCursor)) as connection:
        check(connection)


@on_postgres
def test_a_trigger_can_skip_an_update_that_changes_nothing(shop: Shop, fencepost_store: MemoryStore) -> None:
    shop.execute(
        "CREATE TRIGGER z BEFORE UPDATE ON orders FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger()"
    )
    with fencepost_store.locks.lock("a") as lease:
        for writer in (Writer(shop, library) for library in LIBRARIES):
            writer.run(lambda execute: execute("UPDATE orders SET total = total + 1"), lease, writer.rows(id=42))
    assert shop.total() == len(LIBRARIES)


@on_postgres
@pytest.mark.usefixtures("audited")
@pytest.mark.parametrize(
    ("write", "totals"),
    [("DELETE FROM orders WHERE id = 42", [7]), (PAY, [100, 7]), ("CREATE INDEX ON orders (total)", [0, 7])],
)
def test_the_block_can_commit_through_psycopg2(
    shop: Shop, fencepost_store: MemoryStore, write: str, totals: list[int]
) -> None:
    def work() -> None:
        with sql.fenced(connection, lease, sql.Rows("orders", id=[42, 43])) as cursor:
            cursor.execute(write)
            connection.commit()

    with (
        contextlib.closing(psycopg2.connect(shop.url)) as connection,
        fencepost_store.locks.lock("a") as lease,
        pytest.warns(fencepost.LockWarning, match="remove that commit"),
    ):
        work()
    assert column(shop, "SELECT total FROM orders ORDER BY id") == totals


@on_postgres
def test_a_deleted_row_does_not_hide_a_stale_one_from_a_commit(writer: Writer, fencepost_store: MemoryStore) -> None:
    with contextlib.closing(psycopg2.connect(writer.shop.url)) as connection:
        for newer in ("SELECT 1", "DELETE FROM orders WHERE id = 42"):
            with (
                unaware(fencepost_store) as lease,
                pytest.raises(fencepost.Stale),
                sql.fenced(connection, lease, sql.Rows("orders", id=[42, 43])) as cursor,
            ):
                overtake(writer.shop, fencepost_store, newer)
                cursor.execute("DELETE FROM orders WHERE id = 43")
                connection.commit()
    assert column(writer.shop, "SELECT id FROM orders") == [43]


@on_mysql
def test_a_statement_or_procedure_of_mysql_can_commit(shop: Shop, fencepost_store: MemoryStore) -> None:
    def add(commit: str, execute: Execute) -> None:
        execute("UPDATE orders SET total = total + 1")
        execute(commit)

    shop.execute("CREATE OR REPLACE PROCEDURE finish() COMMIT")
    with fencepost_store.locks.lock("a") as lease:
        for writer in (Writer(shop, library) for library in LIBRARIES):
            for commit in ("COMMIT", "CALL finish()"):
                with pytest.warns(fencepost.LockWarning, match="the committed work stays"):
                    writer.run(functools.partial(add, commit), lease, writer.rows(id=42))
    assert shop.total() == 2 * len(LIBRARIES)


@pytest.mark.filterwarnings("ignore::fencepost.LockWarning")
def test_no_error_after_a_commit_asks_for_a_repeat(writer: Writer, fencepost_store: MemoryStore) -> None:
    def work(each: Writer, commit: str | None, execute: Execute) -> None:
        execute("UPDATE orders SET total = total + 1 WHERE id = 42")
        execute(commit) if commit else each.commit()
        overtake(writer.shop, fencepost_store, "SELECT 1")
        execute(REFUND)

    unseen = "BEGIN" if writer.shop.is_mysql else "END AND CHAIN"
    cases = [("dbapi", None), ("dbapi", unseen), ("sqlalchemy", unseen), ("django", unseen)]
    for library, commit in cases:
        each = Writer(writer.shop, library)
        with unaware(fencepost_store) as lease:
            with pytest.raises(fencepost.Lost, match="what the block has committed stays") as late:
                each.run(functools.partial(work, each, commit), lease, each.rows(id=42))
            assert late.value.applied
            assert "repeat" not in str(late.value)
    assert column(writer.shop, "SELECT total FROM orders WHERE id = 42") == [len(cases)]
    assert not column(writer.shop, "SELECT id FROM refunds")

"""The `setup` of a `fenced` block, behind a PgBouncer whose clients all share one connection to the server."""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import psycopg
import psycopg2
import pytest
import sqlalchemy as sa
from conftest import Servers, recipe, run
from shops import Order, Shop
from sqlalchemy.orm import Session
from writers import LIBRARIES, Writer, column

import fencepost
import fencepost.sqlalchemy
from fencepost import sql
from fencepost.testing import MemoryStore

pytest_plugins = ["shops"]

TENANTS = {"north": 1, "south": 2}
"""Each has a schema with the order 42, and the order of this number in the shared table."""
ADD = "UPDATE orders SET total = total + {}"
Execute = Callable[[str], Any]


@pytest.fixture
def pooled(servers: Servers) -> Iterator[Shop]:
    shop = Shop(servers["pgbouncer"].url.partition("?")[0])
    for schema in (*TENANTS, "shared"):
        shop.execute(
            f"CREATE SCHEMA {schema}",
            f"CREATE TABLE {schema}.orders (id int PRIMARY KEY, total int DEFAULT 0)",
            f"INSERT INTO {schema}.orders VALUES {'(1), (2)' if schema == 'shared' else '(42)'}",
            *sql.install_statements("postgresql", f"{schema}.orders"),
        )
    shop.execute("""
        ALTER TABLE shared.orders ENABLE ROW LEVEL SECURITY;
        CREATE POLICY own ON shared.orders USING (id::text = current_setting('app.tenant', true));
        CREATE ROLE tenant; GRANT USAGE ON SCHEMA shared TO tenant; GRANT ALL ON shared.orders TO tenant""")
    yield shop
    shop.execute("DROP SCHEMA north, south, shared CASCADE; DROP ROLE tenant")


def totals(shop: Shop) -> list[int]:
    return [total for name in TENANTS for total in column(shop, f"SELECT total FROM {name}.orders")]


@pytest.mark.parametrize("library", LIBRARIES)
def test_each_tenant_writes_to_its_own_schema(pooled: Shop, fencepost_store: MemoryStore, library: str) -> None:
    def add(tenant: str) -> None:
        writer = Writer(pooled, library, setup=[f"SET LOCAL search_path = {tenant}"])
        lock = fencepost_store.locks.lock(f"{tenant}/orders/42")
        with lock as lease:
            writer.run(lambda execute: execute(ADD.format(TENANTS[tenant])), lease, writer.rows(id=42))

    with ThreadPoolExecutor(2) as threads:
        list(threads.map(add, [*TENANTS] * 3))
    assert totals(pooled) == [3, 6]
    assert column(pooled, "SHOW search_path") == ['"$user", public']


@pytest.mark.parametrize("library", LIBRARIES)
def test_row_level_security_shows_the_row_to_each_step(
    pooled: Shop, fencepost_store: MemoryStore, library: str
) -> None:
    as_tenant = ["SET LOCAL ROLE tenant", "SET LOCAL search_path = shared", "SET LOCAL app.tenant = 2"]
    writer = Writer(pooled, library, setup=as_tenant)
    with fencepost_store.locks.lock("a") as lease:
        writer.run(lambda execute: execute(ADD.format(5)), lease, writer.rows(id=2))
        with pytest.raises(fencepost.MissingRow, match="SET LOCAL in `setup`"):
            writer.run(lambda execute: execute(ADD.format(5)), lease, writer.rows(id=1))
    assert column(pooled, "SELECT total FROM shared.orders ORDER BY id") == [0, 5]


def test_it_runs_again_after_the_blocks_own_commit_or_rollback(pooled: Shop, fencepost_store: MemoryStore) -> None:
    def fenced(connection: Any) -> Any:
        def setup(cursor: Any) -> None:
            cursor.execute("SET LOCAL search_path = south")

        return sql.fenced(connection, fencepost_store.locks.lock("a"), sql.Rows("orders", id=42), setup=setup)

    def commit_unseen(connection: Any) -> None:
        with fenced(connection) as cursor:
            cursor.execute(ADD.format(1000))
            connection.commit()

    with pooled.connect(prepare_threshold=None) as connection, fenced(connection) as cursor:
        for amount, end in ((1, connection.commit), (10, connection.rollback), (100, int)):
            cursor.execute(ADD.format(amount))
            end()
    with contextlib.closing(psycopg2.connect(pooled.url)) as connection, pytest.warns(fencepost.LockWarning):
        commit_unseen(connection)
    assert totals(pooled) == [0, 1101]


@pytest.mark.parametrize(
    ("connect", "ends", "kept"),
    [
        (psycopg2.connect, ["commit", "commit"], 1),
        (psycopg2.connect, ["rollback", "commit"], 0),
        (functools.partial(psycopg.connect, prepare_threshold=None), ["COMMIT", "commit"], 1),
    ],
)
def test_no_write_after_an_unseen_commit_leaves_the_tenant(
    pooled: Shop, fencepost_store: MemoryStore, connect: Any, ends: list[str], kept: int
) -> None:
    def setup(cursor: Any) -> None:
        cursor.execute("SET LOCAL search_path = south")

    pooled.execute("CREATE TABLE public.notes (id int); CREATE TABLE south.notes (id int)")
    with contextlib.closing(connect(pooled.url)) as connection:
        block = sql.fenced(connection, fencepost_store.locks.lock("a"), sql.Rows("orders", id=42), setup=setup)
        with pytest.raises((fencepost.Invalid, fencepost.LockWarning)) as refusal, block as cursor:
            for end in ends:
                connection.cursor().execute("INSERT INTO notes VALUES (1)")
                cursor.execute(end) if end.isupper() else getattr(connection, end)()
        notes = [len(column(pooled, f"SELECT id FROM {schema}.notes")) for schema in ("south", "public")]
        connection.cursor().execute("DROP TABLE public.notes")  # the connection can write again
        connection.commit()
    assert notes == [kept, 0]
    assert "another tenant" in str(refusal.value)
    assert getattr(refusal.value, "applied", False) is (True if kept else None)


def test_a_block_can_still_read_after_its_commit(pooled: Shop, fencepost_store: MemoryStore) -> None:
    def setup(cursor: Any) -> None:
        cursor.execute("SET LOCAL search_path = south")

    def commit_and_read() -> None:
        lock = fencepost_store.locks.lock("a")
        with sql.fenced(connection, lock, sql.Rows("orders", id=42), setup=setup) as cursor:
            cursor.execute(ADD.format(1))
            connection.commit()
            cursor.execute("SELECT 1")

    with contextlib.closing(psycopg2.connect(pooled.url)) as connection, pytest.warns(fencepost.LockWarning):
        commit_and_read()
    assert totals(pooled) == [0, 1]


def test_a_block_that_fails_after_its_commit_leaves_no_keys(pooled: Shop, fencepost_store: MemoryStore) -> None:
    with (
        contextlib.closing(psycopg2.connect(pooled.url)) as connection,
        pytest.raises(KeyError),
        sql.fenced(connection, fencepost_store.locks.lock("a"), sql.Rows("south.orders", id=42)),
    ):
        connection.commit()
        raise KeyError
    assert not column(pooled, "SELECT statement FROM pg_cursors WHERE is_holdable")


def test_the_tenant_of_the_manual(pooled: Shop, fencepost_store: MemoryStore) -> None:
    names = {"Session": Session, "engine": pooled.engine, "select": sa.select, "Order": Order, "price": lambda: 1}
    run(recipe("Choose a tenant"), locks=fencepost_store.locks, tenant="south", **names)
    assert totals(pooled) == [0, 1]


@pytest.mark.parametrize("shop", ["mysql"], indirect=True)
def test_it_runs_in_both_transactions_on_mysql(shop: Shop, fencepost_store: MemoryStore) -> None:
    shop.execute("CREATE TABLE runs (id int)")
    with fencepost_store.locks.lock("a") as lease:
        for writer in (Writer(shop, library, setup=["INSERT INTO runs VALUES (1)"]) for library in LIBRARIES):
            writer.run(lambda execute: execute(ADD.format(1)), lease, writer.rows(id=42))
    runs = column(shop, "SELECT id FROM runs")
    shop.execute("DROP TABLE runs")
    assert len(runs) == 2 * len(LIBRARIES)


@pytest.mark.parametrize("shop", ["postgres"], indirect=True)
def test_a_setup_that_nobody_would_await_is_refused(shop: Shop, fencepost_store: MemoryStore) -> None:
    async def setup(_: object) -> None:
        pass

    lock = fencepost_store.locks.lock("a")
    with (
        Session(shop.engine) as session,
        pytest.raises(fencepost.Invalid, match="pass a plain function"),
        fencepost.sqlalchemy.fenced(session, lock, sa.select(Order), setup=setup),
    ):
        pass

"""Databases with another encoding than UTF-8, and psycopg's cursors with the server's own markers."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Iterator
from typing import Any

import psycopg
import psycopg2
import pytest
import sqlalchemy as sa
from conftest import Servers
from shops import Shop

import fencepost
import fencepost.sqlalchemy
from fencepost import sql
from fencepost.testing import MemoryStore

pytest_plugins = ["shops"]

LOCK = "cafés/é"
CAFES = sa.Table("cafés", sa.MetaData(), sa.Column("name", sa.Text, primary_key=True), sa.Column("guests", sa.Integer))


@pytest.fixture(params=["SQL_ASCII", "LATIN1"])
def encoded(request: pytest.FixtureRequest, servers: Servers) -> Iterator[str]:
    with psycopg.connect(servers["postgres"].url, autocommit=True) as admin:
        admin.execute(f"CREATE DATABASE encoded TEMPLATE template0 LOCALE 'C' ENCODING '{request.param}'")
        url = sa.make_url(servers["postgres"].url).set(database="encoded").render_as_string(hide_password=False)
        with psycopg.connect(url, client_encoding="utf8") as connection:
            connection.execute(
                "CREATE TABLE cafés (name text PRIMARY KEY, guests int); INSERT INTO cafés VALUES ('é', 0)"
            )
            for statement in sql.install_statements("postgresql", "cafés"):
                connection.execute(statement)
        yield url
        admin.execute("DROP DATABASE encoded WITH (FORCE)")


def test_names_with_accents_work_in_any_encoding(encoded: str, fencepost_store: MemoryStore) -> None:
    lock = fencepost_store.locks.lock(LOCK)
    for connect in (psycopg.connect, psycopg2.connect):
        with contextlib.closing(connect(encoded, client_encoding="utf8")) as connection:
            with sql.fenced(connection, lock, sql.Rows("cafés", name="é")) as cursor:
                cursor.execute("UPDATE cafés SET guests = guests + 1")
            with (
                pytest.raises(fencepost.MissingRow, match=LOCK),
                sql.fenced(connection, lock, sql.Rows("cafés", name="è")),
            ):
                pass

    engine = sa.create_engine(Shop(encoded).engine.url, poolclass=sa.NullPool, client_encoding="utf8")
    with engine.connect() as connected, fencepost.sqlalchemy.fenced(connected, lock, sa.select(CAFES)):
        assert connected.scalar(sa.select(CAFES.c.guests)) == 2


def test_psycopg_works_with_the_encoding_of_the_database(encoded: str, fencepost_store: MemoryStore) -> None:
    with psycopg.connect(encoded) as connection:
        with sql.fenced(connection, fencepost_store.locks.lock(LOCK), sql.Rows("cafés", name="é")):
            sql.transaction_lock(connection, LOCK)
            sql.transaction_lock(connection, list("abcde"), wait=1)
        sql.create_once_table(connection)
        assert [sql.transaction_once(connection, LOCK, work) for work in (lambda: "é", lambda: "")] == ["é", "é"]


@pytest.mark.skipif(not hasattr(psycopg, "RawCursor"), reason="it came with psycopg 3.2")
@pytest.mark.parametrize("shop", ["postgres"], indirect=True)
def test_raw_cursors_work(shop: Shop, fencepost_store: MemoryStore) -> None:
    calls: list[dict[str, Any]] = [{"names": list(names), "wait": wait} for names in ("a", "bc") for wait in (None, 1)]
    held = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()"

    async def with_asyncio() -> None:
        async with await psycopg.AsyncConnection.connect(shop.url, cursor_factory=psycopg.AsyncRawCursor) as connection:
            for call in calls:
                await sql.transaction_lock_async(connection, **call)
            assert await (await connection.execute(held)).fetchone() == (3,)

    with (
        shop.connect(cursor_factory=psycopg.RawCursor) as connection,
        sql.fenced(connection, fencepost_store.locks.lock("a"), sql.Rows("orders", id=42)) as cursor,
    ):
        for call in calls:
            sql.transaction_lock(connection, **call)
        assert cursor.execute(held).fetchone() == (3,)
        cursor.execute("UPDATE orders SET total = $1", [5])
    assert shop.total() == 5
    asyncio.run(with_asyncio())

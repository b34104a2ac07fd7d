"""Fencepost in a database that has the user's own migrations and policies."""

from __future__ import annotations

from operator import methodcaller

import psycopg
import pytest
from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext
from conftest import Servers
from shops import Base, Shop
from shops import shop as shop

import fencepost
import fencepost.sqlalchemy
from fencepost import sql
from fencepost.testing import MemoryStore


def test_autogenerate_leaves_the_tables_of_the_store_alone(shop: Shop) -> None:
    urls = [shop.url] if shop.is_mysql else [shop.url, f"{shop.url}{'&' if '?' in shop.url else '?'}schema=elsewhere"]
    for url in urls:
        fencepost.migrate(url)
        with fencepost.open(url) as locks, locks.lock("a"):
            pass
    shop.execute("CREATE TABLE locks (name varchar(9) PRIMARY KEY, namespace text, fence bigint)")

    def dropped(**options: object) -> set[str]:
        with shop.engine.connect() as connection:
            context = MigrationContext.configure(connection, opts={"include_schemas": not shop.is_mysql, **options})
            changes = compare_metadata(context, Base.metadata)
        return {change[1].fullname for change in changes if isinstance(change, tuple) and change[0] == "remove_table"}

    try:
        assert dropped() >= ({"fencepost_locks"} if shop.is_mysql else {"fencepost.locks", "elsewhere.locks"})
        visible = dropped(include_object=fencepost.sqlalchemy.include_object)
        assert "locks" in visible
        assert [name for name in visible if name.startswith(("fencepost", "elsewhere"))] == []
    finally:
        shop.execute("DROP TABLE locks", *([] if shop.is_mysql else ["DROP SCHEMA elsewhere CASCADE"]))


def test_a_row_that_a_policy_hides_is_explained(servers: Servers, fencepost_store: MemoryStore) -> None:
    with psycopg.connect(servers["postgres"].url, autocommit=True) as connection:
        connection.execute("CREATE TABLE notes (id int PRIMARY KEY, tenant text); INSERT INTO notes VALUES (1, 'a')")
        for statement in sql.install_statements("postgresql", "notes"):
            connection.execute(statement)
        connection.execute("""
            ALTER TABLE notes ENABLE ROW LEVEL SECURITY;
            CREATE POLICY own ON notes USING (tenant = current_setting('app.tenant', true));
            CREATE ROLE tenant; GRANT ALL ON notes TO tenant; SET ROLE tenant
        """)
        try:
            with fencepost_store.locks.lock("notes/1") as lease:
                with (
                    pytest.raises(fencepost.MissingRow, match=r"row-level security .* in `setup`"),
                    sql.fenced(connection, lease, sql.Rows("notes", id=1)),
                ):
                    pass
                as_tenant = methodcaller("execute", "SET LOCAL app.tenant = 'a'")
                with sql.fenced(connection, lease, sql.Rows("notes", id=1), setup=as_tenant) as cursor:
                    assert cursor.execute("UPDATE notes SET tenant = tenant").rowcount == 1
        finally:
            connection.execute("RESET ROLE")
            for statement in (*sql.removal_statements("postgresql", "notes"), "DROP TABLE notes", "DROP ROLE tenant"):
                connection.execute(statement)

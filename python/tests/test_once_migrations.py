"""The table of keys under the ordinary commands of Alembic and Django, with the manual's code as it is printed."""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psycopg
import psycopg2
import pytest
import sqlalchemy as sa
from alembic import command, config
from conftest import Servers, examples, recipe
from once_callers import async_transaction
from shops import Shop

import fencepost.django
import fencepost.sqlalchemy
from fencepost import sql

ALEMBIC_ENVIRONMENT = """
import sqlalchemy as sa
from alembic import context
from sqlalchemy.orm import DeclarativeBase

class Base(DeclarativeBase):
    pass

sa.Table("orders", Base.metadata, sa.Column("id", sa.Integer, primary_key=True))
if context.is_offline_mode():
    context.configure(dialect_name="postgresql")
    context.run_migrations()
else:
    with context.config.attributes["engine"].begin() as connection:
        exec({configure!r})
        context.run_migrations()
"""
DJANGO_SETTINGS = """
INSTALLED_APPS = ["shop"]
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
DATABASES = {{"default": {{"ENGINE": "django.db.backends.postgresql", **{place!r}}}}}
"""


@pytest.fixture
def shop(servers: Servers) -> Iterator[Shop]:
    with psycopg.connect(servers["postgres"].url, autocommit=True) as admin:
        admin.execute("CREATE DATABASE migrated")
        yield Shop(sa.make_url(servers["postgres"].url).set(database="migrated").render_as_string(hide_password=False))
        admin.execute("DROP DATABASE migrated WITH (FORCE)")


def once(shop: Shop, result: str, **options: Any) -> Any:
    with shop.connect() as connection:
        return sql.transaction_once(connection, "k", lambda: result, **options)


def test_alembic_keeps_the_keys(shop: Shop, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    pages = examples("languages/python-databases.md")
    migration, configure = (code for heading, code in pages if heading == "In an Alembic migration")
    command.init(config.Config(tmp_path / "alembic.ini"), str(tmp_path / "migrations"))
    settings = config.Config(tmp_path / "alembic.ini", stdout=sys.stdout, attributes={"engine": shop.engine})
    (tmp_path / "migrations/env.py").write_text(ALEMBIC_ENVIRONMENT.format(configure=configure))

    command.revision(settings)
    (file,) = tmp_path.glob("migrations/versions/*.py")
    file.write_text(file.read_text().partition("def upgrade")[0] + migration)
    command.upgrade(settings, "head")
    fencepost.sqlalchemy.create_once_table(shop.engine, "own_keys")
    assert once(shop, "first") == once(shop, "first", table="own_keys")

    command.revision(settings, autogenerate=True)
    command.upgrade(settings, "head")
    command.check(settings)
    assert sa.inspect(shop.engine).has_table("orders")
    command.downgrade(settings, "base")
    command.upgrade(settings, "head")
    assert (once(shop, "second"), once(shop, "second", table="own_keys")) == ("first", "first")

    command.upgrade(settings, "head", sql=True)
    assert 'CREATE TABLE "fencepost_requests"' in capsys.readouterr().out


def test_django_keeps_the_keys(shop: Shop, tmp_path: Path) -> None:
    def manage(*commands: str) -> None:
        calls = "".join(f"execute_from_command_line(['manage.py', *{each.split()}])\n" for each in commands)
        program = f"from django.core.management import execute_from_command_line\n{calls}"
        variables = {**os.environ, "DJANGO_SETTINGS_MODULE": "settings"}
        subprocess.run([sys.executable, "-c", program], cwd=tmp_path, env=variables, check=True, timeout=120)

    place = shop.engine.url.translate_connect_args(username="USER", host="HOST", port="PORT", database="NAME")
    (tmp_path / "settings.py").write_text(DJANGO_SETTINGS.format(place=place))
    (tmp_path / "shop").mkdir()
    (tmp_path / "shop/__init__.py").touch()
    model = "from django.db import models\nclass Order(models.Model):\n    total = models.IntegerField()\n"
    (tmp_path / "shop/models.py").write_text(model)
    manage("makemigrations shop")
    (tmp_path / "shop/migrations/0002_keys.py").write_text(recipe("In a Django migration"))
    manage("migrate")
    once(shop, "first")

    (tmp_path / "shop/models.py").write_text(model + "    paid = models.BooleanField(default=False)\n")
    manage("makemigrations")
    manage("migrate", "makemigrations --check", "migrate shop zero", "migrate")
    assert "paid" in [column["name"] for column in sa.inspect(shop.engine).get_columns("shop_order")]
    assert once(shop, "second") == "first"


@pytest.mark.parametrize("library", ["psycopg", "psycopg2", "asyncpg", "async psycopg", "sqlalchemy", "django"])
def test_a_missing_index_is_reported_with_its_statement(
    shop: Shop, library: str, caplog: pytest.LogCaptureFixture
) -> None:
    async def create_async() -> None:
        async with async_transaction(shop.url, library) as (once_async, _):
            await sql.create_once_table_async(once_async.args[0])

    def create() -> list[str]:
        caplog.clear()
        if "async" in library:
            asyncio.run(create_async())
        elif library == "sqlalchemy":
            fencepost.sqlalchemy.create_once_table(shop.engine)
        elif library == "django":
            with shop.django():
                fencepost.django.create_once_table()
        else:
            with contextlib.closing((psycopg2 if library == "psycopg2" else psycopg).connect(shop.url)) as connection:
                sql.create_once_table(connection)
        return re.findall("CREATE INDEX CONCURRENTLY .*", caplog.text)

    assert create() == []
    shop.execute("DROP INDEX fencepost_requests_kept_until_idx")
    (statement,) = create()
    with shop.connect(autocommit=True) as connection:
        connection.execute(statement)
    assert create() == []

"""A database with a fenced table, and each library that can write to it. PYTEST_DONT_REWRITE"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Iterator
from typing import Any

import django
import psycopg
import psycopg2
import pymysql
import pytest
import sqlalchemy as sa
from conftest import ORACLE_MYSQL, Servers, recipe, run
from django.conf import settings
from django.db import ConnectionHandler, connections, migrations, models
from django.db.migrations.state import ProjectState
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

import fencepost
import fencepost.django
import fencepost.sqlalchemy
from fencepost import sql

pymysql.install_as_MySQLdb()
if not settings.configured:
    settings.configure()
    django.setup()


class Base(DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    total: Mapped[int]


def django_state() -> Any:
    state = ProjectState()
    fields = [("id", models.IntegerField(primary_key=True)), ("total", models.IntegerField())]
    migrations.CreateModel("Order", fields, {"db_table": "orders"}).state_forwards("shop", state)
    return state


class Shop:
    """A database with the order 42. Each `with_…` method adds `price()` to its total, on a connection of its own."""

    def __init__(self, url: str) -> None:
        self.url = url
        self.is_mysql = url.startswith("mysql")
        driver = {"mysql": "mysql+pymysql", "postgres": "postgresql+psycopg", "sqlite": "sqlite"}[url.partition(":")[0]]
        address = sa.make_url(url).set(drivername=driver, query={})
        self.engine = sa.create_engine(address, poolclass=sa.NullPool)

    def execute(self, *statements: str) -> None:
        with self.engine.begin() as connection:
            for statement in statements:
                connection.connection.cursor().execute(statement)

    def total(self) -> int | None:
        with self.engine.connect() as connection:
            return connection.scalar(sa.select(Order.total))

    def unfence(self) -> None:
        self.execute(*sql.removal_statements(self.engine.name, "orders"))

    def connect(self, **options: Any) -> Any:
        if self.is_mysql:
            return pymysql.connect(**self.engine.url.translate_connect_args(username="user"), **options)
        return psycopg.connect(self.url, **options)

    @contextlib.contextmanager
    def django(self, **options: object) -> Iterator[Any]:
        place = self.engine.url.translate_connect_args(username="USER", host="HOST", port="PORT", database="NAME")
        engine = f"django.db.backends.{self.engine.name.replace('sqlite', 'sqlite3')}"
        handler = ConnectionHandler({"default": {"ENGINE": engine, "NAME": ":memory:", "OPTIONS": options, **place}})
        connections["default"] = handler["default"]
        with contextlib.closing(handler["default"]) as connection:
            yield connection
        del connections["default"]

    def with_dbapi(self, **names: Any) -> None:
        with contextlib.closing(self.connect()) as connection:
            run(recipe("psycopg and PyMySQL"), connection=connection, **names)

    def with_autocommit(self, **names: Any) -> None:
        connection = self.connect(autocommit=True) if self.is_mysql else psycopg2.connect(self.url)
        if not self.is_mysql:
            connection.autocommit = True
        with contextlib.closing(connection):
            run(recipe("psycopg and PyMySQL"), connection=connection, **names)

    def with_sqlalchemy(self, **names: Any) -> None:
        with Session(self.engine, expire_on_commit=False) as session:
            read_too_early = session.get(Order, 42)
            session.commit()
            names.update(session=session, select=sa.select, Order=Order, kept=read_too_early)
            run(recipe("Objects from before the lock"), **names)

    def with_asyncio(self, locks: fencepost.Locks, price: Callable[[], int]) -> None:
        address = self.engine.url.set(drivername="mysql+aiomysql" if self.is_mysql else "postgresql+asyncpg")

        async def add() -> None:
            async with (
                AsyncSession(create_async_engine(address, poolclass=sa.NullPool)) as session,
                locks.aio.lock("orders/42", check_manually=True) as lease,  # only the fence may stop it
                fencepost.sqlalchemy.fenced_async(session, lease, sa.select(Order).filter_by(id=42)),
            ):
                order = await session.get_one(Order, 42)
                order.total += price()

        asyncio.run(add())

    def with_django(self, **names: Any) -> None:
        with self.django():
            run(recipe("Django"), Order=django_state().apps.get_model("shop.Order"), **names)


@pytest.fixture(params=["postgres", "mysql", ORACLE_MYSQL])
def shop(request: pytest.FixtureRequest, servers: Servers) -> Iterator[Shop]:
    shop = Shop(servers[request.param].url)
    Base.metadata.create_all(shop.engine)
    shop.execute("INSERT INTO orders VALUES (42, 0)", *sql.install_statements(shop.engine.name, "orders"))
    yield shop
    shop.unfence()
    shop.execute("DROP TABLE orders")


Add = Callable[..., None]


@pytest.fixture(params=["dbapi", "autocommit", "sqlalchemy", "asyncio", "django"])
def add(request: pytest.FixtureRequest, shop: Shop) -> Any:
    return getattr(shop, f"with_{request.param}")

"""Runs the same fenced block with each library, and plays a newer holder. PYTEST_DONT_REWRITE"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
import sqlalchemy as sa
from django.db import transaction
from shops import Order, Shop, django_state
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

import fencepost
import fencepost.django
import fencepost.sqlalchemy
from fencepost import sql
from fencepost.testing import MemoryStore

LIBRARIES = ["dbapi", "sqlalchemy", "asyncio", "django"]
REFUND = "INSERT INTO refunds VALUES (1)"


class Writer:
    """Runs fenced blocks with one library. A block gets a function for statements, and can call `commit`."""

    commit: Callable[[], object]
    savepoint: Callable[[], Any]

    def __init__(self, shop: Shop, library: str, isolation: str | None = None, setup: Sequence[str] = ()) -> None:
        self.shop = shop
        self.library = library
        self.isolation = isolation
        self.setup = setup

    def rows(self, **where: int) -> Any:
        if self.library == "django":
            return django_state().apps.get_model("shop.Order").objects.filter(**where)
        return sql.Rows("orders", **where) if self.library == "dbapi" else sa.select(Order).filter_by(**where)

    def run(self, work: Callable[[Callable[[str], Any]], object], *named: Any, **options: Any) -> None:
        def isolate(execute: Callable[[str], object]) -> None:
            if self.isolation:
                scope = "SESSION" if self.shop.is_mysql else "SESSION CHARACTERISTICS AS"
                execute(f"SET {scope} TRANSACTION ISOLATION LEVEL {self.isolation}")

        def set_up(target: Any) -> None:
            for statement in self.setup:
                target.execute(sa.text(statement) if isinstance(target, Session) else statement)

        async def set_up_async(session: AsyncSession) -> None:
            for statement in self.setup:
                await session.execute(sa.text(statement))

        if self.setup:
            options["setup"] = set_up_async if self.library == "asyncio" else set_up

        def in_session(session: Any) -> None:
            self.commit, self.savepoint = session.commit, session.begin_nested
            work(lambda statement: session.execute(sa.text(statement)))

        async def with_asyncio() -> None:
            address = self.shop.engine.url.set(
                drivername="mysql+aiomysql" if self.shop.is_mysql else "postgresql+asyncpg"
            )
            engine = create_async_engine(address, poolclass=sa.NullPool, isolation_level=self.isolation)
            async with AsyncSession(engine) as session, fencepost.sqlalchemy.fenced_async(session, *named, **options):
                await session.run_sync(in_session)

        if self.library == "asyncio":
            asyncio.run(with_asyncio())
        elif self.library == "sqlalchemy":
            engine = sa.create_engine(self.shop.engine.url, poolclass=sa.NullPool, isolation_level=self.isolation)
            with Session(engine) as session, fencepost.sqlalchemy.fenced(session, *named, **options):
                in_session(session)
        elif self.library == "django":
            with self.shop.django() as connection:
                isolate(connection.cursor().execute)
                self.savepoint = transaction.atomic
                with fencepost.django.fenced(*named, **options):
                    work(connection.cursor().execute)
        else:
            with contextlib.closing(self.shop.connect(autocommit=True)) as connection:
                isolate(connection.cursor().execute)
                with sql.fenced(connection, *named, **options) as cursor:
                    self.commit = connection.commit
                    work(cursor.execute)


@pytest.fixture
def writer(request: pytest.FixtureRequest, shop: Shop) -> Iterator[Writer]:
    """The shop also has the order 43, and the table `refunds`, which is not fenced."""
    with shop.engine.connect() as connection, fencepost.sqlalchemy.bypass(connection):
        connection.execute(sa.insert(Order).values(id=43, total=7))
    shop.execute("CREATE TABLE refunds (id INT PRIMARY KEY)")
    yield Writer(shop, getattr(request, "param", "dbapi"))
    shop.execute("DROP TABLE refunds")


def column(shop: Shop, query: str) -> list[Any]:
    with shop.engine.connect() as connection:
        return list(connection.scalars(sa.text(query)))


@contextlib.contextmanager
def unaware(store: MemoryStore, name: str = "a") -> Iterator[fencepost.Lease]:
    """A lease whose client does not hear of a break, as between two renewals."""
    with contextlib.suppress(fencepost.Lost), store.locks.lock(name) as lease:
        vars(lease).update(check=lambda: None, _loss=lambda: None)
        yield lease


def overtake(shop: Shop, store: MemoryStore, statement: str) -> None:
    def write() -> None:
        store.end_lease("a")
        with (
            store.locks.lock("a") as lease,
            shop.connect() as connection,
            sql.fenced(connection, lease, sql.Rows("orders", id=42)) as cursor,
        ):
            cursor.execute(statement)

    with ThreadPoolExecutor() as threads:
        threads.submit(write).result()

"""The manual's payment endpoint for FastAPI, and its table. PYTEST_DONT_REWRITE"""

import asyncio
import contextlib
import os
import re
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Annotated, Any
from urllib.parse import quote

import fastapi
import provider
import pytest
import sqlalchemy as sa
from conftest import Servers, recipe, run
from fastapi.responses import StreamingResponse
from sqlalchemy import orm
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine

import fencepost
from fencepost.sqlalchemy import create_once_table, transaction_once_async


def current_user(user: Annotated[str, fastapi.Header()] = "1") -> SimpleNamespace:
    return SimpleNamespace(id=user)


NAMES = {
    **vars(fastapi),
    "Annotated": Annotated,
    "CurrentUser": Annotated[Any, fastapi.Depends(current_user)],
    "StreamingResponse": StreamingResponse,
    "contextlib": contextlib,
    "fencepost": fencepost,
    "transaction_once_async": transaction_once_async,
    "quote": quote,
    "re": re,
}


class Base(orm.DeclarativeBase):
    pass


class Payment(Base):
    __tablename__ = "payments"
    id: orm.Mapped[int] = orm.mapped_column(primary_key=True)
    receipt: orm.Mapped[str]


@pytest.fixture
def database(servers: Servers) -> Iterator[sa.Engine]:
    address = sa.make_url(servers["postgres"].url).set(drivername="postgresql+psycopg", query={})
    engine = sa.create_engine(address, poolclass=sa.NullPool)
    Base.metadata.create_all(engine)
    create_once_table(engine)
    yield engine
    with engine.begin() as connection:
        connection.exec_driver_sql("DROP TABLE fencepost_requests")
    Base.metadata.drop_all(engine)


def payments(database: sa.Engine) -> Any:
    with database.connect() as connection:
        return connection.scalar(sa.select(sa.func.count(Payment.id)))


def site(program: str, locks: fencepost.Locks, database: sa.URL, charge: Any) -> Any:
    engine = create_async_engine(database.set(drivername="postgresql+asyncpg"))
    names = {"engine": engine, "new_session": async_sessionmaker(engine), "Payment": Payment}
    return run(program, locks=locks, charge=charge, **names, **NAMES)["app"]


def app() -> Any:
    async def charge(user: object, body: bytes, idempotency_key: str) -> str:
        return await asyncio.to_thread(provider.charge, user, body, idempotency_key)

    sa.event.listen(orm.Session, "after_commit", lambda _: provider.crash_if_due())
    return site(recipe("Charge once"), fencepost.open(lazy=True), sa.make_url(os.environ["DATABASE"]), charge)

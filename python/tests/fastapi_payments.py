"""A FastAPI endpoint whose work of `once` has an outside effect and then writes a row. PYTEST_DONT_REWRITE"""

import contextlib
from collections.abc import AsyncIterator, Iterator
from typing import Any

import fastapi
import pytest
import sqlalchemy as sa
from conftest import Servers
from sqlalchemy import orm
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine

import fencepost
from fencepost.sqlalchemy import create_once_table, transaction_once_async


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


def site(locks: fencepost.Locks, database: sa.URL, charge: Any, **options: Any) -> fastapi.FastAPI:
    engine = create_async_engine(database.set(drivername="postgresql+asyncpg"))

    @contextlib.asynccontextmanager
    async def lifespan(_app: fastapi.FastAPI) -> AsyncIterator[None]:
        yield
        await locks.aio.close()
        await engine.dispose()

    app = fastapi.FastAPI(lifespan=lifespan)

    @app.post("/payments")
    async def pay(request: fastapi.Request) -> Any:
        key = f"payment/{request.headers['Idempotency-Key']}"

        async def work() -> Any:
            receipt = await charge(key)

            async def record() -> Any:
                session.add(Payment(receipt=receipt))
                return receipt

            async with async_sessionmaker(engine).begin() as session:
                return await transaction_once_async(session, key, record, wait=10)

        return await locks.aio.once(key, work, wait=10, **options)

    return app

"""Models, and an asyncio session of SQLAlchemy that locks in each way."""

from __future__ import annotations

import asyncio
import contextlib
import functools
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from typing import Any

import pytest
import sqlalchemy as sa
from conftest import Servers
from shops import Shop
from sqlalchemy import orm
from sqlalchemy.ext.asyncio import AsyncSession, async_scoped_session, async_sessionmaker, create_async_engine
from sqlalchemy.ext.mutable import MutableDict
from sqlalchemy.orm import Mapped, mapped_column, relationship

import fencepost
from fencepost.sqlalchemy import bypass, fence_on_create, fenced_async, transaction_lock_async
from fencepost.testing import MemoryStore


class Base(orm.DeclarativeBase):
    pass


class Till(Base):
    __tablename__ = "tills"
    id: Mapped[int] = mapped_column(primary_key=True)


class Shelf(Base):
    __tablename__ = "shelves"
    id: Mapped[int] = mapped_column(primary_key=True)
    version: Mapped[int] = mapped_column()
    name: Mapped[str] = mapped_column(sa.Text, default="")
    items: Mapped[list[Item]] = relationship(order_by="Item.place", lazy="raise")
    computed: Mapped[int] = orm.query_expression()
    __mapper_args__: Any = {"version_id_col": version}  # noqa: RUF012


class Item(Base):
    __tablename__ = "shelf_items"
    shelf_id: Mapped[int] = mapped_column(sa.ForeignKey(Shelf.id), primary_key=True)
    place: Mapped[int] = mapped_column(primary_key=True)
    kind: Mapped[int]
    sold: Mapped[int] = mapped_column(default=0)
    price: Mapped[int] = mapped_column(default=0)
    plain: Mapped[Any] = mapped_column(sa.JSON, default=dict)
    tracked: Mapped[Any] = mapped_column(MutableDict.as_mutable(sa.JSON()), default=dict)
    note: Mapped[Any] = mapped_column(sa.Text, nullable=True)
    till_id: Mapped[int] = mapped_column(default=1)
    till: Mapped[Till] = relationship(primaryjoin="foreign(Item.till_id) == Till.id", lazy="raise")
    __mapper_args__: Any = {"polymorphic_on": "kind", "polymorphic_identity": 0}  # noqa: RUF012


class Book(Item):
    __tablename__ = "books"
    shelf_id: Mapped[int] = mapped_column(primary_key=True)
    place: Mapped[int] = mapped_column(primary_key=True)
    lent: Mapped[int] = mapped_column(default=0)
    __table_args__ = (sa.ForeignKeyConstraint([shelf_id, place], [Item.shelf_id, Item.place]),)
    __mapper_args__: Any = {"polymorphic_identity": 1}  # noqa: RUF012


fence_on_create(Till)
FIRST = sa.select(Item).filter_by(shelf_id=1, place=1)
SELL = "UPDATE shelf_items SET sold = sold + 1"


class Client:
    """An asyncio session, and one way to lock. `other` writes through another connection."""

    def __init__(self, other: Shop, locks: fencepost.Locks | None) -> None:
        self.other = other
        self.locks = locks
        address = other.engine.url.set(drivername="mysql+aiomysql" if other.is_mysql else "postgresql+asyncpg")
        self.engine = create_async_engine(address)
        self.scoped = async_scoped_session(async_sessionmaker(self.engine, expire_on_commit=False), lambda: 0)
        self.session: AsyncSession = self.scoped()

    async def one(self, query: Any) -> Any:
        return (await self.session.scalars(query)).unique().one()

    @contextlib.asynccontextmanager
    async def locked(self, session: Any = None) -> AsyncIterator[None]:
        await self.session.commit()
        if self.locks:
            async with self.locks.aio.lock("a") as lease, fenced_async(session or self.session, lease, sa.select(Till)):
                yield
        else:
            await transaction_lock_async(session or self.session, "a")
            yield
            await self.session.commit()


@pytest.fixture(params=["fenced", "transaction_lock"])
def client(request: pytest.FixtureRequest, servers: Servers, fencepost_store: MemoryStore) -> Iterator[Client]:
    other = Shop(servers[request.param if "mysql" in request.param else "postgres"].url)
    if other.is_mysql:
        # From 11.6 on, MariaDB would refuse the locking reads of changed rows that these tests are about.
        other.execute("/*M!110600 SET GLOBAL innodb_snapshot_isolation = OFF */")
    Base.metadata.create_all(other.engine)
    with orm.Session(other.engine) as session, bypass(session):
        session.add_all([Till(id=1), Shelf(id=1, items=[Item(place=1), Book(place=2)])])
    yield Client(other, None if request.param == "transaction_lock" else fencepost_store.locks)
    Base.metadata.drop_all(other.engine)
    if other.is_mysql:
        other.execute("/*M!110600 SET GLOBAL innodb_snapshot_isolation = DEFAULT */")


def in_loop(test: Callable[[Client], Awaitable[None]]) -> Callable[[Client], None]:
    async def run(client: Client) -> None:
        try:
            await test(client)
        finally:
            await client.session.close()
            await client.engine.dispose()

    return functools.wraps(test)(lambda client: asyncio.run(run(client)))


also_on_mysql = pytest.mark.parametrize("client", ["fenced", "transaction_lock", "mysql"], indirect=True)

"""The comparison after a locking query disturbs no program whose values match their rows."""

from __future__ import annotations

import math
from typing import Any

import pytest
import sqlalchemy as sa
from shelves import Client, Shelf, in_loop
from shelves import client as client
from sqlalchemy import orm

import fencepost
from fencepost.sqlalchemy import transaction_lock, transaction_lock_async

pytestmark = pytest.mark.parametrize("client", ["transaction_lock"], indirect=True)

OF_TENANT = sa.select(Shelf).with_for_update().execution_options(tenant=1)
RENAME = sa.text("UPDATE shelves SET name = 'a'")


def check_tenants_query(session: orm.Session) -> None:
    """Lock a shelf under listeners that need the query's options."""
    shelf = session.scalars(OF_TENANT).one()
    tenants = []

    @sa.event.listens_for(session, "do_orm_execute")
    def filter_by_tenant(execution: Any) -> None:
        execution.statement = execution.statement.filter_by(id=execution.execution_options["tenant"])

    @sa.event.listens_for(session.connection(), "before_execute")
    def note(_connection: object, statement: Any, _many: object, _values: object, options: Any) -> None:
        if statement is not RENAME:
            tenants.append(options["tenant"])

    assert session.scalars(OF_TENANT).one() is shelf
    session.connection().execute(RENAME)
    with pytest.warns(fencepost.LockWarning, match="Shelf.name differs"):
        session.scalars(OF_TENANT).one()
    assert tenants == [1] * 4


def test_listeners_get_no_query_without_their_options(client: Client) -> None:
    with orm.Session(client.other.engine) as session:
        transaction_lock(session, "a")
        check_tenants_query(session)


@in_loop
async def test_listeners_get_no_query_without_their_options_in_asyncio(client: Client) -> None:
    async with client.locked():
        await client.session.run_sync(check_tenants_query)


def test_each_object_is_compared_in_the_database_that_it_is_locked_in(client: Client) -> None:
    empty = sa.create_engine("sqlite://")

    class Routing(orm.Session):
        def get_bind(self, mapper: Any = None, *, clause: Any = None, **_: Any) -> Any:
            return empty if isinstance(clause, sa.Select) and "FOR " not in str(clause) else client.other.engine

    with Routing() as session:
        transaction_lock(session, "a")
        query = sa.select(Shelf).options(orm.joinedload(Shelf.items)).with_for_update(of=Shelf)
        shelf = session.scalars(query).unique().one()
        assert session.scalars(query).unique().one() is shelf
    empty.dispose()


class Array:
    """Like an array of NumPy, it has no plain `==`, and its `repr` leaves out most elements."""

    __hash__: Any = None

    def __init__(self, elements: list[float]) -> None:
        self._elements = elements

    def __eq__(self, other: object) -> bool:
        raise ValueError("the truth value of an array is ambiguous")

    def __repr__(self) -> str:
        return "array([...])"

    def tolist(self) -> list[float]:
        return self._elements


class AsArray(sa.TypeDecorator[Array]):
    impl = sa.ARRAY(sa.Float)
    cache_ok = True

    def process_result_value(self, value: Any, dialect: object) -> Any:
        return Array(value)


class Other(orm.DeclarativeBase):
    pass


class Sample(Other):
    __tablename__ = "samples"
    id: orm.Mapped[int] = orm.mapped_column(primary_key=True)
    vector: orm.Mapped[Array] = orm.mapped_column(AsArray)
    mean: orm.Mapped[float]


def test_an_array_or_nan_warns_only_if_it_has_changed(client: Client) -> None:
    with orm.Session(client.other.engine) as session:
        transaction_lock(session, "a")
        Other.metadata.create_all(session.connection())  # until the rollback
        session.execute(sa.insert(Sample).values(id=1, vector=[1.0, 2.0, math.nan], mean=math.nan))
        query = sa.select(Sample).with_for_update()
        sample = session.scalars(query).one()
        assert session.scalars(query).one() is sample

        session.execute(sa.text("UPDATE samples SET vector[2] = 3, mean = 0"))
        with pytest.warns(fencepost.LockWarning) as warned:
            session.scalars(query).one()
        assert [str(each.message).split()[0] for each in warned] == ["Sample.mean", "Sample.vector"]


@in_loop
async def test_a_change_in_place_survives_although_the_repr_of_its_array_hides_it(client: Client) -> None:
    session = client.session
    await session.run_sync(lambda each: Other.metadata.create_all(each.connection()))  # until the rollback
    await session.execute(sa.insert(Sample).values(id=1, vector=[1.0, 2.0], mean=0))
    await transaction_lock_async(session, "a")
    query = sa.select(Sample).with_for_update()
    sample = await client.one(query)

    sample.vector.tolist()[0] = 5.0
    await session.execute(sa.text("UPDATE samples SET vector[2] = 3"))
    with pytest.warns(fencepost.LockWarning, match="Sample.vector differs"):
        await client.one(query)
    assert sample.vector.tolist() == [5.0, 2.0]

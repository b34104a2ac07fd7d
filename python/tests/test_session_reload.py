"""With asyncio, a lock loads the objects of a session again. That changes no value, and slows no later query."""

from __future__ import annotations

import cProfile
import dataclasses
import inspect
from typing import Any
from unittest import TestCase, mock

import pytest
import sqlalchemy as sa
from shelves import FIRST, SELL, Client, Item, Shelf, also_on_mysql, in_loop
from shelves import client as client
from sqlalchemy import orm
from sqlalchemy.orm import DynamicMapped, Mapped, WriteOnlyMapped, loading, mapped_column, relationship, selectinload

from fencepost._runtime.logs import log_once
from fencepost.sqlalchemy import _arrivals

pytestmark = pytest.mark.filterwarnings("ignore:The ``noload`` loader strategy is deprecated")
with_one_lock = pytest.mark.parametrize("client", ["transaction_lock"], indirect=True)


@dataclasses.dataclass
class Size:
    number: int = 0


class Weight:
    def __init__(self, number: int = 0) -> None:
        self.number = number


class Slotted:
    __slots__ = ("number", "owner")

    def __init__(self, number: int, owner: object) -> None:
        self.number = number
        self.owner = owner


@dataclasses.dataclass
class Label:
    parts: dict[str, list[Any]]


class Parcel:
    def __init__(self, plain: int, slotted: int) -> None:
        self.label = Label({"all": [Weight(plain), Slotted(slotted, self)]})


class AsParcel(sa.TypeDecorator[Any]):
    impl = sa.Text
    cache_ok = True

    def process_bind_param(self, value: Any, dialect: object) -> Any:
        return value and " ".join(str(part.number) for part in value.label.parts["all"])

    def process_result_value(self, value: Any, dialect: object) -> Any:
        return Parcel(*map(int, (value or "0 0").split()))


class AsJson(sa.TypeDecorator[Any]):
    impl = sa.JSON
    cache_ok = True

    def __init__(self, kind: type) -> None:
        super().__init__()
        self.kind = kind

    def process_bind_param(self, value: Any, dialect: object) -> Any:
        return vars(value or self.kind())

    def process_result_value(self, value: Any, dialect: object) -> Any:
        return self.kind(**value)


class Other(orm.DeclarativeBase):
    """Other models for the tables of `Shelf` and `Item`."""


class Rack(Other):
    __tablename__ = "shelves"
    id: Mapped[int] = mapped_column(primary_key=True)
    name: Mapped[str]
    boxes: Mapped[list[Box]] = relationship(lazy="noload", order_by="Box.place", back_populates="rack")
    written: WriteOnlyMapped[Box] = relationship(overlaps="boxes,rack")
    queried: DynamicMapped[Box] = relationship(overlaps="boxes,rack,written")


class Box(Other):
    __tablename__ = "shelf_items"
    shelf_id: Mapped[int] = mapped_column(sa.ForeignKey(Rack.id), primary_key=True)
    place: Mapped[int] = mapped_column(primary_key=True)
    kind: Mapped[int] = mapped_column(default=0)
    sold: Mapped[int] = mapped_column(default=0)
    price: Mapped[int] = mapped_column(default=0)
    till_id: Mapped[int] = mapped_column(default=1)
    size: Mapped[Size] = mapped_column("plain", AsJson(Size), default=Size)
    weight: Mapped[Weight] = mapped_column("tracked", AsJson(Weight), default=Weight)
    parcel: Mapped[Parcel] = mapped_column("note", AsParcel, nullable=True)
    rack: Mapped[Rack] = relationship(lazy="noload", back_populates="boxes")


@also_on_mysql
@in_loop
async def test_a_loaded_noload_relationship_keeps_its_members(client: Client) -> None:
    for link, query in ((Rack.boxes, sa.select(Rack)), (Box.rack, sa.select(Box).filter_by(place=1))):
        client.session.expunge_all()
        found = await client.one(query.options(selectinload(link)))
        members = getattr(found, link.key)
        assert members
        async with client.locked():
            assert getattr(found, link.key) == members
            for again in (query, query.with_for_update()):
                assert getattr(await client.one(again), link.key) == members


@in_loop
async def test_a_query_under_the_lock_renews_and_filters_a_noload_relationship(client: Client) -> None:
    racks = sa.select(Rack)
    rack = await client.one(racks)
    async with client.locked():
        await client.one(racks.with_for_update())
        assert rack.boxes == []

    client.session.expunge_all()
    rack = await client.one(racks.options(selectinload(Rack.boxes)))
    for sold, query in enumerate((racks.with_for_update(), racks.options(orm.joinedload(Rack.boxes))), 1):
        async with client.locked():
            client.other.execute(SELL)
            await client.one(query)
            assert [box.sold for box in rack.boxes] == [sold, sold]
    async with client.locked():
        await client.one(racks.options(selectinload(Rack.boxes.and_(Box.sold == 0))).with_for_update())
        assert rack.boxes == []


@also_on_mysql
@in_loop
async def test_collections_that_are_never_loaded_take_new_members(client: Client) -> None:
    for place in (3, 5):
        async with client.locked():
            rack = await client.one(sa.select(Rack))
            rack.written.add(Box(place=place))
            rack.queried.append(Box(place=place + 1))
    assert await client.one(sa.select(sa.func.count(Box.place))) == 6


@also_on_mysql
@in_loop
async def test_an_object_in_a_json_column_can_change_before_and_after_a_query(client: Client) -> None:
    first = sa.select(Box).filter_by(place=1)
    box = await client.one(first)
    for column in (Box.size, Box.weight):
        for before, after in ((0, 1), (10, 0)):
            async with client.locked():
                value = getattr(box, column.key)
                value.number += before
                await client.session.get(Box, (1, 1))
                await client.one(first.with_for_update())
                value.number += after
                orm.attributes.flag_modified(box, column.key)
        assert (await client.one(first.with_only_columns(column))).number == 11, column


@with_one_lock
@in_loop
async def test_a_nested_object_can_change_before_and_after_a_query(client: Client) -> None:
    first = sa.select(Box).filter_by(place=1)
    box = await client.one(first)
    for index, before, after in ((0, 10, 0), (0, 0, 1), (1, 10, 0), (1, 0, 1)):
        async with client.locked():
            part = box.parcel.label.parts["all"][index]
            part.number += before
            await client.one(first)
            part.number += after
            orm.attributes.flag_modified(box, "parcel")
    assert await client.one(FIRST.with_only_columns(Item.note)) == "11 11"


@pytest.mark.filterwarnings("error::fencepost.LockWarning")
@with_one_lock
@in_loop
async def test_an_unchanged_nested_object_causes_no_warning(client: Client) -> None:
    locking = sa.select(Box).filter_by(place=1).with_for_update()
    async with client.locked():
        box = await client.one(locking)
        assert box.parcel is (await client.one(locking)).parcel


@also_on_mysql
@in_loop
async def test_a_column_that_a_new_object_has_never_set_stays_readable(client: Client) -> None:
    client.session.add(item := Item(shelf_id=1, place=3))
    async with client.locked():
        assert item.note is None


async def load_shelves(client: Client, count: int) -> Any:
    client.other.execute(f"INSERT INTO shelves SELECT generate_series(1, {count}), 1, '' ON CONFLICT DO NOTHING")
    return (await client.session.scalars(sa.select(Rack))).all()


@with_one_lock
@in_loop
async def test_a_query_costs_the_same_beside_20_or_1000_objects(client: Client) -> None:
    calls = {}
    for count in (20, 20, 1000):  # the first round compiles the queries
        kept = await load_shelves(client, count)
        async with client.locked():
            with cProfile.Profile() as profile:
                await client.one(sa.select(Rack).filter_by(id=1))
                await client.one(sa.select(Rack).filter_by(id=2).with_for_update())
                await client.session.get(Rack, 3)
                await client.session.refresh(kept[4], with_for_update=True)
        calls[count] = sum(entry.callcount for entry in profile.getstats())
    assert calls[1000] < calls[20] + 900, calls


@with_one_lock
@in_loop
async def test_a_very_large_reload_is_logged_once(client: Client) -> None:
    log_once.cache_clear()
    with TestCase().assertLogs("fencepost", "WARNING") as log:
        for count, warnings in ((20, 0), (1001, 1), (1001, 1)):
            _kept = await load_shelves(client, count)
            async with client.locked():
                assert "".join(log.output).count("keep the rows' keys") == warnings


@also_on_mysql
@in_loop
async def test_no_update_is_lost_if_sqlalchemy_finds_the_object_of_a_row_in_another_way(client: Client) -> None:
    source = "from __future__ import annotations\n" + inspect.getsource(loading._instance_processor)
    source = source.replace("session_identity_map.get(", "type(session_identity_map).get(session_identity_map, ")
    changed: dict[str, Any] = {}
    exec(source, vars(loading), changed)
    log_once.cache_clear()

    with (
        mock.patch.object(loading, "_instance_processor", changed["_instance_processor"]),
        mock.patch.object(_arrivals, "_has_seen_lookups", False),
        TestCase().assertLogs("fencepost", "WARNING") as log,
    ):
        item = await client.one(FIRST)
        for _ in range(2):
            async with client.locked():
                await client.one(sa.select(Shelf))
                client.other.execute(SELL)
                await client.one(FIRST.options(orm.immediateload(Item.till)).with_for_update())
                item.sold += 1
    assert await client.one(FIRST.with_only_columns(Item.sold)) == 4
    assert "".join(log.output).count("reads rows in an unknown way") == 1


@with_one_lock
@in_loop
async def test_no_update_is_lost_if_sqlalchemy_does_not_name_the_object_of_a_refresh(client: Client) -> None:
    item = await client.one(FIRST)
    async with client.locked():
        client.other.execute(SELL)
        with mock.patch.object(orm.ORMExecuteState, "load_options", None):
            await client.session.refresh(item, ["price"], with_for_update=True)
        assert item.sold == 1

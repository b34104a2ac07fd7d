"""With asyncio, a locking query under a lock returns the present value of its row, or warns."""

from __future__ import annotations

import contextlib
import functools
from collections.abc import AsyncIterator
from typing import Any

import pytest
import sqlalchemy as sa
from shelves import FIRST, SELL, Client, Item, Shelf, also_on_mysql, in_loop
from shelves import client as client
from sqlalchemy import orm
from sqlalchemy.orm import Mapped, mapped_column

import fencepost


class Money:
    def __init__(self, cents: int) -> None:
        self.cents = cents

    @functools.cached_property
    def text(self) -> str:
        return f"{self.cents / 100:.2f}"

    @functools.cached_property
    def parts(self) -> list[int]:
        return [self.cents]

    def cache_by_hand(self) -> None:
        self._text = str(self.cents)


class AsMoney(sa.TypeDecorator[Money]):
    impl = sa.Integer
    cache_ok = True

    def process_bind_param(self, value: Any, dialect: object) -> Any:
        return sum(vars(value).get("parts", [value.cents]))

    def process_result_value(self, value: Any, dialect: object) -> Any:
        return Money(value)


class Other(orm.DeclarativeBase):
    """Another model for the table of `Item`."""


class Account(Other):
    __tablename__ = "shelf_items"
    shelf_id: Mapped[int] = mapped_column(primary_key=True)
    place: Mapped[int] = mapped_column(primary_key=True)
    balance: Mapped[Money] = mapped_column("price", AsMoney)


ACCOUNT = sa.select(Account).filter_by(place=1)
BALANCE = FIRST.with_only_columns(Item.price)
DEPOSIT = "UPDATE shelf_items SET price = price + 10"
with_one_lock = pytest.mark.parametrize("client", ["transaction_lock"], indirect=True)


@contextlib.asynccontextmanager
async def locked_account(client: Client) -> AsyncIterator[Account]:
    """An account with 100, which the session has loaded before the lock."""
    client.other.execute("UPDATE shelf_items SET price = 100")
    account = await client.one(ACCOUNT)
    async with client.locked():
        yield account


def warns_of(attribute: str) -> Any:
    return pytest.warns(fencepost.LockWarning, match=f"{attribute} differs from its locked row")


@also_on_mysql
@in_loop
async def test_a_cached_property_is_no_change(client: Client) -> None:
    async with locked_account(client) as account:
        assert (account.balance.text, account.balance.parts) == ("1.00", [100])
        client.other.execute(DEPOSIT)
        await client.one(ACCOUNT.with_for_update())
        assert account.balance.text == "1.10"
        await client.one(ACCOUNT.with_for_update())
        account.balance = Money(account.balance.cents + 1)
    assert await client.one(BALANCE) == 111


@with_one_lock
@in_loop
async def test_a_change_inside_a_cached_property_survives(client: Client) -> None:
    async with locked_account(client) as account:
        account.balance.parts.append(1)
        await client.one(ACCOUNT.with_for_update())
        orm.attributes.flag_modified(account, "balance")
    assert await client.one(BALANCE) == 101


@also_on_mysql
@in_loop
async def test_a_value_that_looks_changed_is_kept_with_a_warning(client: Client) -> None:
    async with locked_account(client) as account:
        account.balance.cache_by_hand()
        client.other.execute(DEPOSIT)
        with warns_of("Account.balance"):
            await client.one(ACCOUNT.with_for_update())
        assert account.balance.cents == 100


@with_one_lock
@in_loop
async def test_a_change_in_place_that_conflicts_survives_with_a_warning(client: Client) -> None:
    async with locked_account(client) as account:
        account.balance.parts.append(1)
        client.other.execute(DEPOSIT)
        with warns_of("Account.balance"):
            await client.one(ACCOUNT.with_for_update())
        assert account.balance.parts == [100, 1]


@also_on_mysql
@in_loop
async def test_a_pending_change_warns_only_if_its_row_has_changed(client: Client) -> None:
    item = await client.one(FIRST)
    client.session.autoflush = False
    async with client.locked():
        item.sold, item.price = item.sold + 5, Item.price + 1
        client.other.execute(DEPOSIT)
        await client.one(FIRST.with_for_update())
    async with client.locked():
        item.sold += 5
        client.other.execute(SELL)
        with warns_of("Item.sold"):
            await client.one(FIRST.with_for_update())
        assert item.sold == 10


@with_one_lock
@in_loop
async def test_a_pending_change_in_a_mutable_dict_survives_with_a_warning(client: Client) -> None:
    client.session.autoflush = False
    async with client.locked():
        item = await client.one(FIRST)
        item.tracked["a"] = 1  # SQLAlchemy forgets the earlier value, so the change could conceal another writer's
        with warns_of("Item.tracked"):
            await client.one(FIRST.with_for_update())
    assert await client.session.scalar(FIRST.with_only_columns(Item.tracked)) == {"a": 1}


@also_on_mysql
@in_loop
async def test_an_object_with_a_version_counter_is_kept_with_a_warning(client: Client) -> None:
    async with client.locked():
        shelf = await client.one(sa.select(Shelf))
        client.other.execute("UPDATE shelves SET name = 'a'")
        with warns_of("Shelf.name"):
            await client.one(sa.select(Shelf).with_for_update())
        assert shelf.name == ""


@also_on_mysql
@in_loop
async def test_a_locking_query_that_loads_no_column_warns(client: Client) -> None:
    async with locked_account(client):
        client.other.execute(DEPOSIT)
        with warns_of("Account.balance"):
            await client.one(ACCOUNT.options(orm.load_only(Account.place)).with_for_update())

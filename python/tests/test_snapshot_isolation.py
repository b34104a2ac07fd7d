"""With MariaDB's snapshot isolation, a plain read by `fenced` would make a write to a busy row fail with error 1020."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator

import pytest
import sqlalchemy as sa
from shops import Order, Shop, django_state
from shops import shop as shop
from sqlalchemy.orm import Session

import fencepost
import fencepost.django
import fencepost.sqlalchemy
from fencepost import sql
from fencepost.testing import MemoryStore

Execute = Callable[[str], object]


@contextlib.contextmanager
def with_pymysql(shop: Shop, lease: fencepost.Lease) -> Iterator[Execute]:
    with shop.connect() as connection, sql.fenced(connection, lease, sql.Rows("orders", id=42)) as cursor:
        yield cursor.execute


@contextlib.contextmanager
def with_sqlalchemy(shop: Shop, lease: fencepost.Lease) -> Iterator[Execute]:
    with (
        Session(shop.engine) as session,
        fencepost.sqlalchemy.fenced(session, lease, sa.select(Order).filter_by(id=42)),
    ):
        yield lambda statement: session.execute(sa.text(statement))


@contextlib.contextmanager
def with_django(shop: Shop, lease: fencepost.Lease) -> Iterator[Execute]:
    from django.db import connection

    with shop.django():
        connection.cursor().execute("SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ")
        with fencepost.django.fenced(lease, django_state().apps.get_model("shop.Order").objects.filter(id=42)):
            yield connection.cursor().execute


@pytest.mark.parametrize("shop", ["mysql"], indirect=True)
@pytest.mark.parametrize("block", [with_pymysql, with_sqlalchemy, with_django])
def test_a_block_writes_a_row_that_has_changed_since_it_began(
    shop: Shop,
    fencepost_store: MemoryStore,
    block: Callable[[Shop, fencepost.Lease], contextlib.AbstractContextManager[Execute]],
) -> None:
    count = "UPDATE counter SET n = n + 1"
    shop.execute("CREATE TABLE counter (n int)", "INSERT INTO counter VALUES (0)")
    shop.execute("SET GLOBAL innodb_snapshot_isolation = ON")
    shop.engine.dispose()  # only new connections get the setting
    try:
        with fencepost_store.locks.lock("orders/42") as lease, block(shop, lease) as execute:
            execute("UPDATE orders SET total = 1 WHERE id = 42")
            shop.execute(count)
            execute(count)
        assert shop.total() == 1
    finally:
        shop.execute("SET GLOBAL innodb_snapshot_isolation = DEFAULT", "DROP TABLE counter")

"""If a library drops a private name on which a protection rests, the program goes on, and the log says what is lost."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from typing import Any

import pytest
import sqlalchemy as sa
from asgiref.sync import AsyncToSync, async_to_sync
from conftest import python
from shops import Order, Shop
from sqlalchemy.orm import Session, load_only
from writers import LIBRARIES, Writer

from fencepost._runtime.logs import log_once
from fencepost._sql import drivers
from fencepost.testing import MemoryStore

pytest_plugins = ["shops"]


@pytest.fixture
def warnings(caplog: pytest.LogCaptureFixture) -> Callable[[], list[str]]:
    log_once.cache_clear()
    return lambda: [each.message for each in caplog.records if each.levelno >= logging.WARNING]


@pytest.mark.parametrize("shop", ["postgres", "mysql"], indirect=True)
def test_the_supported_versions_have_all_names(shop: Shop, fencepost_store: MemoryStore, warnings: Any) -> None:
    async def lock_below_sync_caller() -> None:
        async with fencepost_store.locks.aio.lock("b"):
            pass

    with fencepost_store.locks.lock("a") as lease:
        for writer in (Writer(shop, library) for library in LIBRARIES):
            writer.run(lambda execute: execute("UPDATE orders SET total = 1"), lease, writer.rows(id=42))
    with Session(shop.engine) as session:
        session.scalar(sa.select(Order).options(load_only(Order.total)))
    async_to_sync(lock_below_sync_caller)()
    assert not warnings()


@pytest.mark.parametrize("shop", ["mysql"], indirect=True)
def test_a_block_runs_without_the_drivers_socket(
    shop: Shop, fencepost_store: MemoryStore, monkeypatch: pytest.MonkeyPatch, warnings: Any
) -> None:
    monkeypatch.setitem(drivers._SOCKETS, "pymysql", "_renamed")
    writer = Writer(shop, "dbapi")
    for _ in range(2):
        writer.run(lambda execute: execute("SELECT 1"), fencepost_store.locks.lock("a"), writer.rows(id=42))
    (warning,) = warnings()
    assert "pymysql lacks `Connection._renamed`, so a `fenced` block can keep its rows locked" in warning


@pytest.mark.quick
def test_a_lock_works_without_the_executors_of_asgiref(
    fencepost_store: MemoryStore, monkeypatch: pytest.MonkeyPatch, warnings: Any
) -> None:
    async def lock() -> None:
        async with fencepost_store.locks.aio.lock("a"):
            pass

    monkeypatch.delattr(AsyncToSync, "executors")
    asyncio.run(lock())
    (warning,) = warnings()
    assert "may end before its caller's commit" in warning


@pytest.mark.quick
def test_work_can_use_a_registry_of_an_unknown_shape() -> None:
    ended = python("""
        import asyncio, fencepost
        from sqlalchemy import orm, util

        async def work():
            orm.Session().begin().rollback()

        util.ScopedRegistry.__call__ = lambda registry: registry.createfunc()
        asyncio.run(fencepost.open("memory:shape").aio.once("a", work))
    """)
    assert "keeps scoped sessions in an unknown way" in ended.stderr

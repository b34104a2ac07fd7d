"""Our threads and tasks keep nothing of one caller for the next."""

from __future__ import annotations

import asyncio
import contextvars
import gc
import weakref
from collections.abc import Awaitable, Callable
from typing import Any

import pytest
import sqlalchemy as sa
from conftest import python
from shops import Order, Shop
from sqlalchemy.ext.asyncio import async_scoped_session, async_sessionmaker, create_async_engine

import fencepost
from fencepost.testing import MemoryStore

pytest_plugins = ["shops"]
on_postgres = pytest.mark.parametrize("shop", ["postgres"], indirect=True)


def with_scoped_session(shop: Shop, request: Callable[[Any], Awaitable[None]]) -> None:
    """Serves a request as SQLAlchemy's recipe does, which must leave no session behind."""

    async def main() -> None:
        engine = create_async_engine(shop.engine.url.set(drivername="postgresql+asyncpg"))
        scoped = async_scoped_session(async_sessionmaker(engine, expire_on_commit=False), asyncio.current_task)
        try:
            await request(scoped)
            await scoped.remove()
            assert (engine.pool.checkedout(), scoped.registry.registry) == (0, {})  # type: ignore[attr-defined]
        finally:
            for session in scoped.registry.registry.values():
                await session.close()
            await engine.dispose()

    shop.unfence()
    asyncio.run(main())


@on_postgres
@pytest.mark.parametrize("form", ["once", "shielded", "run", "lead"])
def test_the_session_of_our_task_is_closed_and_the_callers_is_not(
    shop: Shop, fencepost_store: MemoryStore, form: str
) -> None:
    locks = fencepost_store.locks.aio

    async def request(scoped: Any) -> None:
        own = scoped()

        async def work(_lease: object = None) -> None:
            scoped.add(order := Order(id=43, total=0))
            await scoped.commit()
            await scoped.refresh(order)
            loaded.append(await own.get_one(Order, 42))

        loaded: list[Order] = []
        if form == "run":
            async with locks.lock("a") as lease:
                await lease.run(work())
        else:
            await (locks.lead("a", work) if form == "lead" else locks.once("a", work, shield=form != "once" or None))
        assert loaded[0] in own

    with_scoped_session(shop, request)


@on_postgres
def test_work_that_commits_the_wrong_session_is_told_of_its_task(shop: Shop, fencepost_store: MemoryStore) -> None:
    locks = fencepost_store.locks.aio

    async def request(scoped: Any) -> None:
        order = await scoped.get_one(Order, 42)

        async def change() -> None:
            order.total += 1
            await scoped.commit()

        with pytest.raises(fencepost.Invalid, match="a task of its own"):
            await locks.once("a", change)
        await scoped.rollback()

        async def write() -> None:
            await scoped.execute(sa.update(Order).values(total=5))

        with pytest.raises(fencepost.Invalid, match="a task of its own"):
            async with locks.lock("b") as lease:
                await lease.run(write())

    with_scoped_session(shop, request)


@on_postgres
def test_the_first_scoped_session_under_a_lock_is_closed_too(shop: Shop) -> None:
    address = shop.engine.url.set(drivername="postgresql+asyncpg").render_as_string(hide_password=False)
    python(f"""
        import asyncio, fencepost, sqlalchemy as sa
        from sqlalchemy.ext.asyncio import async_scoped_session, async_sessionmaker, create_async_engine

        async def main():
            engine = create_async_engine({address!r})
            locks = await fencepost.aio.open("memory:first")
            for key in ("before the wrapper", "after it"):
                scoped = async_scoped_session(async_sessionmaker(engine), asyncio.current_task)
                await locks.once(key, lambda: scoped.scalar(sa.select(1)))
                assert (engine.pool.checkedout(), scoped.registry.registry) == (0, {{}}), key

        asyncio.run(main())
    """)


@pytest.mark.quick
@pytest.mark.parametrize("order", ["import_libraries(); use_locks()", "use_locks(); import_libraries()"])
def test_a_library_that_no_work_uses_stays_unpatched(order: str) -> None:
    python(f"""
        import asyncio, sys, types, fencepost

        def import_libraries():
            import asgiref.sync, django.db.models, psycopg, pymysql, sqlalchemy.ext.asyncio

        def use_locks():
            with fencepost.open("memory:unpatched").lock("a"):
                asyncio.run(fencepost.open("memory:unpatched").aio.once("b", lambda: asyncio.sleep(0)))

        {order}
        use_locks()
        from sqlalchemy import create_engine, orm, select
        assert orm.scoped_session(orm.sessionmaker(create_engine("sqlite://"))).scalar(select(1)) == 1

        libraries = ("asgiref", "django", "psycopg", "pymysql", "sqlalchemy")
        modules = [module for name, module in sys.modules.items() if name.startswith(libraries)]
        classes = [each for module in modules for each in vars(module).values() if issubclass(type(each), type)]
        members = [each for owner in modules + classes for each in vars(owner).values()]
        functions = [each for each in members if type(each) is types.FunctionType]
        assert len(functions) > 1000
        ours = [each for each in functions if each.__globals__.get("__name__", "").startswith("fencepost")]
        assert not ours, ours
    """)


@pytest.mark.quick
def test_the_event_loop_keeps_no_context_of_our_first_caller(fencepost_store: MemoryStore) -> None:
    class Tenant:
        pass

    async def request() -> weakref.ref[Tenant]:
        contextvars.ContextVar[Tenant]("tenant").set(tenant := Tenant())
        await fencepost_store.locks.aio.state("a")
        return weakref.ref(tenant)

    async def main() -> None:
        tenant = await asyncio.create_task(request())
        await asyncio.sleep(0)
        gc.collect()
        assert tenant() is None

    asyncio.run(main())


@pytest.mark.quick
def test_the_thread_of_the_log_inherits_no_context() -> None:
    python("""
        import contextvars, threading, fencepost

        tenant, seen, start = contextvars.ContextVar("tenant", default=None), [], threading.Thread.start
        # Free-threaded Python and tracing libraries give a thread the context in which it is started.
        threading.Thread.start = lambda thread: (seen.append(tenant.get()), start(thread))
        tenant.set("first")
        fencepost.open("memory:a")
        assert seen == [None], seen
    """)

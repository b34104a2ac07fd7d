"""A key that waits for a commit neither repeats its work, nor reports work that was rolled back."""

# ruff: noqa: F811 (the fixtures are imported)
from __future__ import annotations

import asyncio
import contextlib
from typing import Any

import pytest
import sqlalchemy as sa
from conftest import Program, Servers
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session
from test_kept_locks import ADD, engine, locks, total, writer  # noqa: F401

import fencepost
from fencepost.testing import MemoryStore


@pytest.mark.quick
def test_a_retry_in_the_same_transaction_gets_no_result_that_was_undone(locks: fencepost.Locks, writer: Any) -> None:
    with contextlib.suppress(KeyError), writer.begin_nested():
        locks.once("a", lambda: writer.execute(ADD).rowcount)
        raise KeyError
    with pytest.raises(fencepost.NoResult):
        locks.once("a", pytest.fail)


@pytest.mark.quick
def test_no_commit_follows_the_loss_of_a_key(fencepost_store: MemoryStore, writer: Any) -> None:
    fencepost_store.locks.once("a", lambda: writer.execute(ADD).rowcount)
    fencepost_store.end_lease("once/a")
    with pytest.raises(fencepost.Lost):
        writer.commit()


@pytest.mark.parametrize("end", ["", "locks.close()", "asyncio.run(locks.aio.close())"])
def test_the_key_stays_taken_if_the_program_ends_first(
    program: Program, redis_locks: fencepost.Locks, end: str
) -> None:
    ended = program(f"""
        import asyncio, sqlalchemy as sa
        connection = sa.create_engine("sqlite://").connect()
        connection.execute(sa.text("CREATE TABLE t (n int)"))
        locks.once("a", lambda: connection.execute(sa.text("INSERT INTO t VALUES (1)")).rowcount)
        {end}
    """)
    _, errors = ended.communicate(timeout=60)
    assert ended.returncode == 0, errors
    with pytest.raises(fencepost.NoResult):
        redis_locks.once("a", lambda: "again")


def test_a_cancellation_right_after_the_commit_leaves_the_results(
    servers: Servers, redis_locks: fencepost.Locks
) -> None:
    address = sa.make_url(servers["postgres"].url).set(drivername="postgresql+asyncpg", query={})

    async def write(session: AsyncSession) -> int:
        await session.execute(sa.text("INSERT INTO t VALUES (1)"))
        return 1

    async def pay(session: AsyncSession) -> None:
        task: Any = asyncio.current_task()
        await session.execute(sa.text("CREATE TEMPORARY TABLE t (n int)"))
        for key in "ab":
            async with session.begin_nested():
                await redis_locks.aio.once(key, lambda: write(session))
        sa.event.listen(session.sync_session, "after_commit", lambda _: task.cancel())
        await session.commit()
        await asyncio.sleep(60)

    async def main() -> None:
        async with AsyncSession(create_async_engine(address, poolclass=sa.NullPool)) as session:
            paying = asyncio.ensure_future(pay(session))
            await asyncio.wait([paying])
            assert paying.cancelled()
            for key in "ab":
                assert await asyncio.to_thread(redis_locks.once, key, lambda: 2, wait=5) == 1

    asyncio.run(main())


@pytest.mark.parametrize("kind", ["session", "connection"])
@pytest.mark.parametrize("has_savepoint", [False, True])
def test_a_commit_that_postgres_turns_into_a_rollback_leaves_no_result(
    servers: Servers, redis_locks: fencepost.Locks, kind: str, has_savepoint: bool
) -> None:
    address = sa.make_url(servers["postgres"].url).set(drivername="postgresql+psycopg", query={})
    database = sa.create_engine(address, poolclass=sa.NullPool)
    opened: Any = Session(database) if kind == "session" else database.connect()
    with opened:
        opened.execute(sa.text("CREATE TEMPORARY TABLE t (n int)"))
        redis_locks.once("a", lambda: opened.execute(sa.text("INSERT INTO t VALUES (1)")).rowcount)
        with pytest.raises(sa.exc.DataError), opened.begin_nested() if has_savepoint else contextlib.nullcontext():
            opened.execute(sa.text("SELECT 1 / 0"))
        opened.commit()
    with contextlib.nullcontext() if has_savepoint else pytest.raises(fencepost.NoResult):
        assert redis_locks.once("a", pytest.fail) == 1

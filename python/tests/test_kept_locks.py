"""A lock that waits for a commit can be entered again by the code that the commit waits for, and by no other."""

from __future__ import annotations

import asyncio
import contextlib
import gc
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
import sqlalchemy as sa
from conftest import until
from shops import Base, Order
from sqlalchemy.orm import Session

import fencepost
from fencepost._runtime import logs, tasks
from fencepost.testing import MemoryStore

pytestmark = pytest.mark.quick

ADD = sa.update(Order).values(total=Order.total + 1)


@pytest.fixture
def locks(fencepost_store: MemoryStore) -> fencepost.Locks:
    return fencepost_store.locks


@pytest.fixture
def engine(tmp_path: Path) -> sa.Engine:
    engine = sa.create_engine(f"sqlite:///{tmp_path}/shop", poolclass=sa.NullPool)
    Base.metadata.create_all(engine)
    with engine.begin() as connection:
        connection.execute(sa.insert(Order).values(id=42, total=0))
    return engine


@pytest.fixture(params=["session", "connection"])
def writer(request: pytest.FixtureRequest, engine: sa.Engine, locks: fencepost.Locks) -> Iterator[Any]:
    with Session(engine) if request.param == "session" else engine.connect() as opened:
        yield opened


@pytest.fixture
def impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("fencepost._locking.keepers.PATIENCE", 0)


def total(engine: sa.Engine) -> Any:
    with engine.connect() as connection:
        return connection.scalar(sa.select(Order.total))


def test_the_same_thread_enters_again_and_another_does_not(locks: fencepost.Locks, writer: Any) -> None:
    with locks.several(["a", "b"]) as first:
        writer.execute(ADD)
    with locks.lock("b", wait=0) as second:
        assert second.fences == {"b": first.fences["b"]}
        with pytest.raises(fencepost.Invalid, match="deadlock"):
            locks.lock("b").acquire()
    with locks.reentrant("a"), locks.reentrant("a"):
        pass
    with pytest.raises(fencepost.Invalid, match="would wait for itself"):
        locks.several(["b", "c"]).acquire()
    with ThreadPoolExecutor() as threads, pytest.raises(fencepost.Busy):
        threads.submit(locks.lock("a", wait=0).acquire).result()
    assert not first.release()
    assert len(locks.states()) == 2
    writer.commit()
    assert not locks.states()


def test_a_commit_inside_the_second_entry_leaves_it_the_lock(locks: fencepost.Locks, writer: Any) -> None:
    with locks.lock("a"):
        writer.execute(ADD)
    with locks.lock("a") as lease:
        writer.commit()
        lease.check()
        assert locks.states()
    assert not locks.states()


def test_the_next_job_of_a_pooled_thread_does_not_enter(locks: fencepost.Locks, writer: Any) -> None:
    with ThreadPoolExecutor(1) as pool:
        pool.submit(locks.exclusive("a")(lambda: writer.execute(ADD))).result()
        with pytest.raises(fencepost.Busy):
            pool.submit(locks.lock("a", wait=0).acquire).result()


def test_no_commit_follows_a_loss(fencepost_store: MemoryStore, writer: Any, engine: sa.Engine) -> None:
    with fencepost_store.locks.lock("a"):
        writer.execute(ADD)
    fencepost_store.end_lease("a")
    with pytest.raises(fencepost.Lost, match="cannot commit"):
        writer.commit()
    writer.rollback()
    writer.execute(ADD)
    writer.commit()
    assert total(engine) == 1


@pytest.mark.usefixtures("impatient")
def test_only_a_wait_out_of_order_has_a_limit(locks: fencepost.Locks, writer: Any) -> None:
    with ThreadPoolExecutor() as threads:
        others = [threads.submit(locks.lock(name).acquire).result() for name in "ac"]
        with locks.lock("b"):
            writer.execute(ADD)
        with pytest.raises(fencepost.Busy, match="may be a deadlock, because this caller keeps 'b'"):
            locks.lock("a").acquire()
        threads.submit(lambda: (until(lambda: locks.state("c").waiters), others[1].release()))  # type: ignore[func-returns-value]
        locks.lock("c").acquire().release()


def test_failed_work_keeps_its_lock_too_but_not_for_ever(
    locks: fencepost.Locks, writer: Any, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    with contextlib.suppress(KeyError), locks.lock("failed"):
        writer.execute(ADD)
        raise KeyError
    with locks.lock("succeeded"):
        writer.execute(ADD)
    assert len(locks.states()) == 2
    monkeypatch.setattr("fencepost._locking.keepers.PATIENCE", 0)
    until(lambda: "'succeeded' stays held" in caplog.text and not locks.state("failed").holders)
    assert locks.state("succeeded").holders


def test_a_dropped_session_ends_its_lock(locks: fencepost.Locks, engine: sa.Engine) -> None:
    with locks.lock("a"):
        (session := Session(engine)).add(Order(id=43, total=0))
    assert locks.states()
    del session
    gc.collect()
    until(lambda: not locks.states())


@pytest.mark.parametrize("undone", [None, "savepoint", "transaction"])
def test_once_stores_its_result_only_after_the_commit(locks: fencepost.Locks, writer: Any, undone: str | None) -> None:
    savepoint = writer.begin_nested()
    assert locks.once("a", lambda: writer.execute(ADD).rowcount) == 1
    assert locks.once("a", pytest.fail) == 1
    with ThreadPoolExecutor() as threads, pytest.raises(fencepost.Busy):
        threads.submit(locks.once, "a", pytest.fail).result()
    savepoint.rollback() if undone == "savepoint" else savepoint.commit()
    writer.rollback() if undone == "transaction" else writer.commit()
    with pytest.raises(fencepost.NoResult) if undone else contextlib.nullcontext():
        assert locks.once("a", pytest.fail) == 1


@pytest.mark.parametrize("way", ["wait_for", "gather", "shield", "to_thread"])
def test_tasks_that_the_committer_awaits_enter_one_at_a_time(
    locks: fencepost.Locks, writer: Any, engine: sa.Engine, way: str
) -> None:
    async def add() -> None:
        async with locks.aio.lock("a"):
            before = writer.scalar(sa.select(Order.total))
            await asyncio.sleep(0.01)
            writer.execute(sa.update(Order).values(total=before + 1))

    ways: dict[str, Any] = {
        "wait_for": lambda: asyncio.wait_for(add(), 60),
        "gather": lambda: asyncio.gather(add(), add(), add()),
        "shield": lambda: asyncio.shield(add()),
        "to_thread": lambda: asyncio.to_thread(locks.exclusive("a")(lambda: writer.execute(ADD))),
    }

    async def main() -> None:
        for _ in range(2):
            await ways[way]()
            assert await locks.aio.states()
        writer.commit()

    asyncio.run(asyncio.wait_for(main(), 60))
    assert total(engine) == (6 if way == "gather" else 2)
    assert not locks.states()


@pytest.mark.parametrize("way", ["task", "to_thread"])
def test_a_lease_that_is_taken_for_a_task_sees_its_writes(locks: fencepost.Locks, writer: Any, way: str) -> None:
    async def main() -> None:
        if way == "task":
            lease = await asyncio.gather(locks.aio.lock("a").acquire())
            writer.execute(ADD)
            await asyncio.shield(lease[0].release())
        else:
            blocking = await asyncio.to_thread(locks.lock("a").acquire)
            writer.execute(ADD)
            await asyncio.to_thread(blocking.release)

    asyncio.run(main())
    assert locks.states()


@pytest.mark.parametrize("way", ["await", "wait_for", "gather", "result_in_task", "result"])
def test_a_pools_job_writes_for_the_holder_that_waits(locks: fencepost.Locks, engine: sa.Engine, way: str) -> None:
    """`add` sends nothing, so the job could be over before its caller has begun to wait."""

    async def in_task() -> None:
        async with locks.aio.lock("a"):
            if way == "result_in_task":
                return pool.submit(session.add, Order(id=43, total=0)).result()
            job: Any = asyncio.get_running_loop().run_in_executor(None, session.add, Order(id=43, total=0))
            await (job if way == "await" else asyncio.gather(job) if way == "gather" else asyncio.wait_for(job, 60))

    for _ in range(20):
        with Session(engine) as session, ThreadPoolExecutor() as pool:
            if way == "result":
                with locks.lock("a"):
                    pool.submit(session.add, Order(id=43, total=0)).result()
            else:
                asyncio.run(in_task())
            assert locks.states()
        assert not locks.states()


@pytest.mark.parametrize("way", ["await", "result"])
def test_a_pools_job_does_not_write_for_another_holder(locks: fencepost.Locks, engine: sa.Engine, way: str) -> None:
    async def hold(is_held: asyncio.Event, may_end: asyncio.Event) -> None:
        async with locks.aio.lock("a"):
            is_held.set()
            await may_end.wait()

    async def main() -> None:
        holder = asyncio.ensure_future(hold(is_held := asyncio.Event(), may_end := asyncio.Event()))
        await is_held.wait()
        job = pool.submit(session.execute, ADD)
        await asyncio.wrap_future(job) if way == "await" else job.result()
        may_end.set()
        await holder

    with Session(engine) as session, ThreadPoolExecutor() as pool:
        asyncio.run(main())
        assert not locks.states()


def test_a_task_that_runs_beside_the_committer_waits_for_the_commit(locks: fencepost.Locks, engine: sa.Engine) -> None:
    async def add() -> None:
        with Session(engine) as session:
            async with locks.aio.lock("a"):
                session.get_one(Order, 42).total += 1
                if len(started) == 2:
                    started.append(asyncio.ensure_future(add()))
            await asyncio.sleep(0.25)
            session.commit()

    async def main() -> None:
        started.extend(asyncio.ensure_future(add()) for _ in range(2))
        await asyncio.gather(*started)
        await started[2]

    started: list[asyncio.Future[None]] = []
    asyncio.run(main())
    assert total(engine) == 3


@pytest.mark.usefixtures("impatient")
def test_a_wait_for_a_lock_whose_task_has_ended_has_a_limit(locks: fencepost.Locks, writer: Any) -> None:
    @locks.exclusive("a")
    async def add() -> None:
        writer.execute(ADD)

    asyncio.run(add())
    with pytest.raises(fencepost.Busy, match="a commit that may be waiting for this call"):
        asyncio.run(add())


@pytest.mark.parametrize("is_changed", [False, True])
def test_a_change_inside_asyncio_is_noticed(
    locks: fencepost.Locks, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, is_changed: bool
) -> None:
    class Changed(asyncio.Task[None]):
        _callbacks = property()

    async def main() -> None:
        await (Changed if is_changed else asyncio.Task)(locks.exclusive("a")(asyncio.sleep)(0))
        with monkeypatch.context() as patch:
            if is_changed:
                patch.setattr(asyncio, "gather", lambda future: future)
            assert not list(tasks.left_by_gather())

    logs.log_once.cache_clear()
    asyncio.run(main())
    assert ("lacks `Changed._callbacks`" in caplog.text, "hides what `gather`" in caplog.text) == (is_changed,) * 2

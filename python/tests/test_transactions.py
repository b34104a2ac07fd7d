"""A lock must outlast the commit of the transaction that it protects."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import functools
import json
import os
import subprocess
import threading
import time
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, cast

import pytest
import redis
import sqlalchemy as sa
from asgiref.sync import async_to_sync, sync_to_async
from conftest import python, until
from django.db import connection, connections, transaction
from shops import Base, Order, Shop
from sqlalchemy.orm import Session
from test_schedules import DAILY
from test_work_endings import throw

import fencepost
from fencepost.filelock import FileLock
from fencepost.redis import Lock
from fencepost.testing import MemoryStore

pytestmark = pytest.mark.quick


def acquire_and_release(lock: fencepost.Lock, work: Callable[[], object]) -> None:
    lock.acquire()
    try:
        work()
    finally:
        lock.release()


# Each runs the work, with the options that it gets.
FORMS: dict[str, Callable[..., object]] = {
    "exclusive": lambda locks, work, **given: locks.exclusive("a", **given)(work)(),
    "acquire": lambda locks, work, **given: acquire_and_release(locks.several(["a", "b"], **given), work),
    "once": lambda locks, work, **given: locks.once("a", work, **given),
    "once_per": lambda locks, work, **given: locks.once_per("1h", "a", retry_failed=True, **given)(work)(),
    "job": lambda locks, work, **given: locks.on_schedule(DAILY, "a", attempts=2, retry_pause=0, **given)(work)(),
    "lead": lambda locks, work, **given: locks.lead("a", lambda _: work(), on_error=throw, **given),
}


@pytest.fixture
def django(fencepost_store: MemoryStore) -> Iterator[None]:
    with Shop("sqlite://").django():
        yield


@pytest.fixture
def session(fencepost_store: MemoryStore) -> Iterator[Session]:
    engine = sa.create_engine("sqlite://", poolclass=sa.StaticPool, connect_args={"check_same_thread": False})
    Base.metadata.create_all(engine)
    with Session(engine) as session:
        session.add(Order(id=42, total=0))
        session.commit()
        yield session


@pytest.mark.usefixtures("django")
@pytest.mark.parametrize("form", FORMS)
def test_nothing_begins_inside_atomic_unless_it_protects_no_rows(fencepost_store: MemoryStore, form: str) -> None:
    runs: list[int] = []
    call = functools.partial(FORMS[form], fencepost_store.locks, lambda: runs.append(1))
    with transaction.atomic():
        with pytest.raises(
            fencepost.Invalid, match=r"django.transaction_.*on_commit.*non_atomic_requests.*`in_transaction=True`"
        ):
            call()
        assert not runs
        call(in_transaction=True)
    assert runs == [1], "the refusal has used up no turn"


@pytest.mark.usefixtures("django")
@pytest.mark.parametrize("form", ["exclusive", "once", "once_per", "job", "lead"])
def test_nothing_begins_below_async_to_sync_inside_atomic(
    fencepost_store: MemoryStore, form: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("fencepost._frameworks.django_blocks._SECONDS_TO_ANSWER", 60)
    runs: list[int] = []

    async def work() -> None:
        runs.append(1)

    @async_to_sync
    async def call() -> None:
        await cast("Awaitable[object]", FORMS[form](fencepost_store.locks.aio, work))

    with transaction.atomic(), pytest.raises(fencepost.Invalid, match="before Django commits"):
        call()
    assert not runs
    call()
    assert runs == [1], "the refusal has used up no turn"


@pytest.mark.usefixtures("django")
@pytest.mark.parametrize("is_inside_atomic", [False, True])
def test_a_busy_caller_of_async_to_sync_holds_up_no_lock(fencepost_store: MemoryStore, is_inside_atomic: bool) -> None:
    has_begun, is_locked = threading.Event(), threading.Event()

    def query_of_another_task() -> None:
        with transaction.atomic():
            has_begun.set()
            assert is_locked.wait(60)

    @async_to_sync
    async def call() -> None:
        query = asyncio.ensure_future(sync_to_async(query_of_another_task)())
        await asyncio.to_thread(has_begun.wait, 60)
        async with fencepost_store.locks.aio.lock("a"):
            is_locked.set()
            await query
            await sync_to_async(lambda: None)()

    with transaction.atomic() if is_inside_atomic else contextlib.nullcontext():
        call()
        assert bool(fencepost_store.locks.states()) == is_inside_atomic
    assert is_locked.is_set()
    assert not fencepost_store.locks.states()


@pytest.mark.usefixtures("django")
@pytest.mark.parametrize("end", ["commit", "rollback", "loss"])
def test_a_release_inside_a_later_atomic_block_waits_for_its_end(fencepost_store: MemoryStore, end: str) -> None:
    errors: dict[str, Any] = {"rollback": pytest.raises(KeyError), "loss": pytest.raises(fencepost.Lost)}
    connection.cursor().execute("CREATE TABLE notes (text)")
    lease = fencepost_store.locks.lock("a").acquire()
    with errors.get(end, contextlib.nullcontext()), transaction.atomic():
        connection.cursor().execute("INSERT INTO notes VALUES (1)")
        with contextlib.suppress(KeyError), transaction.atomic():
            assert lease.release()
            raise KeyError
        assert fencepost_store.locks.states(), "a savepoint does not end it"
        if end == "loss":
            fencepost_store.end_lease("a")
        elif end == "rollback":
            raise KeyError
    assert not fencepost_store.locks.states()
    assert len(connection.cursor().execute("SELECT * FROM notes").fetchall()) == (end == "commit")
    assert "commit" not in vars(connections["default"])


@pytest.mark.usefixtures("django")
def test_other_orders_of_lock_and_atomic_go_on(fencepost_store: MemoryStore, redis_url: str, tmp_path: Path) -> None:
    locks = fencepost_store.locks
    with locks.reentrant("a"), transaction.atomic(), locks.reentrant("a"):
        pass
    lease = locks.lock("a").acquire()
    with transaction.atomic():
        transaction.on_commit(lease.release)
    with transaction.atomic(), locks.read_write("a").read(), locks.semaphore("b", 2), ThreadPoolExecutor() as threads:
        threads.submit(locks.exclusive("c")(lambda: None)).result()
        with Lock(redis.Redis.from_url(redis_url), "look-alike"), FileLock(tmp_path / "file"):
            pass
    assert not locks.states()


@pytest.mark.parametrize("end", ["commit", "rollback", "close"])
@pytest.mark.parametrize("form", FORMS)
def test_a_lock_stays_until_the_end_of_its_writes(
    fencepost_store: MemoryStore, session: Session, form: str, end: str
) -> None:
    def add() -> None:
        session.get_one(Order, 42).total += 1

    locks = fencepost_store.locks
    FORMS[form](locks, add)
    assert locks.states()
    getattr(session, end)()
    assert not locks.states()
    fencepost_store.advance("2d")
    FORMS[form](locks, add, in_transaction=True)
    assert not locks.states()
    assert session.get_one(Order, 42).total == 1 + (end == "commit")


@pytest.mark.parametrize("place", ["itself", "an inner lock"])
@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("form", ["once", "once_per", "job"])
def test_a_rollback_after_the_work_repeats_no_charge(
    fencepost_store: MemoryStore, session: Session, form: str, is_async: bool, place: str
) -> None:
    locks, charges = fencepost_store.locks, []

    def work() -> None:
        with locks.lock("inner", wait=0) if place == "an inner lock" else contextlib.nullcontext():
            charges.append(1)
            session.add(Order(id=43, total=0))

    async def later() -> None:
        work()

    def call() -> object:
        return asyncio.run(cast(Any, FORMS[form](locks.aio, later))) if is_async else FORMS[form](locks, work)

    call()
    session.rollback()
    if form == "once":
        with pytest.raises(fencepost.NoResult) as retry:
            call()
        assert retry.value.http_status == 410
    else:
        assert call() is None
    assert charges == [1]


@pytest.mark.parametrize("end", ["commit", "rollback"])
@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("form", ["once_per", "job"])
def test_a_job_succeeds_only_when_its_writes_commit(tmp_path: Path, form: str, is_async: bool, end: str) -> None:
    url = (tmp_path / "locks").as_uri()
    engine = sa.create_engine("sqlite://", poolclass=sa.StaticPool)
    Base.metadata.create_all(engine)
    session = Session(engine)

    def work() -> None:
        session.add(Order(id=43, total=0))

    async def later() -> None:
        work()

    with fencepost.open(url) as locks, session:
        asyncio.run(cast(Any, FORMS[form](locks.aio, later))) if is_async else FORMS[form](locks, work)
        getattr(session, end)()
        assert not locks.states()
    engine.dispose()
    history = subprocess.check_output([os.environ["FENCEPOST_COMMAND"], "--store", url, "jobs", "--json", "a"])
    assert [run["outcome"] for run in json.loads(history)["runs"]] == ["succeeded" if end == "commit" else "failed"]


def test_a_long_transaction_gets_one_warning_for_all_its_locks(
    fencepost_store: MemoryStore, session: Session, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in "abc":
        with fencepost_store.locks.lock(name):
            session.get_one(Order, 42).total += 1
    monkeypatch.setattr("fencepost._locking.keepers.PATIENCE", 0)
    until(lambda: "stays held" in caplog.text)
    time.sleep(1.5)  # another sweep
    assert caplog.text.count("stays held") == 1


@pytest.mark.parametrize("is_async", [False, True])
def test_a_run_of_schedule_fails_if_it_leaves_its_writes_uncommitted(
    fencepost_store: MemoryStore, session: Session, is_async: bool
) -> None:
    """No caller could commit them, so its lock would stay held for ever."""
    locks: Any = fencepost_store.locks.aio if is_async else fencepost_store.locks
    with pytest.raises(fencepost.Invalid, match="its work has run; commit before the work returns"):
        running = locks.schedule("a", "* * * * * *", lambda _: session.add(Order(id=43, total=0)), on_error=throw)
        asyncio.run(running)
    assert not fencepost_store.locks.states()


@pytest.mark.parametrize("autoflush", [False, True])
@pytest.mark.parametrize("form", ["exclusive", "once"])
@pytest.mark.parametrize("change", ["added", "changed", "deleted"])
def test_changes_from_before_the_work_do_not_count(
    fencepost_store: MemoryStore, session: Session, change: str, form: str, autoflush: bool
) -> None:
    def read() -> None:
        session.scalar(sa.select(Order.total))

    def write() -> None:
        session.add(Order(id=44, total=0))
        read()

    session.autoflush = autoflush
    CHANGES[change](session, session.get_one(Order, 42))
    FORMS[form](fencepost_store.locks, read)
    assert not fencepost_store.locks.states()
    session.rollback()
    CHANGES[change](session, session.get_one(Order, 42))
    FORMS["exclusive"](fencepost_store.locks, write)
    assert fencepost_store.locks.states()


@pytest.mark.parametrize("thread", ["pooled", "plain"])
@pytest.mark.parametrize("goes_on", [False, True])
def test_a_thread_counts_only_once_it_has_finished(
    fencepost_store: MemoryStore, session: Session, thread: str, goes_on: bool
) -> None:
    has_written, may_end = threading.Event(), threading.Event()

    def background() -> None:
        session.execute(sa.update(Order).values(total=1))
        has_written.set()
        assert not goes_on or may_end.wait(60)

    def work() -> None:
        inherited = functools.partial(contextvars.copy_context().run, background)
        if thread == "pooled":
            wait: Callable[[], object] = pool.submit(inherited).result
        else:
            (plain := threading.Thread(target=inherited)).start()
            wait = plain.join
        has_written.wait(60) if goes_on else wait()

    with ThreadPoolExecutor(1) as pool:
        try:
            fencepost_store.locks.once("a", work)
            assert bool(fencepost_store.locks.states()) != goes_on
        finally:
            may_end.set()


CHANGES: dict[str, Callable[[Session, Order], object]] = {
    "statement": lambda session, _: session.execute(sa.text("/* a comment */ update orders set total = total + 1")),
    "commented": lambda session, _: session.execute(sa.text("-- one\n/* two */ update orders set total = total + 1")),
    "flushed": lambda session, _: session.add(Order(id=43, total=0)) or session.flush(),  # type: ignore[func-returns-value]
    "added": lambda session, _: session.add(Order(id=43, total=0)),
    "bulk": lambda session, _: session.bulk_insert_mappings(Order, [{"id": 43, "total": 0}]),
    "changed": lambda _, order: setattr(order, "total", 1),
    "deleted": lambda session, order: session.delete(order),
}


@pytest.mark.parametrize("change", CHANGES)
@pytest.mark.parametrize("form", ["lock", "aio.once"])
def test_each_kind_of_write_counts(fencepost_store: MemoryStore, session: Session, change: str, form: str) -> None:
    locks = fencepost_store.locks

    async def request(work: Callable[[Order], object]) -> None:
        order = session.get_one(Order, 42)  # the transaction begins before the lock, as with a login
        if form == "aio.once":
            await locks.aio.once("a", lambda: asyncio.sleep(0, bool(work(order))), again=True)
        else:
            async with locks.aio.lock("a"):
                work(order)

    asyncio.run(request(lambda order: setattr(order, "total", session.scalar(sa.select(Order.total)))))  # only a read
    assert not locks.states()
    session.rollback()
    asyncio.run(request(lambda order: CHANGES[change](session, order)))
    assert locks.states()
    session.rollback()
    asyncio.run(request(lambda order: (CHANGES[change](session, order), session.commit())))  # type: ignore[func-returns-value]
    assert not locks.states()


def test_the_error_of_failed_work_is_not_replaced(fencepost_store: MemoryStore, session: Session) -> None:
    def work() -> None:
        session.add(Order(id=43, total=0))
        raise KeyError

    for form in ("exclusive", "acquire"):
        with pytest.raises(KeyError):
            FORMS[form](fencepost_store.locks, work)
        session.rollback()


def test_the_writes_of_other_work_do_not_count(fencepost_store: MemoryStore, session: Session) -> None:
    async def background() -> None:
        session.add(Order(id=43, total=0))
        await asyncio.Future()

    async def main() -> None:
        async with fencepost_store.locks.aio.lock("a"):
            task = asyncio.ensure_future(background())
            await asyncio.sleep(0)
        task.cancel()

    asyncio.run(main())
    assert not fencepost_store.locks.states()
    session.rollback()
    with ThreadPoolExecutor(1) as pool:
        # The pooled thread has loaded the order for one request, and takes a lock for the next.
        order = pool.submit(contextvars.copy_context().run, session.get_one, Order, 42).result()
        lease = pool.submit(fencepost_store.locks.lock("a").acquire).result()
        order.total += 1
        assert pool.submit(lease.release).result()
        # A dispatcher goes on writing while the job runs.
        lease = fencepost_store.locks.lock("a").acquire()
        order.total += 1
        assert pool.submit(lease.release).result()
    assert not fencepost_store.locks.states()


def test_a_session_inside_a_connections_transaction_commits_only_in_a_test() -> None:
    def is_kept(locks: fencepost.Locks) -> bool:
        with sa.create_engine("sqlite://").begin() as connection, Session(connection) as session:
            Base.metadata.create_all(connection)
            locks.exclusive("a")(lambda: (session.add(Order(id=42, total=0)), session.commit()))()  # type: ignore[func-returns-value]
            return bool(locks.states())

    locks = fencepost.open("memory:outer-transaction")
    assert is_kept(locks)
    assert not locks.states()
    with MemoryStore() as store:
        assert not is_kept(store.locks)


def test_a_connection_with_autocommit_has_no_transaction(fencepost_store: MemoryStore) -> None:
    with sa.create_engine("sqlite://", isolation_level="AUTOCOMMIT").connect() as connection:
        connection.execute(sa.select(1))
        with fencepost_store.locks.lock("a"):
            Base.metadata.create_all(connection)
            connection.execute(sa.delete(Order))
        assert not fencepost_store.locks.states()


def test_sqlalchemys_recipe_for_sqlite_has_transactions(fencepost_store: MemoryStore) -> None:
    engine = sa.create_engine("sqlite://", connect_args={"isolation_level": None})
    sa.event.listen(engine, "begin", lambda connection: connection.exec_driver_sql("BEGIN"))
    Base.metadata.create_all(engine)
    with engine.connect() as connection:
        with fencepost_store.locks.lock("a"):
            connection.execute(sa.delete(Order))
        assert fencepost_store.locks.states()


def test_sqlalchemy_is_watched_if_it_is_first_imported_under_the_lock() -> None:
    ended = python("""
        import fencepost
        locks = fencepost.open("memory:a")
        with locks.lock("a"):
            from sqlalchemy import Column, Integer, create_engine, orm
            class Row(orm.declarative_base()):
                __tablename__ = "rows"
                id = Column(Integer, primary_key=True)
            session = orm.Session(create_engine("sqlite://"))
            session.add(Row())
        print(len(locks.states()), type(orm.__loader__).__name__)
    """)
    assert ended.stdout == "1 SourceFileLoader\n"


def test_a_lock_imports_no_framework_and_needs_no_settings() -> None:
    python("""
        import sys, fencepost
        locks = fencepost.open("memory:a")
        locks.lock("a").acquire().release()
        assert not {"django", "sqlalchemy"} & set(sys.modules)
        import django.db.transaction
        locks.lock("a").acquire().release()
    """)

"""Locks in the dependencies, background tasks and middleware of FastAPI, whose session commits after the endpoint."""

import asyncio
import contextlib
import threading
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Annotated, Any

import httpx2
import pytest
import sqlalchemy as sa
from conftest import until
from fastapi import BackgroundTasks, Depends, FastAPI
from fastapi.testclient import TestClient
from shops import Base, Order
from sqlalchemy.orm import Session

import fencepost
from fencepost._runtime.logs import log_once
from fencepost.testing import MemoryStore

pytestmark = pytest.mark.quick


class Bank:
    def __init__(self, locks: fencepost.Locks, folder: Path) -> None:
        self.locks = locks
        self.app = FastAPI()
        self.engine = sa.create_engine(f"sqlite:///{folder}/bank", poolclass=sa.NullPool)
        self.held_at_commit: list[bool] = []
        Base.metadata.create_all(self.engine)
        with self.engine.begin() as connection:
            connection.execute(sa.insert(Order).values(id=42, total=0))

    def session(self) -> Iterator[Session]:
        with Session(self.engine) as session:
            yield session
            threading.Event().wait(0.03)  # time for a wrong release to show
            self.held_at_commit.append(bool(self.locks.state("a").holders))
            session.commit()

    async def lock(self) -> AsyncIterator[None]:
        async with self.locks.aio.lock("a"):
            yield

    async def acquired(self) -> AsyncIterator[None]:
        lease = await self.locks.aio.lock("a").acquire()
        try:
            yield
        finally:
            await lease.release()

    async def shielded(self) -> AsyncIterator[None]:
        lease = await self.locks.aio.lock("a").acquire()
        try:
            yield
        finally:
            await asyncio.shield(lease.release())  # in another task

    async def limited(self) -> AsyncIterator[None]:
        lease = await asyncio.ensure_future(self.locks.aio.lock("a").acquire())  # as `wait_for` does before 3.12
        yield
        await lease.release()

    async def unseen(self) -> AsyncIterator[None]:
        taking = asyncio.ensure_future(self.locks.aio.lock("a").acquire())
        while not taking.done():  # noqa: ASYNC110, since nobody must wait for the task
            await asyncio.sleep(0.01)
        yield
        await taking.result().release()

    def take(self) -> fencepost.Lease:
        return self.locks.lock("a", wait=30).acquire()

    def helped(self) -> Iterator[None]:
        lease = self.take()
        yield
        lease.release()

    async def threaded(self) -> AsyncIterator[None]:
        lease = await asyncio.to_thread(self.take)
        yield
        await asyncio.to_thread(lease.release)

    def total(self) -> Any:
        until(lambda: not self.locks.states())
        with self.engine.connect() as connection:
            return connection.scalar(sa.select(Order.total))


@pytest.fixture
def bank(fencepost_store: MemoryStore, tmp_path: Path) -> Bank:
    return Bank(fencepost_store.locks, tmp_path)


@pytest.mark.parametrize("scope", ["request", "function"])
@pytest.mark.parametrize("form", ["lock", "acquired", "shielded", "limited", "unseen", "helped", "threaded"])
def test_a_dependency_keeps_its_lock_until_the_commit(bank: Bank, form: str, scope: Any) -> None:
    @bank.app.post("/")
    def deposit(
        session: Annotated[Session, Depends(bank.session)],
        _lock: Annotated[None, Depends(getattr(bank, form), scope=scope)],
    ) -> None:
        session.get_one(Order, 42).total += 1

    with TestClient(bank.app, raise_server_exceptions=False) as client, ThreadPoolExecutor(4) as threads:
        assert {response.status_code for response in threads.map(client.post, ["/"] * 12)} == {200}
        assert bank.total() == 12
    assert all(bank.held_at_commit)


def test_a_release_in_another_task_waits_for_the_commit_of_an_async_endpoint(bank: Bank) -> None:
    @bank.app.post("/")
    async def deposit(
        session: Annotated[Session, Depends(bank.session)], _lock: Annotated[None, Depends(bank.shielded)]
    ) -> None:
        session.get_one(Order, 42).total += 1

    with TestClient(bank.app) as client:
        assert client.post("/").status_code == 200
        assert bank.total() == 1
    assert bank.held_at_commit == [True]


def test_a_background_task_gets_the_lock_of_a_dependency_whose_writes_are_unknown(bank: Bank) -> None:
    @bank.app.post("/", dependencies=[Depends(bank.limited, scope="function")])
    def deposit(background: BackgroundTasks) -> None:
        background.add_task(lambda: bank.locks.lock("a", wait=10).acquire().release())

    with TestClient(bank.app) as client:
        assert client.post("/").status_code == 200


@pytest.mark.parametrize("scope", ["request", "function"])
@pytest.mark.parametrize("commits", [False, True])
def test_a_background_task_enters_the_lock_of_its_request(bank: Bank, scope: Any, commits: bool, caplog: Any) -> None:
    @bank.app.post("/")
    def deposit(
        session: Annotated[Session, Depends(bank.session)],
        _lock: Annotated[None, Depends(bank.lock, scope=scope)],
        background: BackgroundTasks,
    ) -> None:
        session.get_one(Order, 42).total += 1
        if commits:
            session.commit()
        background.add_task(bank.locks.exclusive("a", wait=0)(lambda: None))

    assert TestClient(bank.app).post("/").status_code == 200
    assert bank.total() == 1
    assert ("'a' is entered again after the response" in caplog.text) != commits


def test_a_lock_that_waits_for_a_commit_ends_with_its_request(bank: Bank, caplog: pytest.LogCaptureFixture) -> None:
    never_committed = Session(bank.engine)

    @bank.app.post("/", dependencies=[Depends(bank.lock)])
    async def deposit() -> None:
        never_committed.get_one(Order, 42).total += 1

    async def main() -> None:  # this client runs all requests in one task
        async with httpx2.AsyncClient(transport=httpx2.ASGITransport(bank.app), base_url="http://bank") as client:
            assert [(await client.post("/")).status_code for _ in range(2)] == [200, 200]

    asyncio.run(asyncio.wait_for(main(), 30))
    never_committed.close()
    assert bank.total() == 0
    assert "'a' ends with its request, which has not committed" in caplog.text


@pytest.mark.parametrize("form", ["blocking", "async", "once"])
def test_a_background_task_does_not_undo_its_request(bank: Bank, form: str) -> None:
    def add(session: Session) -> None:
        session.get_one(Order, 42).total += 10

    async def add_later(session: Session) -> None:
        add(session)

    tasks: dict[str, Any] = {
        "blocking": bank.locks.exclusive("a")(add),
        "async": bank.locks.exclusive("a")(add_later),
        "once": lambda session: bank.locks.once("a", lambda: add(session)),
    }

    @bank.app.post("/")
    def deposit(session: Annotated[Session, Depends(bank.session)], background: BackgroundTasks) -> None:
        session.get_one(Order, 42).total += 1
        background.add_task(tasks[form], session)

    with TestClient(bank.app, raise_server_exceptions=False) as client:
        assert client.post("/").status_code == 200
        assert bank.total() == 11
    assert bank.held_at_commit == [form != "once"]
    assert form != "once" or bank.locks.once("a", pytest.fail) is None


def test_a_middleware_keeps_its_lock_until_an_outer_one_commits(bank: Bank) -> None:
    @bank.app.post("/")
    async def deposit() -> None:
        session.get_one(Order, 42).total += 1

    async def locking(scope: Any, receive: Any, send: Any) -> None:
        async with bank.locks.aio.lock("a"):
            await bank.app(scope, receive, send)

    async def committing(scope: Any, receive: Any, send: Any) -> None:
        await locking(scope, receive, send)
        await asyncio.sleep(0.05)
        assert (await bank.locks.aio.state("a")).holders
        session.commit()

    with Session(bank.engine) as session:
        assert TestClient(committing).post("/").status_code == 200
    assert bank.total() == 1


def test_the_lock_of_an_endpoint_stays_until_the_commit(bank: Bank) -> None:
    @bank.app.post("/")
    def deposit(session: Annotated[Session, Depends(bank.session)]) -> None:
        with bank.locks.lock("a"):
            session.get_one(Order, 42).total += 1

    assert TestClient(bank.app).post("/").status_code == 200
    assert bank.total() == 1
    assert bank.held_at_commit == [True]


@pytest.mark.parametrize("lost", ["in the endpoint", "after the lock", "in the background"])
@pytest.mark.parametrize("session_scope", ["request", "function"])
@pytest.mark.parametrize("lock_scope", ["request", "function"])
def test_a_loss_rolls_back_only_a_request_that_is_not_answered(
    bank: Bank, fencepost_store: MemoryStore, lock_scope: Any, session_scope: Any, lost: str, caplog: Any
) -> None:
    def lose(place: str) -> None:
        if place == lost and bank.locks.states():
            fencepost_store.end_lease("a")
            losses.append(place)

    async def between() -> AsyncIterator[None]:
        yield
        lose("after the lock")

    async def in_background() -> None:
        lose("in the background")
        await asyncio.sleep(0.1)  # time for a cancellation

    @bank.app.post("/")
    def deposit(
        session: Annotated[Session, Depends(bank.session, scope=session_scope)],
        _between: Annotated[None, Depends(between, scope=lock_scope)],
        _lock: Annotated[None, Depends(bank.lock, scope=lock_scope)],
        background: BackgroundTasks,
    ) -> None:
        session.get_one(Order, 42).total += 1
        lose("in the endpoint")
        background.add_task(in_background)

    async def app(scope: Any, receive: Any, send: Any) -> None:
        try:
            await bank.app(scope, receive, send)
        except Exception as error:
            errors.append(type(error))

    losses: list[str] = []
    errors: list[type] = []
    status = TestClient(app).post("/").status_code
    assert status != 200 or bank.total() == 1
    is_in_time = lock_scope == "function" and (lost, session_scope) in {
        ("in the endpoint", "request"),
        ("in the endpoint", "function"),
        ("after the lock", "function"),
    }
    if is_in_time:
        assert (status, errors, bank.total()) == (500, [fencepost.Lost], 0)
    elif losses and session_scope == "request":
        assert (status, errors) == (200, [])
        assert "its request is answered, so it still commits" in caplog.text


def test_an_answered_request_gives_way_in_a_deadlock(
    bank: Bank, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr("fencepost._locking.keepers.PATIENCE", 0)

    @bank.app.post("/", dependencies=[Depends(bank.lock, scope="function")])
    def deposit(session: Annotated[Session, Depends(bank.session)], background: BackgroundTasks) -> None:
        session.get_one(Order, 42).total += 1
        background.add_task(other_holder.start)
        background.add_task(bank.locks.exclusive("0")(lambda: None))

    earlier = bank.locks.lock("0", in_transaction=True).acquire()
    other_holder = threading.Thread(target=bank.locks.exclusive("a")(earlier.release))
    assert TestClient(bank.app).post("/").status_code == 200
    assert bank.total() == 1
    assert "'a' ends before its commit to avoid a deadlock" in caplog.text


@pytest.mark.filterwarnings("ignore:this wait blocks the event loop")
def test_a_blocking_dependency_gets_a_warning_if_it_holds_its_lock_over_the_endpoint(
    bank: Bank, caplog: pytest.LogCaptureFixture
) -> None:
    locks = bank.locks

    def block() -> Iterator[None]:
        with locks.lock("a"):
            yield

    def acquired() -> Iterator[None]:
        lease = locks.lock("a", wait=5).acquire()
        yield
        lease.release()

    def wrapped() -> Iterator[None]:
        with contextlib.contextmanager(block)():
            yield

    def delegating() -> Iterator[None]:
        yield from block()

    def checking(order: int = 42) -> Iterator[None]:
        lease = locks.lock("a").acquire()
        if order != 42:
            lease.release()
            raise LookupError
        yield
        lease.release()

    def with_other_block() -> Iterator[None]:
        lease, other = locks.lock("a").acquire(), contextlib.nullcontext()
        with other:
            pass
        yield
        lease.release()

    async def on_the_loop() -> AsyncIterator[None]:
        with locks.lock("a", wait=5):
            yield

    async def on_the_loop_without_waiters() -> AsyncIterator[None]:
        with locks.lock("a", wait=0):
            yield

    def brief() -> Iterator[None]:
        for _ in block():
            pass
        with locks.lock("a").acquire():
            pass
        lease = locks.lock("a").acquire()
        with lease:
            pass
        yield

    def also_brief() -> Iterator[None]:
        with locks.lock("a"):
            pass
        lease = locks.lock("a").acquire()
        lease.release()
        with contextlib.contextmanager(block)():
            pass
        yield
        with locks.lock("a"):
            pass

    def without_waiters() -> Iterator[None]:
        with locks.lock("a", wait=0, in_transaction=True):
            yield

    def is_warned_of(dependency: Any) -> bool:
        log_once.cache_clear()
        caplog.clear()
        bank.app.post(f"/{dependency.__name__}", dependencies=[Depends(dependency)])(lambda: None)
        assert TestClient(bank.app).post(f"/{dependency.__name__}").status_code == 200
        return "a request holds a blocking lock" in caplog.text

    harmful = [
        block,
        acquired,
        wrapped,
        delegating,
        checking,
        with_other_block,
        on_the_loop,
        bank.helped,
        bank.threaded,
    ]
    harmless = [brief, also_brief, without_waiters, on_the_loop_without_waiters]
    assert list(filter(is_warned_of, [*harmful, *harmless])) == harmful
    assert not locks.states()

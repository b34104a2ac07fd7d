"""No request gets 200 and then loses its write: on uvicorn and PostgreSQL, with sessions that commit afterwards."""

import asyncio
import contextlib
import itertools
import time
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Annotated, Any

import anyio
import pytest
import sqlalchemy as sa
from conftest import Servers
from fastapi import BackgroundTasks, Depends, FastAPI, Request
from fastapi.responses import StreamingResponse
from sqlalchemy import orm
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from web import request, serving

import fencepost
from fencepost.testing import MemoryStore

REQUESTS = 6


class Base(orm.DeclarativeBase):
    pass


class Counter(Base):
    __tablename__ = "answered_requests"
    id: orm.Mapped[int] = orm.mapped_column(primary_key=True)
    count: orm.Mapped[int]


def add(session: Any) -> None:
    """Loses an update unless its lock lasts until the commit."""
    if isinstance(session, orm.Session):
        session.get_one(Counter, 1).count += 1
    else:
        session.execute(sa.update(Counter).values(count=session.scalar(sa.select(Counter.count)) + 1))


class Site:
    def __init__(self, locks: fencepost.Locks, address: sa.URL) -> None:
        self.locks = locks
        self.engine = sa.create_engine(address.set(drivername="postgresql+psycopg"), pool_size=REQUESTS)
        self.async_engine = create_async_engine(address.set(drivername="postgresql+asyncpg"), pool_size=REQUESTS)
        self.app = FastAPI()
        self.errors: list[BaseException] = []
        self.ended = 0
        self.inside = 0
        self.tasks: list[asyncio.Future[None]] = []

    # The sessions.

    def blocking(self) -> Iterator[orm.Session]:
        with orm.Session(self.engine) as session:
            yield session
            session.commit()

    async def awaited(self) -> AsyncIterator[AsyncSession]:
        async with AsyncSession(self.async_engine) as session, session.begin():
            yield session
            await asyncio.sleep(0.01)

    async def connection(self) -> AsyncIterator[Any]:
        async with self.async_engine.begin() as connection:
            yield connection

    def of_middleware(self, request: Request) -> Any:
        return request.state.session

    async def commit_after(self, request: Request, call_next: Any) -> Any:
        async with contextlib.asynccontextmanager(self.awaited)() as request.state.session:
            return await call_next(request)

    # The locks.

    async def block(self) -> AsyncIterator[None]:
        async with self.locks.aio.lock("a", wait=20):
            yield

    async def wait_for(self) -> AsyncIterator[None]:
        lease = await asyncio.wait_for(asyncio.ensure_future(self.locks.aio.lock("a").acquire()), 20)
        try:
            yield
        finally:
            await lease.release()

    def thread(self) -> Iterator[None]:
        with self.locks.lock("a", wait=20).acquire():
            yield

    def lock_in(self, place: str, form: str) -> list[Any]:
        lock = getattr(self, form)

        async def around_call_next(request: Request, call_next: Any) -> Any:
            async with contextlib.asynccontextmanager(lock)():
                return await call_next(request)

        def raw(app: Any) -> Any:
            async def around(scope: Any, receive: Any, send: Any) -> None:
                async with contextlib.asynccontextmanager(lock)():
                    await app(scope, receive, send)

            return around

        if place == "http":
            self.app.middleware("http")(around_call_next)
        elif place == "asgi":
            self.app.add_middleware(raw)
        return [Depends(lock, scope=place)] if place in ("request", "function") else []  # type: ignore[arg-type]

    # The background tasks, each of which takes the lock and adds two.

    async def add_locked(self, session: Any) -> None:
        async with self.locks.aio.lock("a", wait=20):
            self.inside += 1
            await (session.run_sync(add) if hasattr(session, "run_sync") else asyncio.to_thread(add, session))
            assert self.inside == 1
            self.inside -= 1

    def in_thread(self, session: Any) -> None:
        for _ in range(2):
            with self.locks.lock("a", wait=20):
                add(session)

    async def gathered(self, session: Any) -> None:
        await asyncio.gather(self.add_locked(session), self.add_locked(session))

    async def grouped(self, session: Any) -> None:
        async with anyio.create_task_group() as group:
            for _ in range(2):
                group.start_soon(self.add_locked, session)

    async def detached(self, _session: Any) -> None:
        async def run() -> None:
            async with AsyncSession(self.async_engine) as session, session.begin():
                await self.gathered(session)

        self.tasks.append(asyncio.ensure_future(run()))
        await asyncio.sleep(0.02)

    async def watched(self, scope: Any, receive: Any, send: Any) -> None:
        if scope["type"] == "http":
            try:
                await self.app(scope, receive, send)
            except Exception as error:
                self.errors.append(error)
            self.ended += 1

    async def serve(self, requests: int) -> list[bytes]:
        async def status(port: int) -> bytes:
            async with request(port, "POST /") as response:
                return (await response.read()).split()[1]

        async def app(scope: Any, receive: Any, send: Any) -> None:
            await self.watched(scope, receive, send)

        async with serving(app) as port:
            statuses = await asyncio.gather(*(status(port) for _ in range(requests)))
        await asyncio.gather(*self.tasks)
        await self.async_engine.dispose()
        return statuses

    def expect(self, writes_each: int, requests: int = REQUESTS) -> None:
        statuses = asyncio.run(self.serve(requests))
        assert (self.errors, statuses, self.ended) == ([], [b"200"] * requests, requests)
        with self.engine.connect() as connection:
            assert connection.scalar(sa.select(Counter.count)) == requests * writes_each
        assert not self.locks.states()


@pytest.fixture
def site(servers: Servers, redis_locks: fencepost.Locks) -> Iterator[Site]:
    site = Site(redis_locks, sa.make_url(servers["postgres"].url).set(query={}))
    with site.engine.begin() as connection:
        Base.metadata.create_all(connection)
        connection.execute(sa.insert(Counter).values(id=1, count=0))
    yield site
    Base.metadata.drop_all(site.engine)
    site.engine.dispose()


PLACES = ["request", "function", "http", "asgi"]
CASES = [
    *itertools.product(PLACES, ["block", "wait_for"], ["blocking"], [None, "in_thread"]),
    *itertools.product(PLACES, ["block", "wait_for"], ["awaited"], [None, "gathered"]),
    *itertools.product(PLACES, ["block"], ["awaited"], ["grouped", "detached"]),
    *itertools.product(PLACES, ["block"], ["connection"], ["gathered"]),
    *itertools.product(["request", "function"], ["thread"], ["blocking"], [None, "in_thread"]),
    *itertools.product(["function", "http", "endpoint"], ["block"], ["of_middleware"], [None]),
    *itertools.product(["endpoint"], ["block"], ["awaited"], [None, "gathered", "grouped"]),
]


@pytest.mark.parametrize(("place", "form", "kind", "task"), CASES)
def test_each_answered_write_is_stored(site: Site, place: str, form: str, kind: str, task: Any) -> None:
    given = Annotated[Any, Depends(getattr(site, kind))]

    def blocking(session: given, background: BackgroundTasks) -> None:
        add(session)
        if task:
            background.add_task(getattr(site, task), session)

    async def awaited(session: given, background: BackgroundTasks) -> None:
        adding = site.add_locked(session) if place == "endpoint" else session.run_sync(add)
        await (asyncio.wait_for(adding, 20) if place == "endpoint" else adding)
        if task:
            background.add_task(getattr(site, task), session)

    # The session comes first, so that it ends after the lock.
    dependencies = [Depends(getattr(site, kind)), *site.lock_in(place, form)]
    if kind == "of_middleware":
        site.app.middleware("http")(site.commit_after)
    site.app.post("/", dependencies=dependencies)(blocking if kind == "blocking" else awaited)

    site.expect(3 if task else 1)


@pytest.mark.parametrize("place", ["endpoint", "function"])
@pytest.mark.parametrize("kind", ["blocking", "awaited"])
def test_a_stream_enters_the_kept_lock_of_its_request(site: Site, place: str, kind: str) -> None:
    async def awaited(session: Any) -> AsyncIterator[str]:
        await site.add_locked(session)
        yield "."

    def blocking(session: Any) -> Iterator[str]:
        with site.locks.lock("a", wait=20):
            add(session)
        yield "."

    async def endpoint(session: Annotated[Any, Depends(getattr(site, kind))]) -> StreamingResponse:
        if place == "endpoint":
            await site.add_locked(session)
        else:
            await (asyncio.to_thread(add, session) if kind == "blocking" else session.run_sync(add))
        return StreamingResponse((blocking if kind == "blocking" else awaited)(session))

    site.app.post("/", dependencies=site.lock_in(place, "block"))(endpoint)
    site.expect(2)


@pytest.mark.parametrize("place", ["request", "function"])
def test_a_background_task_that_needs_more_locks_undoes_no_write(site: Site, place: str) -> None:
    async def both() -> None:
        async with site.locks.aio.several(["a", "b"], wait=20):
            pass

    async def endpoint(session: Annotated[Any, Depends(site.awaited)], background: BackgroundTasks) -> None:
        await session.execute(sa.update(Counter).values(count=Counter.count + 1))
        background.add_task(both)

    site.app.post("/", dependencies=[Depends(site.awaited), *site.lock_in(place, "block")])(endpoint)
    site.expect(1, requests=1)


def test_the_loss_of_a_key_after_the_response_undoes_no_write(
    fencepost_store: MemoryStore, site: Site, caplog: pytest.LogCaptureFixture
) -> None:
    async def endpoint(session: Annotated[Any, Depends(site.awaited)], background: BackgroundTasks) -> None:
        await site.locks.aio.once("a", lambda: session.run_sync(add))
        background.add_task(fencepost_store.end_lease, "once/a")

    site.app.post("/")(endpoint)
    site.expect(1, requests=1)
    assert "so it still commits" in caplog.text


@pytest.mark.parametrize("way", ["run_in_executor", "submit"])
def test_a_write_in_a_pools_thread_is_stored(site: Site, way: str) -> None:
    given = Annotated[Any, Depends(site.blocking)]

    async def awaited(session: given) -> None:
        async with site.locks.aio.lock("a", wait=20):
            await asyncio.get_running_loop().run_in_executor(None, add, session)

    def blocking(session: given) -> None:
        with ThreadPoolExecutor() as pool, site.locks.lock("a", wait=20):
            pool.submit(add, session).result()

    sa.event.listen(site.engine, "commit", lambda _: time.sleep(0.05))  # the next holder would read before it
    site.app.post("/")(blocking if way == "submit" else awaited)
    statuses = asyncio.run(site.serve(REQUESTS))
    assert (site.errors, statuses) == ([], [b"200"] * REQUESTS)
    with site.engine.connect() as connection:
        assert connection.scalar(sa.select(Counter.count)) == REQUESTS

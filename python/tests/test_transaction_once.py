"""What the shared cases of `transaction_once` leave to Python: waits, tasks, and the state of the ORMs."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import hashlib
import math
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from decimal import Decimal
from typing import Any

import anyio
import asyncpg  # type: ignore[import-untyped]
import psycopg
import psycopg2
import pytest
import sqlalchemy as sa
from conftest import recipe, run, until
from django.core.management import call_command
from django.db import migrations, models, transaction
from django.db.migrations.state import ProjectState
from once_callers import ASYNC, BLOCKING, Caller, Rollback, async_transaction, transact
from shops import Shop
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column
from test_database_cases import TABLE, Thrown, query, query_set
from test_database_cases import bank as bank
from test_once_cases import other as other
from typing_extensions import assert_type

import fencepost
import fencepost.django
import fencepost.sqlalchemy
from fencepost import _native, sql
from fencepost._once.payloads import bytes_or_json, fingerprint
from fencepost.django.management.commands import flush
from fencepost.testing import MemoryStore


class Base(DeclarativeBase):
    pass


class Entry(Base):
    __tablename__ = "ledger"
    entry: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)


class Order(Base):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)
    total: Mapped[int]


def entries(other: Any) -> str:
    return str(other.execute(TABLE["entries"]).fetchone()[0])


@pytest.mark.parametrize("commits", [False, True])
@pytest.mark.parametrize("library", [*BLOCKING, *ASYNC])
def test_a_duplicate_waits_for_the_outcome_of_the_first(bank: str, other: Any, library: str, commits: bool) -> None:
    results = []

    def duplicate(caller: Caller) -> None:
        results.append(caller.once("k", lambda: "second", wait=60))

    with ThreadPoolExecutor() as threads, psycopg.connect(bank) as first:
        sql.transaction_once(first, "k", lambda: "first")
        waiting = threads.submit(transact, bank, library, duplicate)
        until(lambda: waiting.done() or other.execute("SELECT FROM pg_locks WHERE NOT granted").fetchall())
        first.commit() if commits else first.rollback()
        waiting.result()
    assert results == ["first" if commits else "second"]


@pytest.mark.parametrize("library", ASYNC)
def test_gathered_calls_take_turns(bank: str, other: Any, library: str) -> None:
    async def main() -> None:
        async with async_transaction(bank, library) as (once, execute):

            async def work(number: int) -> int:
                await execute(f"INSERT INTO ledger VALUES ({number})")
                await asyncio.sleep(0.01)
                if number % 2:
                    raise Thrown
                return number

            def call(number: int) -> Any:
                return once(f"k{number}", functools.partial(work, number))

            found = await asyncio.gather(*map(call, [0, 1, 2, 0]), return_exceptions=True)
            assert [type(each) if isinstance(each, Exception) else each for each in found] == [0, Thrown, 2, 0]
            assert await once("outer", lambda: asyncio.gather(call(4), call(6))) == [4, 6]
            with pytest.raises(Thrown):  # the call for 8 goes on after `gather` has raised
                await once("failing", lambda: asyncio.gather(call(7), call(8)))

    asyncio.run(asyncio.wait_for(main(), 60))
    assert entries(other) == "0 2 4 6"


@pytest.mark.parametrize("library", ASYNC)
def test_the_other_steps_of_a_failed_gather_leave_no_writes(
    bank: str, other: Any, library: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("fencepost._sql.once_steps._GATHER_SECONDS", 1, raising=False)

    async def main() -> None:
        async with async_transaction(bank, library) as (once, execute):
            steps: list[asyncio.Future[Any]] = []

            async def write() -> None:
                await asyncio.sleep(0.3)
                await execute("INSERT INTO ledger VALUES (1)")

            async def fail() -> None:
                raise Thrown

            async def work() -> None:
                steps.extend(map(asyncio.ensure_future, [write(), asyncio.Event().wait(), asyncio.sleep(60)]))
                await asyncio.gather(fail(), *steps[:2])

            with pytest.raises(Thrown):
                await once("k", work)
            await asyncio.wait(steps[:1])
            assert not steps[2].done(), "a task that the work has only started goes on"
            await execute("INSERT INTO ledger VALUES (2)")

    asyncio.run(asyncio.wait_for(main(), 60))
    assert entries(other) == "2"


@pytest.mark.parametrize("library", ASYNC)
def test_cancelled_work_leaves_no_writes(bank: str, other: Any, library: str) -> None:
    async def main() -> None:
        async with async_transaction(bank, library) as (once, execute):

            async def work() -> None:
                await execute("INSERT INTO ledger VALUES (1)")
                scope.cancel()  # AnyIO also cancels each later `await`
                await asyncio.sleep(60)

            with anyio.CancelScope() as scope:
                await once("k", work)
            await execute("INSERT INTO ledger VALUES (2)")
            assert await once("k", lambda: asyncio.sleep(0, "second")) == "second"

    asyncio.run(main())
    assert entries(other) == "2"


@pytest.mark.parametrize("end", ["COMMIT", "ROLLBACK"])
@pytest.mark.parametrize("library", [*BLOCKING, *ASYNC])
def test_work_that_ends_the_transaction_is_not_done_twice(bank: str, other: Any, library: str, end: str) -> None:
    def first(caller: Caller) -> None:
        with pytest.raises(fencepost.Invalid, match="has ended the transaction"):
            caller.once("k", lambda: [caller.execute(each) for each in ("INSERT INTO ledger VALUES (1)", end)] and 1)
        raise Rollback

    transact(bank, library, first)
    with pytest.raises(fencepost.NoResult) if end == "COMMIT" else contextlib.nullcontext(), other.transaction():
        sql.transaction_once(other, "k", lambda: other.execute("INSERT INTO ledger VALUES (2)").rowcount)
    assert entries(other) == ("1" if end == "COMMIT" else "2")


def test_a_session_drops_the_objects_of_failed_work_and_keeps_the_others(bank: str, other: Any) -> None:
    def throw() -> None:
        raise Thrown

    def swallow_failed_flush() -> None:
        session.add(Entry(entry=2**40))
        with pytest.raises(sa.exc.DBAPIError):
            session.flush()

    def work(end: Any) -> None:
        session.add(Entry(entry=2))
        end()

    with Session(Shop(bank).engine) as session:
        session.add(Entry(entry=1))
        ends = [(throw, None), (session.commit, "cannot commit"), (swallow_failed_flush, "was aborted")]
        for end, words in ends:
            with pytest.raises((Thrown, fencepost.Invalid), match=words):
                fencepost.sqlalchemy.transaction_once(session, "k", functools.partial(work, end))
        with pytest.raises(StopIteration):
            fencepost.sqlalchemy.transaction_once(session, "k", functools.partial(work, iter([]).__next__))
        assert entries(other) == ""

        def add() -> Decimal:
            with session.begin_nested():
                session.add(Entry(entry=3))
            return Decimal("1.10")

        for _ in range(2):
            price = fencepost.sqlalchemy.transaction_once(session, "k", add, codec=(str, Decimal))
            assert assert_type(price, Decimal) == Decimal("1.10")
        session.commit()
    assert entries(other) == "1 3"


def test_django_drops_the_hooks_of_failed_work_and_flushes_the_keys(bank: str, other: Any) -> None:
    hooks: list[str] = []

    def work(name: str) -> str:
        transaction.on_commit(lambda: hooks.append(name))
        if name == "failed":
            raise Thrown
        return name

    with Shop(bank).django():
        fencepost.django.create_once_table()
        with transaction.atomic():
            with pytest.raises(Thrown):
                fencepost.django.transaction_once("k", lambda: work("failed"))
            for name in ("done", "repeated"):
                assert fencepost.django.transaction_once("k", functools.partial(work, name)) == "done"
        assert hooks == ["done"]
        call_command(flush.Command(), interactive=False, inhibit_post_migrate=True, skip_checks=True)
    assert not other.execute(TABLE["fingerprint"]).fetchall()


@pytest.mark.parametrize("library", ["django", "sqlalchemy"])
def test_inside_fenced_it_takes_the_place_of_once(
    bank: str, other: Any, fencepost_store: MemoryStore, library: str
) -> None:
    locks, after_commit = fencepost_store.locks, []

    def place(number: int, *, is_lost: bool = False) -> object:
        with Shop(bank).django() as connection, Session(Shop(bank).engine) as session:
            if library == "django":
                block = fencepost.django.fenced(locks.lock("a"), query_set("accounts", {"id": 1}))
                caller = Caller(fencepost.django.transaction_once, connection.cursor().execute)
            else:
                block = fencepost.sqlalchemy.fenced(session, locks.lock("a"), query("accounts", {"id": 1}))
                once = functools.partial(fencepost.sqlalchemy.transaction_once, session)
                caller = Caller(once, lambda statement: session.execute(sa.text(statement)))

            def work() -> int:
                caller.execute(f"UPDATE accounts SET balance = balance - {number} WHERE id = 1")
                return number

            with block:
                with pytest.raises(fencepost.Invalid, match="use `transaction_once`"):
                    locks.once("mail", pytest.fail)
                assert locks.once("file", lambda: 1, in_transaction=True) == 1
                if library == "django":
                    transaction.on_commit(lambda: after_commit.append(locks.once("mail", lambda: "sent")))
                result = caller.once("k", work)
                if is_lost:
                    fencepost_store.end_lease("a")
            return result

    with pytest.raises(fencepost.Lost):
        place(1, is_lost=True)
    assert [place(2), place(3)] == [2, 2]
    assert other.execute(TABLE["state"]).fetchone() == ("1=98 2=100 ledger=0",)
    assert after_commit == ["sent"] * 2 * (library == "django")


def test_hosts_can_create_the_table_together_and_old_keys_leave_it(bank: str, other: Any) -> None:
    table, start = "public.Own-Keys", threading.Barrier(4)

    def blocking(connect: Any) -> None:
        with contextlib.closing(connect(bank)) as connection:
            start.wait(60)
            sql.create_once_table(connection, table)
            assert not connection.info.transaction_status

    async def with_asyncpg() -> None:
        connection = await asyncpg.connect(bank)
        start.wait(60)
        await sql.create_once_table_async(connection, table)
        await connection.close()

    def with_pg8000() -> None:
        engine = sa.create_engine(Shop(bank).engine.url.set(drivername="postgresql+pg8000"), poolclass=sa.NullPool)
        start.wait(60)
        fencepost.sqlalchemy.create_once_table(Session(engine), table)

    with ThreadPoolExecutor(4) as threads:
        hosts = [threads.submit(blocking, connect) for connect in (psycopg.connect, psycopg2.connect)]
        for host in [*hosts, threads.submit(asyncio.run, with_asyncpg()), threads.submit(with_pg8000)]:
            host.result()

    for library in ("psycopg", "django", "session+pg8000", "asyncpg"):
        other.execute("""INSERT INTO "Own-Keys" VALUES ('old', NULL, '1', now() - interval '1 h')""")

        def call_often(caller: Caller, library: str = library) -> None:
            for number in range(2000):  # one call in 32 cleans
                caller.once(f"{library}/{number}", int, table=table)
                if not caller.value("""SELECT count(*) FROM "Own-Keys" WHERE key = 'old'"""):
                    break

        transact(bank, library, call_often)
        assert not other.execute("""SELECT FROM "Own-Keys" WHERE key = 'old'""").fetchall()


@pytest.mark.parametrize(
    "title", ["Run work once in a transaction", "Place an order with Django", "Place an order with SQLAlchemy"]
)
def test_the_recipes_of_the_manual(bank: str, other: Any, title: str) -> None:
    other.execute("DROP TABLE IF EXISTS orders; CREATE TABLE orders (id serial, total int)")
    shop = Shop(bank)
    names = {"connection": other, "Session": Session, "engine": shop.engine, "transaction": transaction, "Order": Order}

    def place(account: int) -> Any:
        return run(recipe(title), account=account, sent_key="a", total=30, **names)["order_id"]

    with shop.django():
        if "Django" in title:
            state = ProjectState()
            fields: Any = [("id", models.AutoField(primary_key=True)), ("total", models.IntegerField())]
            migrations.CreateModel("Order", fields, {"db_table": "orders"}).state_forwards("shop", state)
            names["Order"] = state.apps.get_model("shop.Order")
        assert [place(7), place(7), place(8)] == [1, 1, 2]
    assert other.execute("SELECT total FROM orders").fetchall() == [(30,), (30,)]


@pytest.mark.quick
@pytest.mark.usefixtures("fencepost_store")
@pytest.mark.parametrize("keep_for", [0, 0.001, "366d", timedelta(days=366)])
def test_keep_for_has_the_limits_of_once(keep_for: float | str | timedelta) -> None:
    with Session(sa.create_engine("sqlite://")) as session:
        fencepost.sqlalchemy.create_once_table(session)
        with pytest.raises(fencepost.Invalid, match="between 10 ms and 365 days"):
            fencepost.sqlalchemy.transaction_once(session, "k", lambda: 1, keep_for=keep_for)


@pytest.mark.parametrize("library", [*BLOCKING, *ASYNC])
def test_a_key_is_kept_for_a_day_or_for_good(bank: str, other: Any, library: str) -> None:
    def body(caller: Caller) -> None:
        for key, keep_for in {"a": None, "b": math.inf, "c": timedelta.max}.items():
            assert [caller.once(key, work, keep_for=keep_for) for work in (int, pytest.fail)] == [0, 0]

    transact(bank, library, body)
    hours = "round(extract(epoch FROM kept_until) / 3600 - extract(epoch FROM now()) / 3600)"
    kept = other.execute(f"SELECT {hours} FROM fencepost_requests WHERE key IN ('a', 'b', 'c') ORDER BY key")
    assert [float(each) for (each,) in kept] == [24, math.inf, math.inf]


@pytest.mark.parametrize("stored", [b"done", b"\xff", b""])
def test_a_stored_result_that_is_not_json_counts_as_not_kept(other: Any, stored: bytes) -> None:
    other.execute("INSERT INTO fencepost_requests VALUES ('k', NULL, %s, 'infinity')", [stored])
    with other.transaction(), pytest.raises(fencepost.NoResult) as refusal:
        sql.transaction_once(other, "k", pytest.fail)
    assert refusal.value.http_status == 410


def test_a_repeat_gets_its_result_from_a_connection_without_an_encoding(other: Any) -> None:
    other.execute("SET client_encoding = SQL_ASCII")  # as in a database with that encoding
    with other.transaction():
        assert [sql.transaction_once(other, "k", work) for work in (lambda: 7, pytest.fail)] == [7, 7]


@pytest.mark.quick
def test_a_file_in_a_payload_is_hashed_without_being_parsed(monkeypatch: pytest.MonkeyPatch) -> None:
    payload_bytes, lengths = _native.payload_bytes, []

    def measuring(json: str) -> bytes | None:
        lengths.append(len(json))
        return payload_bytes(json)

    monkeypatch.setattr(_native, "payload_bytes", measuring)
    file = bytes(range(256)) * 100
    for payload in ({"z": file, "a": [bytearray(b"?"), b"", 1.0, memoryview(file)[::2]]}, [{b"b", b"\xff", "c"}]):
        assert fingerprint(payload) == hashlib.sha256(payload_bytes(str(bytes_or_json(payload))) or b"").digest()
    assert max(lengths) < 1000


def test_a_cursor_is_refused_with_the_line_to_write(other: Any) -> None:
    with pytest.raises(fencepost.Unsupported, match=r"pass `cursor\.connection`"):
        sql.transaction_once(other.cursor(), "k", lambda: pytest.fail("the work has run"))

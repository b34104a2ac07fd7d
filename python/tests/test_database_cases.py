"""The cases that all four languages pass on PostgreSQL. `tests/database-cases/README.md` explains their format."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import socket
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import django.db
import psycopg
import psycopg2
import pytest
import sqlalchemy as sa
from conftest import Servers, until
from django.db import migrations, models, transaction
from django.db.migrations.state import ProjectState
from shops import Shop
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

import fencepost
import fencepost.django
import fencepost.sqlalchemy
from fencepost import sql
from fencepost.testing import MemoryStore

TABLE = json.loads((Path(__file__).parents[2] / "tests/database-cases/cases.json").read_text())
OPEN = "INSERT INTO ledger VALUES (2)"
INVALID = {
    "belongs to the lock": "wrong_lock",
    "late write": "not_strict",
    "transaction is open": "open_transaction",
    "the open transaction": "open_transaction",
    "was aborted": "aborted",
    "a retry will not help": "foreign_fence",
    "the block has not run": "invalid",
    "nothing is written": "invalid",
}
Case = dict[str, Any]


class Thrown(Exception):
    pass


@pytest.fixture(scope="module")
def bank(servers: Servers) -> Iterator[str]:
    with psycopg.connect(servers["postgres"].url, autocommit=True) as admin:
        admin.execute("CREATE DATABASE cases")
        url = sa.make_url(servers["postgres"].url).set(database="cases").render_as_string(hide_password=False)
        strict = [statement for name in TABLE["strict"] for statement in sql.install_statements("postgresql", name)]
        Shop(url).execute(*TABLE["schema"], *strict)
        Shop(url).execute(*TABLE["fill"])
        yield url
        admin.execute("DROP DATABASE cases WITH (FORCE)")


@contextlib.contextmanager
def reading_few_rows(other: Any) -> Iterator[None]:
    """Fails if the block has scanned a filled table. It ends all sessions but this one."""

    def rows_read() -> int:
        other.execute(TABLE["end_sessions"])
        return int(other.execute(TABLE["rows_read"]).fetchone()[0])

    before = rows_read()
    yield
    assert rows_read() - before < TABLE["max_rows_read"]


class Play:
    """One case. Each `with_…` method makes the call with one library."""

    def __init__(self, case: Case, url: str, other: Any, store: MemoryStore) -> None:
        self.case = case
        self.shop = Shop(url)
        self.other = other
        self.store = store
        self.is_open = case.get("given") == "open_transaction"
        self.missing_ok = any(row.get("missing_ok") for row in case["rows"])
        self.socket = -1
        self.lease: fencepost.Lease | None = None
        self.left_in_session = ""

    def request(self, locks: Any, wait: float) -> Any:
        names = self.case["locks"]
        return locks.lock(names[0], wait=wait) if len(names) == 1 else locks.several(names, wait=wait)

    def arguments(self, locks: Any, named: Callable[[str, dict[str, Any]], Any], setup: Any) -> dict[str, Any]:
        names = self.case["locks"]
        rows = {row["lock"]: named(row["table"], row["key"]) for row in self.case["rows"]}
        wait = self.case.get("wait_ms", 0) / 1000
        return {
            "lease": self.lease or self.request(locks, wait),
            "rows": rows[names[0]] if len(names) == 1 else rows,
            "wait": wait if self.lease else None,
            "missing_ok": self.missing_ok,
            "setup": setup if "setup" in self.case else None,
        }

    def set_up_cursor(self, cursor: Any) -> None:
        cursor.execute(self.case["setup"])

    def set_up_session(self, session: Any) -> Any:
        return session.execute(sa.text(self.case["setup"]))

    def look_at_session(self, cursor: Callable[[], Any]) -> None:
        """The cases with `during_commit` can end the session."""
        if "during_commit" not in self.case:
            opened = cursor()
            opened.execute(TABLE["left_in_session"])
            (self.left_in_session,) = opened.fetchone()

    def work(self, execute: Callable[[str], object]) -> None:
        for step in self.case["work"]:
            ((kind, argument),) = step.items()
            if kind == "throw":
                raise Thrown
            if kind == "swallow":
                with pytest.raises((psycopg.Error, psycopg2.Error, sa.exc.DBAPIError, django.db.Error)):
                    execute(argument)
            else:
                {"sql": execute, "other": self.other.execute, "end_lease": self.store.end_lease}[kind](argument)

    def with_psycopg(self, connect: Callable[[str], Any] = psycopg.connect) -> None:
        with contextlib.closing(connect(self.shop.url)) as connection, contextlib.ExitStack() as afterwards:
            afterwards.callback(self.look_at_session, connection.cursor)
            self.socket = connection.fileno()
            if self.is_open:
                connection.cursor().execute(OPEN)
            arguments = self.arguments(self.store.locks, lambda table, key: sql.Rows(table, **key), self.set_up_cursor)
            with sql.fenced(connection, **arguments) as cursor:
                self.work(cursor.execute)

    def with_psycopg2(self) -> None:
        self.with_psycopg(psycopg2.connect)

    def in_session(self, session: Session) -> None:
        driver: Any = session.connection().connection.driver_connection
        self.socket = (driver if hasattr(driver, "fileno") else driver._transport.get_extra_info("socket")).fileno()
        self.work(lambda statement: session.execute(sa.text(statement)))

    def with_sqlalchemy(self) -> None:
        engine = sa.create_engine(self.shop.engine.url, poolclass=sa.StaticPool)
        with contextlib.ExitStack() as afterwards, Session(engine) as session:
            afterwards.callback(engine.dispose)
            afterwards.callback(self.look_at_session, lambda: engine.raw_connection().cursor())
            if self.is_open:
                session.execute(sa.text(OPEN))
            arguments = self.arguments(self.store.locks, query, self.set_up_session)
            with fencepost.sqlalchemy.fenced(session, **arguments):
                self.in_session(session)

    def with_asyncio(self) -> None:
        async def call() -> None:
            address = self.shop.engine.url.set(drivername="postgresql+asyncpg")
            async with AsyncSession(create_async_engine(address, poolclass=sa.NullPool)) as session:
                if self.is_open:
                    await session.execute(sa.text(OPEN))
                arguments = self.arguments(self.store.locks.aio, query, self.set_up_session)
                async with fencepost.sqlalchemy.fenced_async(session, **arguments):
                    await session.run_sync(self.in_session)

        asyncio.run(call())

    def with_django(self) -> None:
        with self.shop.django() as connection, transaction.atomic() if self.is_open else contextlib.nullcontext():
            if self.is_open:
                connection.cursor().execute(OPEN)
            with fencepost.django.fenced(**self.arguments(self.store.locks, query_set, self.set_up_cursor)):
                self.socket = connection.connection.fileno()
                self.work(connection.cursor().execute)

    def unblock_after_warning(self, log: pytest.LogCaptureFixture) -> None:
        try:
            until(lambda: "is waiting" in log.text)
        finally:
            self.other.execute("ROLLBACK")

    def disturb_commit(self) -> None:
        try:
            until(lambda: self.other.execute(TABLE["at_gate"]).fetchone())
            event = self.case["during_commit"]
            if event == "end_lease":
                self.store.end_lease(self.case["locks"][0])
            elif event == "cut_connection":
                with socket.socket(fileno=os.dup(self.socket)) as copy:
                    copy.shutdown(socket.SHUT_RDWR)
            else:
                assert event == "end_session"
                self.other.execute(f"SELECT pg_terminate_backend(pid) FROM ({TABLE['at_gate']}) AS waiting")
                until(lambda: not self.other.execute(TABLE["at_gate"]).fetchone())
            time.sleep(0.2)  # so that the call notices it before the reply comes
        finally:
            self.other.execute(TABLE["open_gate"])


def query(table: str, key: dict[str, Any]) -> Any:
    schema, _, name = table.rpartition(".")
    columns = [sa.Column(column, sa.literal(value).type, primary_key=True) for column, value in key.items()]
    return sa.select(sa.Table(name, sa.MetaData(), *columns, schema=schema or None)).filter_by(**key)


def query_set(table: str, key: dict[str, Any]) -> Any:
    state = ProjectState()
    fields = [("id", models.IntegerField(primary_key=True))]
    migrations.CreateModel("Row", fields, {"db_table": '"{}"'.format(table.replace(".", '"."'))}).state_forwards(
        "bank", state
    )
    return state.apps.get_model("bank.Row").objects.filter(**key)


def outcome(error: Exception) -> str:
    kinds: list[tuple[Any, str]] = [
        (Thrown, "thrown"),
        (fencepost.Stale, "stale"),
        (fencepost.Lost, "lost"),
        (fencepost.Busy, "busy"),
        (fencepost.CommitUnknown, "unknown"),
        (fencepost.MissingRow, "missing_row"),
        ((psycopg.Error, psycopg2.Error, sa.exc.SQLAlchemyError, django.db.Error), "database"),
    ]
    names = [name for kind, name in kinds if isinstance(error, kind)]
    if isinstance(error, fencepost.Invalid):
        names += [name for words, name in INVALID.items() if words in str(error)]
    return names[0] if names else repr(error)


@pytest.mark.parametrize(
    ("library", "case"),
    [
        pytest.param(library, case, id=f"{library}-{case['name']}")
        for library in ("psycopg", "psycopg2", "sqlalchemy", "asyncio", "django")
        for case in TABLE["fenced"]
        if not (library == "django" and '"' in case["rows"][0]["table"])  # Django cannot name such a table
        # An ORM first sends the user's own query for the keys, and that fails in the ORM's own way.
        if library.startswith("psycopg") or "nowhere" not in json.dumps(case["rows"])
    ],
)
def test_fenced(
    bank: str, fencepost_store: MemoryStore, caplog: pytest.LogCaptureFixture, library: str, case: Case
) -> None:
    with psycopg.connect(bank, autocommit=True) as other, reading_few_rows(other), ThreadPoolExecutor() as threads:
        other.execute(";".join(TABLE["reset"]))
        other.execute(case.get("before", "SELECT"))
        play = Play(case, bank, other, fencepost_store)
        with contextlib.ExitStack() as afterwards:
            if case.get("given") == "busy_lock":
                afterwards.enter_context(fencepost_store.locks.lock(case["locks"][0]))
            if case.get("passes_lease"):
                play.lease = afterwards.enter_context(play.request(fencepost_store.locks, 0))
            if "blocker" in case:
                fence = play.lease.fences[case["locks"][0]] if play.lease else 0
                other.execute(f"BEGIN; {case['blocker'].replace('{fence}', str(fence))}")
                afterwards.callback(other.execute, "ROLLBACK")
            if "unblock" in case:
                afterwards.callback(threads.submit(play.unblock_after_warning, caplog).result)
            began = time.monotonic()
            if "during_commit" in case:
                other.execute(TABLE["close_gate"])
                afterwards.callback(threads.submit(play.disturb_commit).result)
            try:
                getattr(play, f"with_{library}")()
                ended = "committed"
            except Exception as error:
                ended = outcome(error)
                if ended not in case["outcome"]:
                    raise
            assert time.monotonic() - began >= case.get("min_ms", 0) / 1000
        assert ended in case["outcome"]
        assert play.left_in_session == ""
        assert other.execute(TABLE["state"]).fetchone() == (case["state"],)
    assert fencepost_store.locks.several(case["locks"], wait=0).acquire().release()


@pytest.mark.parametrize("connect", [psycopg.connect, psycopg2.connect], ids=["psycopg", "psycopg2"])
@pytest.mark.parametrize("case", TABLE["transaction_locks"], ids=lambda case: case["name"])
def test_transaction_locks(bank: str, connect: Callable[[str], Any], case: Case) -> None:
    with psycopg.connect(bank) as other, contextlib.closing(connect(bank)) as connection:
        if "other_holds" in case:
            other.execute(f"SELECT pg_advisory_xact_lock({case['other_holds']})")
        connection.autocommit = True
        cursor = connection.cursor()
        cursor.execute(case["begin"] or "SELECT")
        try:
            sql.transaction_lock(
                connection, case["names"], wait=case["wait_ms"] / 1000, namespace=case.get("namespace")
            )
            ended = "taken"
        except fencepost.Busy as busy:
            ended = "busy" if busy.lock == case["busy"] else repr(busy)
        except fencepost.Invalid as refusal:
            ended = {"no transaction": "outside", "this transacti": "snapshot"}[str(refusal)[:14]]
        cursor.execute(TABLE["held"])
        assert (ended, [key for (key,) in cursor.fetchall()]) == (case["outcome"], case["held"])
        cursor.execute("ROLLBACK")


def test_a_lease_of_the_callers_own_reports_a_loss_after_the_commit_as_applied(
    bank: str, fencepost_store: MemoryStore
) -> None:
    def pay() -> None:
        with psycopg.connect(bank, autocommit=True) as connection, fencepost_store.locks.lock("accounts/1") as lease:
            connection.execute(";".join(TABLE["reset"]))
            with sql.fenced(connection, lease, sql.Rows("accounts", id=1)):
                pass
            fencepost_store.end_lease("accounts/1")

    with pytest.raises(fencepost.Lost) as lost:
        pay()
    assert lost.value.applied


def test_a_loss_that_cancels_a_task_after_its_commit_is_applied(bank: str, fencepost_store: MemoryStore) -> None:
    async def pay() -> None:
        address = Shop(bank).engine.url.set(drivername="postgresql+asyncpg")
        async with (
            fencepost_store.locks.aio.lock("a") as lease,
            AsyncSession(create_async_engine(address, poolclass=sa.NullPool)) as session,
        ):
            async with fencepost.sqlalchemy.fenced_async(session, lease, query("accounts", {"id": 1})):
                pass
            fencepost_store.end_lease("a")
            await asyncio.Event().wait()

    Shop(bank).execute(*TABLE["reset"])
    with pytest.raises(fencepost.Lost) as lost:
        asyncio.run(asyncio.wait_for(pay(), 30))
    assert lost.value.applied


def test_a_loss_cancels_the_work_of_an_asyncio_block(bank: str, fencepost_store: MemoryStore) -> None:
    async def hang() -> None:
        address = Shop(bank).engine.url.set(drivername="postgresql+asyncpg")
        async with (
            AsyncSession(create_async_engine(address, poolclass=sa.NullPool)) as session,
            fencepost.sqlalchemy.fenced_async(
                session, fencepost_store.locks.aio.lock("a"), query("accounts", {"id": 1})
            ),
        ):
            fencepost_store.end_lease("a")
            await asyncio.Event().wait()

    Shop(bank).execute(*TABLE["reset"])
    with pytest.raises(fencepost.Lost):
        asyncio.run(asyncio.wait_for(hang(), 30))


def test_a_failing_hook_is_no_unknown_commit(bank: str, fencepost_store: MemoryStore) -> None:
    def call_broker() -> None:
        raise ConnectionRefusedError

    Shop(bank).execute(*TABLE["reset"])
    block = fencepost.django.fenced(fencepost_store.locks.lock("a"), query_set("accounts", {"id": 1}))
    with Shop(bank).django(), pytest.raises(ConnectionRefusedError), block:
        transaction.on_commit(call_broker)


def test_no_overload_in_the_search_path_is_called(bank: str, fencepost_store: MemoryStore) -> None:
    """Any role that may create objects in a schema of the path can add one that fits better than the server's own."""
    overloads = [
        "concat(bigint, text)",
        "convert_from(bytea, text)",
        "count(int)",
        "format(text, int)",
        "json_agg(name)",
        "joined(bigint, text)",
        "masked(smallint, int)",
    ]
    with psycopg.connect(bank, autocommit=True, options="-c search_path=public,planted") as connection:
        connection.execute(";".join([*TABLE["reset"], "CREATE SCHEMA planted"]))
        for overload in overloads:
            connection.execute(f"CREATE FUNCTION planted.{overload} RETURNS text LANGUAGE plpgsql AS 'BEGIN END'")
        connection.execute("CREATE OPERATOR planted.|| (LEFTARG = bigint, RIGHTARG = text, FUNCTION = joined)")
        connection.execute("CREATE OPERATOR planted.& (LEFTARG = smallint, RIGHTARG = int, FUNCTION = masked)")

        with sql.fenced(connection, fencepost_store.locks.lock("a"), sql.Rows("accounts", id=[1, 2])) as cursor:
            sql.transaction_lock(connection, list("abcde"), wait=1)
            cursor.execute("DELETE FROM accounts WHERE id = 2")
        assert connection.execute("SELECT id FROM accounts WHERE id < 1000").fetchall() == [(1,)]

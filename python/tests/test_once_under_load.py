"""What `transaction_once` costs the server and its neighbours, and what happens when removing expired keys fails."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import itertools
from collections.abc import Iterator
from typing import Any

import asyncpg  # type: ignore[import-untyped]
import psycopg
import pytest
from conftest import need
from once_callers import ASYNC, BLOCKING, DATABASE_ERRORS, AsyncCaller, Caller, Rollback, async_transaction, transact
from sqlalchemy.util import greenlet_spawn
from test_database_cases import Thrown
from test_database_cases import bank as bank
from test_once_cases import other as other
from test_transaction_once import entries
from test_work_endings import throw

from benchmark import transactions
from benchmark.servers import start
from fencepost import sql

TABLE = "pruned_keys"


@pytest.fixture(scope="module")
def with_statistics() -> Iterator[str]:
    need("PostgreSQL")
    with start("postgres") as server:
        with psycopg.connect(server.url) as connection:
            sql.create_once_table(connection)
        yield server.url


@pytest.mark.parametrize("library", [*BLOCKING, *ASYNC])
def test_calls_add_few_entries_to_the_statistics_of_statements(with_statistics: str, library: str) -> None:
    def body(caller: Caller) -> None:
        caller.execute("SELECT pg_stat_statements_reset()")
        for number in range(30):
            for _ in range(2):
                caller.once(f"outer/{number}", functools.partial(caller.once, f"inner/{number}", int), payload=number)
            with pytest.raises(Thrown):
                caller.once("failing", lambda: throw(Thrown()))
        assert caller.value("SELECT count(*) FROM pg_stat_statements") < 25
        assert caller.value("SELECT count(*) FROM pg_locks WHERE locktype = 'transactionid'") == 1, (
            "savepoints are open"
        )
        raise Rollback

    transact(with_statistics, library, body)


def test_a_new_key_takes_two_requests_on_psycopg(with_statistics: str) -> None:
    numbers = itertools.count()

    def place(connection: Any, *_: object) -> None:
        with connection.transaction():
            sql.transaction_once(connection, f"order/{next(numbers)}", int)

    assert transactions.count(with_statistics, place)[0] == 2 + len(["BEGIN", "COMMIT"])


@pytest.mark.parametrize("library", [*BLOCKING, *ASYNC])
def test_neighbouring_keys_do_not_fail_each_other_at_serializable(bank: str, other: Any, library: str) -> None:
    def body(caller: Caller) -> None:
        caller.execute("SET TRANSACTION ISOLATION LEVEL SERIALIZABLE")
        with other.transaction():
            other.execute("SET TRANSACTION ISOLATION LEVEL SERIALIZABLE")
            for number in (1, 3):
                caller.once(f"k{number}", functools.partial(sql.transaction_once, other, f"k{number + 1}", int))

    transact(bank, library, body)


@contextlib.contextmanager
def pruning_that(other: Any, does: str) -> Iterator[None]:
    """Creates a table with an expired key, whose deletion runs this statement."""
    sql.create_once_table(other, TABLE)
    other.execute(f"""
        INSERT INTO {TABLE} VALUES ('old', NULL, '1', now() - interval '1 h');
        CREATE SEQUENCE prunings;
        CREATE FUNCTION disturb() RETURNS trigger LANGUAGE plpgsql
            AS $$ BEGIN PERFORM nextval('prunings'); {does}; RETURN OLD; END $$;
        CREATE TRIGGER disturb BEFORE DELETE ON {TABLE} FOR EACH ROW EXECUTE FUNCTION disturb()""")
    try:
        yield
    finally:
        other.execute(f"DROP TABLE {TABLE}; DROP SEQUENCE prunings; DROP FUNCTION disturb")


def call_until_one_prunes(other: Any, acknowledged: list[str], caller: Caller) -> None:
    while not other.execute("SELECT is_called FROM prunings").fetchone()[0]:
        entry = str(len(acknowledged))
        assert len(acknowledged) < 2000, "no call has pruned"
        caller.once(entry, lambda: caller.execute(f"INSERT INTO ledger VALUES ({entry})") and None, table=TABLE)  # noqa: B023
        acknowledged.append(entry)


@pytest.mark.parametrize("library", [*BLOCKING, *ASYNC])
def test_an_error_while_pruning_fails_no_call(bank: str, other: Any, library: str) -> None:
    acknowledged: list[str] = []
    with pruning_that(other, "PERFORM pg_cancel_backend(pg_backend_pid()), pg_sleep(60)"):
        transact(bank, library, functools.partial(call_until_one_prunes, other, acknowledged))
    assert entries(other).split() == acknowledged


@pytest.mark.parametrize("library", ["asyncpg", "async session+asyncpg"])
def test_the_command_timeout_of_asyncpg_fails_no_call_while_pruning(bank: str, other: Any, library: str) -> None:
    acknowledged: list[str] = []

    async def main() -> None:
        async with async_transaction(bank, library, command_timeout=3) as functions:
            await greenlet_spawn(call_until_one_prunes, other, acknowledged, AsyncCaller(*functions))

    with pruning_that(other, "PERFORM pg_sleep(60)"):
        asyncio.run(main())
    assert entries(other).split() == acknowledged


@pytest.mark.parametrize("library", ["psycopg", "django", "session+psycopg", "asyncpg", "async session+asyncpg"])
def test_a_call_fails_if_its_connection_ends_while_pruning(bank: str, other: Any, library: str) -> None:
    failures = []

    def body(caller: Caller) -> None:
        try:
            call_until_one_prunes(other, [], caller)
        except (*DATABASE_ERRORS, asyncpg.InterfaceError) as error:
            failures.append(error)
        raise Thrown

    ending = pruning_that(other, "PERFORM pg_terminate_backend(pg_backend_pid()), pg_sleep(60)")
    with ending, pytest.raises((Thrown, asyncpg.InterfaceError)):  # asyncpg complains about the rollback
        transact(bank, library, body)
    assert len(failures) == 1

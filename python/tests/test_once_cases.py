"""The cases of `transaction_once` and of nested calls that all four languages pass. See `tests/database-cases`."""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import psycopg
import pytest
from once_callers import ASYNC, BLOCKING, DATABASE_ERRORS, Body, Caller, Rollback, transact, transact_each
from shops import Shop
from test_database_cases import TABLE, Case, Thrown, reading_few_rows
from test_database_cases import bank as bank
from test_work_endings import throw

import fencepost
import fencepost.sqlalchemy
from fencepost import sql
from fencepost.testing import MemoryStore

pytestmark = pytest.mark.filterwarnings("ignore::fencepost.ResultWarning")  # some cases return too much

STATUSES = {409: "busy", 422: "other_payload", 410: "not_kept", 400: "invalid"}
INVALID = {
    "inside its own work": "nested",
    "create_once_table": "no_table",
    "no transaction is open": "outside",
    "caught a database error": "aborted",
    "use `transaction_once`": "refused",
    "the table must be": "invalid",
}


@pytest.fixture
def other(bank: str) -> Iterator[Any]:
    with psycopg.connect(bank, autocommit=True) as connection:
        sql.create_once_table(connection)
        connection.execute(";".join([*TABLE["reset"], TABLE["reset_keys"]]))
        yield connection


def outcome(call: Callable[[], object]) -> tuple[str, object]:
    try:
        return "returned", call()
    except Thrown:
        return "thrown", None
    except DATABASE_ERRORS:
        return "database", None
    except fencepost.Lost:
        return "lost", None
    except fencepost.Error as error:
        named = [name for words, name in INVALID.items() if words in str(error)]
        return (*named, STATUSES.get(error.http_status or 0, repr(error)))[0], None


def check_call(caller: Caller, call: Case) -> None:
    returns = "x" * call["returns_letters"] if "returns_letters" in call else call["returns"]

    def work() -> object:
        for step in call["work"]:
            ((kind, argument),) = step.items()
            if kind == "throw":
                raise Thrown
            with pytest.raises(DATABASE_ERRORS) if kind == "swallow" else contextlib.nullcontext():
                check_call(caller, argument) if kind == "call" else caller.execute(argument)
        return returns

    options = {name: call[name] for name in ("payload", "table") if name in call}
    found = outcome(lambda: caller.once(call["key"], work, wait=call.get("wait_ms", 0) / 1000, **options))
    assert found == (call["outcome"], call.get("result", returns) if call["outcome"] == "returned" else None)


def transactions_of(case: Case) -> list[tuple[Body, bool]]:
    def body(transaction: Case, caller: Caller) -> None:
        if "isolation" in transaction:
            caller.execute(f"SET TRANSACTION ISOLATION LEVEL {transaction['isolation']}")
        for call in transaction["calls"]:
            check_call(caller, call)
        if transaction.get("rollback"):
            raise Rollback

    return [(functools.partial(body, each), each.get("autocommit", False)) for each in case["transactions"]]


@pytest.mark.parametrize("library", [*BLOCKING, *ASYNC])
def test_transaction_once(bank: str, other: Any, library: str) -> None:
    def all_cases() -> Iterator[tuple[Body, bool]]:
        for case in TABLE["transaction_once"]:
            print(case["name"])
            other.execute(";".join([*TABLE["reset"], TABLE["reset_keys"], case.get("before", "SELECT")]))
            yield from transactions_of(case)
            assert other.execute(TABLE["entries"]).fetchone() == (case["entries"],)

    def before_and_after_filling() -> Iterator[tuple[Body, bool]]:
        yield from all_cases()
        other.execute(TABLE["fill_keys"])
        yield from all_cases()

    other.execute(TABLE["empty_keys"])
    with reading_few_rows(other):
        transact_each(bank, library, before_and_after_filling())


@pytest.mark.quick
@pytest.mark.parametrize("library", ["django", "session+pysqlite"])
def test_on_sqlite_it_works_only_in_a_test(tmp_path: Path, library: str) -> None:
    shop = Shop(f"sqlite:///{tmp_path}/shop")
    fencepost.sqlalchemy.create_once_table(shop.engine)
    shop.execute("CREATE TABLE ledger (entry int)")
    with pytest.raises(fencepost.Unsupported, match="a `MemoryStore` lets the call pass"):
        transact(shop.url, library, lambda caller: caller.once("k", pytest.fail))

    # SQLite has no isolation levels, and divides by zero without an error.
    of_postgres = ("before", "isolation", "1 / 0", "autocommit", "public.missing", "bytea_output")
    cases = [case for case in TABLE["transaction_once"] if not any(word in str(case) for word in of_postgres)]
    assert len(cases) > 8
    for case in cases:
        shop.execute("DELETE FROM ledger", "DELETE FROM fencepost_requests")
        with MemoryStore():
            transact_each(shop.url, library, transactions_of(case))
        with shop.engine.connect() as connection:
            entries = connection.exec_driver_sql("SELECT entry FROM ledger ORDER BY entry").scalars()
            assert " ".join(map(str, entries)) == case["entries"], case["name"]


def test_payloads(bank: str, other: Any) -> None:
    for case in TABLE["payloads"]:
        other.execute(TABLE["reset_keys"])
        with other.transaction():
            sql.transaction_once(other, "k", lambda: 1, payload=case["payload"])
        assert other.execute(TABLE["fingerprint"]).fetchone() == (case["fingerprint"],), case["payload"]


@pytest.mark.parametrize("case", TABLE["nesting"], ids=lambda case: "{inner} in {outer}, {event}".format(**case))
def test_nesting(bank: str, other: Any, fencepost_store: MemoryStore, case: Case) -> None:
    locks, runs = fencepost_store.locks, []

    def call(kind: str, name: str, around: Any, work: Callable[[Any], object]) -> object:
        """`around` and the work's argument are the connection of the nearest transaction, or None."""
        if kind == "lock":
            with locks.lock(name):
                return work(around)
        if kind == "once":
            return locks.once(name, lambda: work(around))
        if kind == "leader":
            results = []
            locks.lead(name, lambda _: results.append(work(around)), on_error=throw)
            return results[0]
        if kind == "transaction_once" and around:
            return sql.transaction_once(around, name, lambda: work(around))
        with psycopg.connect(bank) as own:
            if kind == "transaction_once":
                return sql.transaction_once(own, name, lambda: work(own))
            with sql.fenced(own, locks.lock(name), sql.Rows("accounts", id=1 if name == "outer" else 2)):
                return work(own)

    def inner(around: Any) -> int:
        runs.append(1)
        (around or other).execute("INSERT INTO ledger VALUES (%s)", [len(runs)])
        return len(runs)

    def outer(event: str, around: Any) -> object:
        number = call(case["inner"], "inner", around, inner)
        if event == "rollback":
            raise Thrown
        if event == "stall":
            fencepost_store.advance("1m")
        return number

    first, _ = outcome(lambda: call(case["outer"], "outer", None, functools.partial(outer, case["event"])))
    assert first in case["first"]
    retry = outcome(lambda: call(case["outer"], "outer", None, functools.partial(outer, "none")))
    assert retry == (("refused", None) if case["retry"] == "refused" else ("returned", case["retry"]))
    assert other.execute(TABLE["entries"]).fetchone() == (case["entries"],)

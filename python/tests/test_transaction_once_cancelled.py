"""Cancellations and timeouts at chosen moments of `transaction_once`. The sequences reach the others at random."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Awaitable, Callable
from typing import Any

import asyncpg  # type: ignore[import-untyped]
import psycopg
import pytest
from conftest import until
from once_callers import ASYNC, async_transaction
from test_database_cases import Thrown
from test_database_cases import bank as bank
from test_once_cases import other as other
from test_transaction_once import entries

from fencepost import sql


def work_that_ends_with(execute: Callable[[str], Any], end: Callable[[], object]) -> Callable[[], Awaitable[str]]:
    async def work() -> str:
        await execute("INSERT INTO ledger VALUES (1)")
        end()
        return "first"

    return work


@pytest.mark.parametrize("library", ASYNC)
def test_a_cancellation_after_the_work_comes_after_the_result(bank: str, other: Any, library: str) -> None:
    results = []

    async def main() -> None:
        async with async_transaction(bank, library) as (once, execute):

            async def handle() -> None:
                work = work_that_ends_with(execute, lambda: handler.cancel("shutdown"))
                results.append(await once("outer", lambda: once("inner", work)))
                await asyncio.sleep(0)

            handler = asyncio.ensure_future(handle())
            with pytest.raises(asyncio.CancelledError):
                await handler
            assert sys.version_info < (3, 11) or handler.cancelling() == 1

    asyncio.run(main())
    assert (results, entries(other)) == (["first"], "1")


@pytest.mark.parametrize("library", ASYNC)
def test_a_timeout_after_the_work_cancels_nothing_later(bank: str, other: Any, library: str) -> None:
    async def main() -> None:
        async with async_transaction(bank, library) as (once, execute):
            if sys.version_info >= (3, 11):
                async with asyncio.timeout(None) as timeout:
                    result = await once("k", work_that_ends_with(execute, lambda: timeout.reschedule(0)))
                assert timeout.expired()
            else:  # as `wait_for` does there
                call = asyncio.ensure_future(once("k", work_that_ends_with(execute, lambda: call.cancel())))
                result = await call
            assert result == "first"
            await execute("INSERT INTO ledger VALUES (2)")

    asyncio.run(main())
    assert entries(other) == "1 2"


@pytest.mark.parametrize("waits_for", ["duplicate", "table"])
@pytest.mark.parametrize("library", ["asyncpg", "async psycopg"])
def test_a_cancellation_ends_a_wait_in_the_server(bank: str, other: Any, library: str, waits_for: str) -> None:
    async def main() -> None:
        async with async_transaction(bank, library) as (once, execute):
            await execute("INSERT INTO ledger VALUES (1)")
            call = asyncio.ensure_future(once("k", pytest.fail, wait=None))
            await asyncio.to_thread(until, lambda: other.execute("SELECT 1 FROM pg_locks WHERE NOT granted").fetchall())
            call.cancel()
            await asyncio.wait([call], timeout=60)
            assert call.cancelled()

    with psycopg.connect(bank) as first:
        sql.transaction_once(first, "k", int) if waits_for == "duplicate" else first.execute("LOCK fencepost_requests")
        asyncio.run(main())
    assert entries(other) == "1"


def test_failed_work_that_asyncpg_cannot_roll_back_cannot_commit(bank: str, other: Any) -> None:
    async def main() -> None:
        connection = await asyncpg.connect(bank)
        started: list[asyncio.Future[Any]] = []

        async def work() -> None:
            await connection.execute("INSERT INTO ledger VALUES (1)")
            started.append(asyncio.ensure_future(connection.execute("SELECT pg_advisory_xact_lock(1)")))
            await asyncio.sleep(0)
            raise Thrown

        await connection.execute("BEGIN")
        with other.transaction(), pytest.raises(Thrown):
            other.execute("SELECT pg_advisory_xact_lock(1)")
            await sql.transaction_once_async(connection, "k", work)
        await asyncio.gather(*started, return_exceptions=True)
        with pytest.raises(asyncpg.InterfaceError, match="closed"):
            await connection.execute("COMMIT")

    asyncio.run(main())
    assert entries(other) == ""

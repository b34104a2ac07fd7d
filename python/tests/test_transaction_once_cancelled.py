"""A cancellation that reaches `transaction_once_async` after its work has returned."""

import asyncio
from typing import Any

import pytest
from once_callers import async_transaction
from test_database_cases import TABLE
from test_database_cases import bank as bank
from test_once_cases import other as other


# SQLAlchemy drops a connection whose statement is cancelled, and then refuses the commit.
@pytest.mark.parametrize("library", ["asyncpg", "async psycopg"])
def test_the_rest_of_the_transaction_still_commits(bank: str, other: Any, library: str) -> None:
    async def main() -> None:
        async with async_transaction(bank, library) as (once, execute):

            async def work() -> str:
                await execute("INSERT INTO ledger VALUES (2)")
                asyncio.get_running_loop().call_soon(call.cancel)
                return "first"

            await execute("INSERT INTO ledger VALUES (1)")
            call = asyncio.ensure_future(once("k", work))
            with pytest.raises(asyncio.CancelledError):
                await call
            assert await once("k", lambda: "second") == "first"

    asyncio.run(asyncio.wait_for(main(), 60))
    assert other.execute(TABLE["entries"]).fetchone()[0] == "1 2"

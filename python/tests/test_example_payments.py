"""The Python shop in examples/payments, and the guide that quotes it. clients/tests runs the shop for Node."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import asyncpg  # type: ignore[import-untyped]
import pytest
from conftest import Servers, examples, need

from fencepost.sql import create_once_table_async
from python_shop.events import Event, consume

EXAMPLE = Path(__file__).parents[2] / "examples/payments"


@pytest.mark.quick
@pytest.mark.parametrize(
    ("language", "files"), [("python", "python_shop/*.py"), ("ts", "node-shop/*.ts"), ("sql", "schema.sql")]
)
def test_the_guide_on_payments_quotes_the_example(language: str, files: str) -> None:
    source = "".join(file.read_text() for file in EXAMPLE.glob(files))
    quotes = [code for heading, code in examples("guides/payments.md", language) if heading != "With Django"]
    assert [quote for quote in quotes if quote not in source] == []


def test_the_books_balance_under_faults_unless_the_shop_charges_first() -> None:
    def trial(options: list[str]) -> subprocess.CompletedProcess[str]:
        words = [sys.executable, "-m", "trial", sys.executable, "-m", "python_shop", *options]
        return subprocess.run(words, cwd=EXAMPLE, capture_output=True, text=True)  # each of its waits has a limit

    need("PostgreSQL")
    with ThreadPoolExecutor() as threads:
        right, wrong = threads.map(trial, [[], ["--charge-first"]])
    assert right.returncode == 0, right.stdout + right.stderr
    assert wrong.returncode == 1, wrong.stdout + wrong.stderr
    assert "  killed has paid 450, and the ledger has 0\n" in wrong.stdout, wrong.stdout + wrong.stderr


@asynccontextmanager
async def inbox(servers: Servers) -> AsyncIterator[Any]:
    url = servers["postgres"].url.partition("?")[0]
    async with asyncpg.create_pool(url, min_size=2, server_settings={"search_path": "inbox"}) as pool:
        async with pool.acquire() as connection:
            await connection.execute("CREATE SCHEMA inbox; CREATE TABLE balances (account text, total int)")
            await connection.execute("INSERT INTO balances VALUES ('ann', 0), ('bob', 0)")
            await create_once_table_async(connection)
        try:
            yield pool
        finally:
            await pool.execute("DROP SCHEMA inbox CASCADE")


async def credit(tx: Any, event: Event) -> None:
    await tx.execute("UPDATE balances SET total = total + 1 WHERE account = $1", event["account"])


async def totals(pool: Any) -> list[int]:
    return [row["total"] for row in await pool.fetch("SELECT total FROM balances ORDER BY account")]


@pytest.mark.parametrize(("other_ids", "total"), [("21", 1), ("34", 2)], ids=["the same events", "the same rows"])
def test_batches_in_opposite_order_do_not_deadlock(servers: Servers, other_ids: str, total: int) -> None:
    async def main() -> None:
        begun: list[Event] = []
        both_have_begun = asyncio.Event()

        async def apply(tx: Any, event: Event) -> None:
            await credit(tx, event)
            begun.append(event)
            if len(begun) == 2:
                both_have_begun.set()
            await both_have_begun.wait()

        first = [{"id": "1", "account": "ann"}, {"id": "2", "account": "bob"}]
        second = [{"id": other_ids[0], "account": "bob"}, {"id": other_ids[1], "account": "ann"}]
        async with inbox(servers) as pool:
            await asyncio.gather(consume(pool, "bank", first, apply), consume(pool, "bank", second, apply))
            assert await totals(pool) == [total, total]

    asyncio.run(asyncio.wait_for(main(), 120))


def test_a_redelivery_finishes_a_failed_batch_and_the_keys_never_expire(servers: Servers) -> None:
    async def fail_for_bob(tx: Any, event: Event) -> None:
        await credit(tx, event)
        if event["account"] == "bob":
            raise ZeroDivisionError

    async def main() -> None:
        batch = [{"id": "1", "account": "ann"}, {"id": "2", "account": "bob"}]
        async with inbox(servers) as pool:
            with pytest.raises(ZeroDivisionError):
                await consume(pool, "bank", batch, fail_for_bob)
            assert await totals(pool) == [1, 0]
            await consume(pool, "bank", [{**event, "delivery": 2} for event in batch], credit)
            assert await totals(pool) == [1, 1]
            await consume(pool, "another bank", batch, credit)
            assert await totals(pool) == [2, 2]
            assert await pool.fetchval("SELECT min(kept_until) > now() + interval '50 years' FROM fencepost_requests")

    asyncio.run(main())

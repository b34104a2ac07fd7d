"""`once` and the recipe for a stream, in FastAPI and a real server whose clients hang up."""

from __future__ import annotations

import asyncio
import itertools
from contextlib import AsyncExitStack
from typing import Any

import fastapi
import pytest
import sqlalchemy as sa
from conftest import recipe, run
from fastapi.responses import StreamingResponse
from fastapi_payments import payments, site
from web import request, serving

import fencepost

pytest_plugins = ["fastapi_payments"]


class Shop:
    """Runs a program of payments. It cancels a handler whose client hangs up, as Django and Quart do."""

    def __init__(self, locks: fencepost.Locks, database: sa.Engine, **options: bool) -> None:
        self.app = site(locks, database.url, self.charge, **options)
        self.charges: list[str] = []
        self.provider_replies = asyncio.Event()
        self.has_cancelled = asyncio.Event()
        self.events: asyncio.Queue[str] = asyncio.Queue()

    async def charge(self, idempotency_key: str) -> str:
        self.charges.append(idempotency_key)
        self.events.put_nowait("charged")
        await self.provider_replies.wait()
        return idempotency_key

    async def __call__(self, scope: Any, receive: Any, send: Any) -> None:
        async def next_step() -> Any:
            message = await receive()
            if message["type"] == "lifespan.shutdown":
                asyncio.get_running_loop().call_later(0.1, self.provider_replies.set)
            return message

        if scope["type"] == "lifespan":
            await self.app(scope, next_step, send)
            return

        body = await receive()
        handler = asyncio.create_task(self.app(scope, lambda: asyncio.sleep(0, body), send))
        await receive()  # the end of the connection
        handler.cancel()
        self.has_cancelled.set()
        await asyncio.wait([handler])
        self.events.put_nowait("cancelled" if handler.cancelled() else "answered")

    async def give_up(self, port: int, key: int) -> None:
        async with request(port, "POST /payments", key):
            assert await self.events.get() == "charged"
        assert await self.events.get() == "cancelled"


def test_a_cancelled_handler_finishes_its_charge(redis_locks: fencepost.Locks, database: sa.Engine) -> None:
    async def main() -> None:
        shop = Shop(redis_locks, database)
        async with serving(shop) as port:
            async with request(port, "POST /payments", 7):
                assert await shop.events.get() == "charged"
            await shop.has_cancelled.wait()
            shop.provider_replies.set()
            assert await shop.events.get() == "cancelled"
            async with request(port, "POST /payments", 7) as retry:
                assert (await retry.read()).endswith(b'"payment/7"')
        assert len(shop.charges) == payments(database) == 1

    asyncio.run(asyncio.wait_for(main(), 120))


@pytest.mark.parametrize(("shield", "charges"), [(True, 100), (False, 200)])
def test_100_clients_give_up_and_retry(
    redis_locks: fencepost.Locks, database: sa.Engine, shield: bool, charges: int
) -> None:
    async def main() -> None:
        shop = Shop(redis_locks, database, shield=shield)
        async with serving(shop) as port, AsyncExitStack() as clients:
            retries = []
            for key in range(100):
                await shop.give_up(port, key)
            for key in range(100):
                retries.append(await clients.enter_async_context(request(port, "POST /payments", key)))

            shop.provider_replies.set()
            for key, retry in enumerate(retries):
                assert (await retry.read()).endswith(f'"payment/{key}"'.encode())
        assert len(shop.charges) == charges
        assert payments(database) == 100

    asyncio.run(asyncio.wait_for(main(), 120))


def test_a_shutdown_waits_for_the_charge(
    redis_locks: fencepost.Locks, redis_url: str, namespace: str, database: sa.Engine
) -> None:
    async def main() -> None:
        shop = Shop(fencepost.open(redis_url, namespace=namespace), database, shield=True)
        async with serving(shop) as port:
            await shop.give_up(port, 7)

    asyncio.run(asyncio.wait_for(main(), 120))
    assert redis_locks.once("payment/7", lambda: "charged again") == "payment/7"
    assert payments(database) == 1


def test_a_stream_holds_its_lock_until_the_client_hangs_up(redis_locks: fencepost.Locks) -> None:
    app = fastapi.FastAPI()
    chunks = itertools.repeat("word " * 1000)
    program = recipe("Stream a response under a lock").replace("wait=30", "wait=0")
    names = {**vars(fastapi), "StreamingResponse": StreamingResponse, "fencepost": fencepost}
    run(program, app=app, locks=redis_locks, chunks=lambda _: chunks, **names)

    async def main() -> None:
        async with serving(app) as port:
            async with request(port, "GET /chats/7") as response:
                await response.readuntil(b"word")
                assert (await redis_locks.aio.state("chats/7")).holders
                async with request(port, "GET /chats/7") as second:
                    assert b"503" in await second.readline()
            await (await redis_locks.aio.lock("chats/7", wait=30).acquire()).release()

    asyncio.run(main())

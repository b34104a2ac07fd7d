"""Runs one replica of the shop, or with `migrate`, creates its tables. The README lists the variables."""

import asyncio
import contextlib
import os
import socket
import sys
from collections.abc import AsyncIterator
from pathlib import Path

import asyncpg  # type: ignore[import-untyped]
import uvicorn
from fastapi import FastAPI

import fencepost
from fencepost.sql import create_once_table_async
from python_shop import charge_first, orders
from python_shop.settlement import settle_on_schedule

DATABASE_URL = os.environ["DATABASE_URL"]


@contextlib.asynccontextmanager
async def lifespan(_app: FastAPI) -> AsyncIterator[dict[str, object]]:
    """Run the job beside the endpoint. At a shutdown, its run finishes before the pool closes."""
    locks = fencepost.open(DATABASE_URL, lazy=True)
    async with asyncpg.create_pool(DATABASE_URL, min_size=1) as pool:
        job = asyncio.create_task(settle_on_schedule(locks, pool, os.environ.get("SCHEDULE", "* * * * *")))
        yield {"pool": pool, "locks": locks}
        job.cancel()
        await asyncio.wait([job])
        await locks.aio.close()


def serve() -> None:
    """Print the address, and serve until TERM."""
    app = FastAPI(lifespan=lifespan)
    app.include_router(charge_first.router if "--charge-first" in sys.argv else orders.router)
    listener = socket.create_server(("127.0.0.1", int(os.environ.get("PORT", "8000"))))
    print(f"listening on 127.0.0.1:{listener.getsockname()[1]}", flush=True)
    uvicorn.Server(uvicorn.Config(app, log_level="warning")).run([listener])


async def create_tables() -> None:
    """Create the shop's tables, and the table of keys."""
    connection = await asyncpg.connect(DATABASE_URL)
    await connection.execute((Path(__file__).parents[1] / "schema.sql").read_text())
    await create_once_table_async(connection)
    await connection.close()


if "migrate" in sys.argv:
    fencepost.migrate(DATABASE_URL)
    asyncio.run(create_tables())
else:
    serve()

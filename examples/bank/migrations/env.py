"""Alembic runs this for each of its commands. It also creates or upgrades the tables of the locks."""

import asyncio

from alembic import context
from sqlalchemy import Connection

import fencepost
from bank.database import URL, engine
from bank.models import Base
from fencepost.sqlalchemy import include_object


def _migrate(connection: Connection) -> None:
    # Without `include_object`, autogenerate would drop the column `fence` and the table of keys.
    context.configure(connection, target_metadata=Base.metadata, include_object=include_object)
    context.run_migrations()


async def _main() -> None:
    async with engine.begin() as connection:
        await connection.run_sync(_migrate)
    await engine.dispose()


fencepost.migrate(URL)
asyncio.run(_main())

"""The savepoint of `transaction_once` on psycopg, psycopg2 and asyncpg."""

from __future__ import annotations

import contextlib
from typing import Any

from fencepost._sql import drivers
from fencepost._sql.advisory_locks import Request, Statement
from fencepost._sql.once_savepoints import PlainTransaction, Rows, outside_transaction, with_literals


class DriverTransaction(PlainTransaction):
    """The transaction of a driver's connection. A new key takes two requests on psycopg, and three on psycopg2."""

    def __init__(self, connection: Any) -> None:
        self._connection = connection
        self._is_asyncpg = drivers.is_asyncpg(connection)
        self._shows_all_results = drivers.shows_all_results(connection)
        self.is_async = drivers.is_async(connection)
        self.dialect = "postgresql" if self.is_async else drivers.dialect_of(connection)
        self.identity = drivers.identity(connection)

    async def prepare(self, *, has_waited: bool) -> None:
        """See `Transaction`."""
        await self._sync()
        if drivers.commits_each_statement(self._connection):
            block = "async with" if self.is_async else "with"
            raise outside_transaction(f"begin one first, as in `{block} connection.transaction():`")
        if has_waited and drivers.is_idle(self._connection):
            raise outside_transaction("wait for this call before you commit or roll back")

    async def lock(self, request: Request) -> None:
        """See `Transaction`."""
        await request.acquire_async(self._connection) if self.is_async else request.acquire(self._connection)

    async def roll_back(self) -> None:
        """See `Transaction`."""
        with contextlib.suppress(Exception):  # a pipeline can hold a further error of the work
            await self._sync()
        if drivers.is_idle(self._connection):
            return
        try:
            await super().roll_back()
        except Exception as error:
            # asyncpg sends nothing while another task has a statement running, so the failed work could still commit.
            if self._is_asyncpg and not hasattr(error, "sqlstate"):
                self._connection.terminate()
            raise

    async def _sync(self) -> None:
        await drivers.sync_async(self._connection) if self.is_async else drivers.sync(self._connection)

    async def _send(self, *statements: Statement) -> Rows:
        connection = self._connection
        if self._is_asyncpg:
            *earlier, last = statements
            if not (last.values or last.sql.startswith("SELECT")):
                await connection.execute("; ".join(sql for sql, _ in statements))
                return ()
            for sql, _ in earlier:
                await connection.execute(sql)
            return await connection.fetch(last.sql, *last.values or ())  # type: ignore[no-any-return]
        texts = list(map(with_literals, statements))
        return await drivers.send_async(connection, texts) if self.is_async else drivers.send(connection, texts)

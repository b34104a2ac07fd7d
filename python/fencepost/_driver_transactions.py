"""The savepoint of `transaction_once` on psycopg, psycopg2 and asyncpg."""

from __future__ import annotations

import asyncio
import contextlib
import re
from collections.abc import Sequence
from typing import Any

from fencepost import _drivers
from fencepost._advisory import Request, Statement
from fencepost._tables import postgres_text
from fencepost._tasks import until_ended
from fencepost._transaction_once import Rows, Transaction, outside_transaction


class DriverTransaction(Transaction):
    """The transaction of a driver's connection. psycopg and psycopg2 send each step as one request."""

    _savepoint: str | None = None

    def __init__(self, connection: Any) -> None:
        self._connection = connection
        self.is_async = _drivers.is_async(connection)
        self.dialect = "postgresql" if self.is_async else _drivers.dialect_of(connection)
        self.identity = _drivers.identity(connection)

    async def begin(self, savepoint: str, statement: Statement, *, has_waited: bool) -> Rows:
        """See `Transaction`."""
        await self._sync()
        if _drivers.commits_each_statement(self._connection):
            block = "async with" if self.is_async else "with"
            raise outside_transaction(f"begin one first, as in `{block} connection.transaction():`")
        if has_waited and _drivers.is_idle(self._connection):
            raise outside_transaction("wait for this call before you commit or roll back")
        self._savepoint = savepoint
        return await self._send(Statement(f"SAVEPOINT {savepoint}"), statement)

    async def execute(self, statement: Statement) -> Rows:
        """See `Transaction`."""
        return await self._send(statement)

    async def lock(self, request: Request) -> None:
        """See `Transaction`."""
        await request.acquire_async(self._connection) if self.is_async else request.acquire(self._connection)

    async def release(self, statement: Statement | None = None) -> Rows:
        """See `Transaction`. The statement comes last, since psycopg2 returns only the rows of that one."""

        async def release() -> Rows:
            rows = await self._send(Statement(f"RELEASE {self._savepoint}"), *filter(None, [statement]))
            if rows:  # the result is stored, and a rollback could only abort the caller's transaction
                self._savepoint = None
            return rows

        if not self.is_async:
            return await release()
        await until_ended(releasing := asyncio.ensure_future(release()))  # or we would not know whether it is released
        return releasing.result()

    async def roll_back(self) -> None:
        """See `Transaction`."""
        with contextlib.suppress(Exception):  # a pipeline can hold a further error of the work
            await self._sync()
        if self._savepoint and not _drivers.is_idle(self._connection):
            await self._send(Statement(f"ROLLBACK TO {self._savepoint}"), Statement(f"RELEASE {self._savepoint}"))

    async def _sync(self) -> None:
        await _drivers.sync_async(self._connection) if self.is_async else _drivers.sync(self._connection)

    async def _send(self, *statements: Statement) -> Rows:
        connection = self._connection
        if _drivers.is_asyncpg(connection):
            *earlier, last = statements
            if not last.values:
                await connection.execute("; ".join(sql for sql, _ in statements))
                return ()
            for sql, _ in earlier:
                await connection.execute(sql)
            return await connection.fetch(last.sql, *last.values)  # type: ignore[no-any-return]
        texts = [_with_literals(sql, values or ()) for sql, values in statements]
        return await _drivers.send_async(connection, texts) if self.is_async else _drivers.send(connection, texts)


def _with_literals(sql: str, values: Sequence[object]) -> str:
    """Put the values into the text, since a request with several statements can have no parameters."""

    def literal(value: object) -> str:
        if isinstance(value, bytes):
            return f"pg_catalog.decode('{value.hex()}', 'hex')"
        return postgres_text(value) if isinstance(value, str) else "NULL" if value is None else repr(value)

    return re.sub(r"\$(\d)", lambda found: literal(values[int(found[1]) - 1]), sql)

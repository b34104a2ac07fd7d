"""The savepoint of `transaction_once` with Django."""

from __future__ import annotations

from typing import Any

from django.db import transaction

from fencepost._advisory import Request, Statement
from fencepost._transaction_once import Rows, Transaction, aborted_work, outside_transaction, with_markers


class Atomic(Transaction):
    """The transaction of a connection. With an `atomic` block, a rollback also drops the work's `on_commit` hooks."""

    _block: Any = None

    def __init__(self, connection: Any) -> None:
        self._connection = connection
        self.dialect = connection.vendor
        self.identity = id(connection)

    async def begin(self, savepoint: str, statement: Statement, *, has_waited: bool) -> Rows:
        """See `Transaction`."""
        if self._connection.get_autocommit():
            raise outside_transaction("call it inside `transaction.atomic()`")
        self._connection.validate_no_broken_transaction()
        block = transaction.atomic(self._connection.alias)
        block.__enter__()
        self._block = block
        return await self.execute(statement)

    async def execute(self, statement: Statement) -> Rows:
        """See `Transaction`."""
        with self._connection.cursor() as cursor:
            cursor.execute(with_markers(statement, "%s"), statement.values or None)
            return cursor.fetchall() if cursor.description else ()

    async def lock(self, request: Request) -> None:
        """See `Transaction`."""
        with self._connection.wrap_database_errors:
            request.acquire(self._connection.connection)

    async def flush(self) -> None:
        """See `Transaction`."""
        if self._connection.needs_rollback:
            raise aborted_work()

    async def release(self, statement: Statement | None = None) -> Rows:
        """See `Transaction`."""
        rows = await self.execute(statement) if statement else ()
        if rows or not statement:
            self._leave(None)
        return rows

    async def roll_back(self) -> None:
        """See `Transaction`."""
        self._leave(Exception)

    def _leave(self, failure: type[Exception] | None) -> None:
        block, self._block = self._block, None
        if block:
            block.__exit__(failure, None, None)

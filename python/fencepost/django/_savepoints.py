"""The savepoint of `transaction_once` with Django.

We set it ourselves, because `atomic` gives each of its savepoints a new name, and those would flood
`pg_stat_statements`. An `atomic` block without a savepoint still keeps the work from committing.
"""

from __future__ import annotations

from typing import Any

from django.db import transaction

from fencepost._sql import drivers
from fencepost._sql.advisory_locks import Request, Statement
from fencepost._sql.once_savepoints import (
    PlainTransaction,
    Rows,
    aborted_work,
    outside_transaction,
    with_literals,
    with_markers,
)


class Atomic(PlainTransaction):
    """The transaction of a connection. As with `atomic`, a rollback also drops the work's `on_commit` hooks."""

    _block: Any = None
    _takes_scripts = False
    _earlier_hooks = 0

    def __init__(self, connection: Any) -> None:
        self._connection = connection
        self.dialect = connection.vendor
        self.identity = id(connection)

    async def prepare(self, *, has_waited: bool) -> None:
        """See `Transaction`."""
        if self._connection.get_autocommit():
            raise outside_transaction("call it inside `transaction.atomic()`")
        self._connection.validate_no_broken_transaction()
        driver = self._connection.connection
        prepares_each_text = getattr(driver, "prepare_threshold", None) == 0
        self._takes_scripts = self.dialect == "postgresql" and not (
            prepares_each_text or drivers.is_in_pipeline(driver)
        )
        self._shows_all_results = self._takes_scripts and drivers.shows_all_results(driver)
        self._earlier_hooks = len(self._connection.run_on_commit)
        block = transaction.atomic(self._connection.alias, savepoint=False)
        block.__enter__()
        self._block = block

    async def lock(self, request: Request) -> None:
        """See `Transaction`."""
        with self._connection.wrap_database_errors:
            request.acquire(self._connection.connection)

    async def flush(self) -> None:
        """See `Transaction`."""
        if self._connection.get_rollback():
            raise aborted_work()

    async def roll_back(self) -> None:
        """See `Transaction`."""
        del self._connection.run_on_commit[self._earlier_hooks :]
        self._connection.set_rollback(False)  # or Django would refuse the statement
        try:
            await super().roll_back()
        except BaseException:
            self._connection.set_rollback(True)
            raise

    def close(self) -> None:
        """See `Transaction`."""
        if self._block:
            self._block.__exit__(None, None, None)

    async def _send(self, *statements: Statement) -> Rows:
        with self._connection.cursor() as cursor:
            if self._takes_scripts:
                cursor.execute("; ".join(map(with_literals, statements)))
            elif self.dialect == "postgresql":
                for statement in statements:
                    cursor.execute(with_literals(statement))
            else:
                for sql, values in statements:
                    cursor.execute(with_markers(sql, "%s"), values)
            if self._shows_all_results:
                return drivers.last_rows(cursor)
            return cursor.fetchall() if cursor.description else ()

"""What `transaction_once` needs from the caller's transaction. Each library has a subclass."""

from __future__ import annotations

import abc
import functools
import re
from collections.abc import Hashable, Sequence
from typing import Any

from fencepost._runtime.logs import logger
from fencepost._sql import error_codes
from fencepost._sql.advisory_locks import Request, Statement
from fencepost._sql.error_codes import has_code
from fencepost._sql.strict_tables import postgres_text
from fencepost.errors import Invalid

Rows = Sequence[Sequence[Any]]


class Transaction(abc.ABC):
    """The caller's transaction, as one call uses it. In statements, parameters are `$1`, `$2` and so on."""

    dialect = "postgresql"
    is_async = False
    identity: Hashable
    """The same for all calls that share the transaction."""

    @abc.abstractmethod
    async def prepare(self, *, has_waited: bool) -> None:
        """Raise unless there is a transaction. A call that `has_waited` for its turn must not begin one."""

    @abc.abstractmethod
    async def begin(self, savepoint: str, statement: Statement) -> Rows:
        """Set a savepoint, and run the statement."""

    @abc.abstractmethod
    async def execute(self, statement: Statement) -> Rows:
        """Run a statement, and return its rows."""

    @abc.abstractmethod
    async def lock(self, request: Request) -> None:
        """Take an advisory lock."""

    async def flush(self) -> None:  # noqa: B027
        """Send the writes that an ORM has kept back. Raise if it knows that the work cannot commit."""

    @abc.abstractmethod
    async def keep(self, statement: Statement) -> Rows:
        """Run the statement that stores the result, and release the savepoint if the result `is_stored`."""

    @abc.abstractmethod
    async def release(self) -> None:
        """Release the savepoint of a call that has written nothing, so that `roll_back` has nothing left to do."""

    @abc.abstractmethod
    async def roll_back(self) -> None:
        """Undo what followed the savepoint, and release it. If it is gone, leave a transaction that cannot commit."""

    async def clean(self, statement: Statement) -> None:
        """Remove expired keys. Raise only if the transaction cannot go on.

        The statement catches errors itself, but a timeout can also strike just before or after its handler.
        """
        await self.execute(Statement("SAVEPOINT fencepost_clean"))
        try:
            await self.execute(statement)
        except Exception as error:
            try:
                await self.execute(Statement("ROLLBACK TO fencepost_clean"))
            except Exception:
                raise error from error.__cause__  # it says why the connection is broken
            logger.warning("expired keys of `transaction_once` stay in their table until a later call: %r", error)
        await self.execute(Statement("RELEASE fencepost_clean"))

    def close(self) -> None:  # noqa: B027
        """Undo what `prepare` has set up."""


class PlainTransaction(Transaction):
    """A transaction to which we send the savepoint's statements ourselves, along with others where we can."""

    _savepoint: str | None = None
    _shows_all_results = False

    @abc.abstractmethod
    async def _send(self, *statements: Statement) -> Rows:
        """Run the statements, and return the rows of the last, or with `_shows_all_results`, of the only query."""

    async def begin(self, savepoint: str, statement: Statement) -> Rows:
        """See `Transaction`."""
        self._savepoint = savepoint
        try:
            return await self._send(Statement(f"SAVEPOINT {savepoint}"), statement)
        except Exception as error:
            if has_code(error, error_codes.IN_FAILED_TRANSACTION):  # so we have no savepoint, and must revive nothing
                self._savepoint = None
            raise

    async def execute(self, statement: Statement) -> Rows:
        """See `Transaction`."""
        return await self._send(statement)

    async def keep(self, statement: Statement) -> Rows:
        """See `Transaction`. The release comes last, since an error after it would abort the caller's transaction."""
        release = Statement(f"RELEASE {self._savepoint}")
        if self._shows_all_results:
            return await self._send(statement, release)
        if is_stored(rows := await self._send(statement)):
            await self._send(release)
        return rows

    async def release(self) -> None:
        """See `Transaction`."""
        await self._send(Statement(f"RELEASE {self._savepoint}"))
        self._savepoint = None

    async def roll_back(self) -> None:
        """See `Transaction`."""
        if self._savepoint:
            await self._send(Statement(f"ROLLBACK TO {self._savepoint}"), Statement(f"RELEASE {self._savepoint}"))


def is_stored(rows: Rows) -> bool:
    """Return whether `keep.sql` has found the call's reservation."""
    return bool(rows) and rows[0][0] is not None


@functools.lru_cache(64)
def with_markers(sql: str, marker: str) -> str:
    """Return the text with a driver's form of a parameter, which has `{}` for the number."""
    return re.sub(r"\$(\d)", lambda found: marker.format(found[1]), sql)


def with_literals(statement: Statement) -> str:
    """Put the values into the text, since a request with several statements can have no parameters."""
    sql, values = statement
    for number, value in enumerate(values or (), 1):
        sql = sql.replace(f"${number}", _literal(value))
    return sql


def _literal(value: object) -> str:
    if isinstance(value, bytes):
        return f"pg_catalog.decode('{value.hex()}', 'hex')"
    return postgres_text(value) if isinstance(value, str) else "NULL" if value is None else repr(value)


def outside_transaction(remedy: str) -> Invalid:
    """Return the error for a connection that commits each statement."""
    return Invalid(f"no transaction is open, so the key would not commit with the work, which has not run; {remedy}")


def aborted_work() -> Invalid:
    """Return the error for work that has returned although its writes cannot commit."""
    return Invalid(
        "the transaction was aborted in the work, which has caught a database error, so its writes are rolled back and "
        "the key is free; let database errors leave the work, or catch them around a savepoint"
    )


def ended_transaction() -> Invalid:
    """Return the error for work that has committed or rolled back."""
    error = Invalid(
        "the work has ended the transaction, so its result is not stored; if it has committed, a retry gets "
        "`NoResult`; roll back now, and commit after `transaction_once` rather than in its work"
    )
    error._is_after_work = True
    return error

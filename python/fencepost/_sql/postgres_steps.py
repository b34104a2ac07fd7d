"""The steps of a `fenced` block on PostgreSQL, which calls the three functions that come with a strict table.

Python only names the rows. docs/reference/fenced-transactions.md describes the functions and their argument.
"""

from __future__ import annotations

import enum
import json
import re
import uuid
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, NamedTuple

from fencepost._sql import error_codes
from fencepost._sql.error_codes import diagnostic, has_code
from fencepost._sql.fenced_steps import Doubt, Steps, missing_row, nested_block, not_strict
from fencepost._sql.strict_tables import SHARED, Database, batches, postgres_text
from fencepost.errors import Busy, Error, Invalid

STATUS = "SELECT pg_catalog.txid_status(%s)"
_IF_IN_PROGRESS = """
SELECT status, CASE WHEN status OPERATOR(pg_catalog.=) 'in progress' THEN ({}) END AS result
FROM pg_catalog.txid_status(%s) AS status"""
# These two share a request, and so a server process even behind a pooler. The setting outlasts the commit between them.
_KEEP_RESULT = "SELECT pg_catalog.set_config('fencepost.advanced', ({}), false)"
_USE_RESULT = """
SELECT ({}), advanced, pg_catalog.set_config('fencepost.advanced', '', false) AS cleared
FROM pg_catalog.current_setting('fencepost.advanced') AS advanced"""


class PostgresSteps(Steps):
    """See `Steps`."""

    _schema = ""
    """Where the functions are, quoted and with a dot. It is empty if the search path finds them."""
    _table = ""
    _advanced: str | None = None
    """The result of the advance, which is None while that statement waits for the next request."""

    def advance(self) -> None:
        """See `Steps`."""
        rows = self._advanced_rows = list(self._rows())
        first = next(row for row in rows if "table" in row)
        self._schema = f"{self.database.quoted(first['schema'])}." if first["schema"] else ""
        self._table = ".".join(filter(None, (first["schema"], first["table"])))
        if self._block.enclosing:
            self._refuse_own_turn(rows)

        options = {"shares_lease": self._block.shares_lease, "on_commit": self.database.on_commit}
        call = json.dumps({"rows": rows, "can_ask_store": True, **options})
        statement = self._statement("advance_rows")
        if not self._block.setup and self.database.defer(_KEEP_RESULT.format(statement % postgres_text(call))):
            self._advanced = None
        else:
            ((self._advanced,),) = self.database.execute(statement, [call])

    def begin(self) -> None:
        """See `Steps`."""
        statement = self._statement("begin_work")
        if self._advanced is None:
            ((transaction, self._advanced, _),) = self.database.execute(_USE_RESULT.format(statement % "advanced"))
        else:
            ((transaction,),) = self.database.declare(statement, values=[self._advanced])
        self.database.transaction = int(transaction)

    def prepare_flush(self) -> None:
        """See `Steps`."""
        self._call_after_work("begin_work")

    def check(self) -> list[Doubt]:
        """See `Steps`."""
        doubts = json.loads(self._call_after_work("check_rows") or "{}")
        # An ORM's query can now find rows whose keys the function has not got, since they were missing.
        if self._block.missing_ok and (rows := list(self._rows())) != self._advanced_rows:
            self._judge(rows)
        return [Doubt(lock, reason) for lock, reason in doubts.items()]

    def explain(self, error: Exception) -> Error | None:
        """See `Steps`."""
        message = diagnostic(error, "message")
        if has_code(error, error_codes.UNKNOWN_FUNCTION) and re.search("fencepost_(advance_rows|begin_work)", message):
            return not_strict(self._table)
        if has_code(error, error_codes.NOT_STRICT):
            return not_strict(message.partition(" is not a strict table")[0])
        if has_code(error, error_codes.MISSING_ROW):
            return missing_row(diagnostic(error, "detail"))
        if has_code(error, error_codes.INVALID_CALL):
            return Invalid(f"{message}; nothing is written; {diagnostic(error, 'hint')}")
        if has_code(error, error_codes.BUSY):
            return Busy(f"{message}; nothing is written; try again later", lock=diagnostic(error, "detail"))
        return None

    def _rows(self) -> Iterator[dict[str, Any]]:
        """Yield the entries of the call. New rows get the fence of the first one."""
        shared = {"column": self._block.column, "missing_ok": self._block.missing_ok}
        named: dict[str, list[dict[str, Any]]] = {}
        for part in self._parts:
            named.setdefault(part.lock, []).extend({**shared, **entry} for entry in self.database.entries(part.rows))
        for lock, fence in self._block.fences.items():
            yield from ({"lock": lock, "fence": str(fence), **entry} for entry in named.get(lock, [{}]))

    def _refuse_own_turn(self, rows: Sequence[dict[str, Any]]) -> None:
        """Raise if the block around this one has its turn in this database, where we would wait for it for ever."""
        call = json.dumps({"rows": rows, "wait_ms": 1, "on_commit": "allow"})
        try:
            self.database.execute(self._statement("begin_work"), [call])
        except Exception as error:
            if has_code(error, error_codes.BUSY):
                raise nested_block(diagnostic(error, "detail")) from error
            raise

    def _judge(self, rows: Sequence[dict[str, Any]]) -> None:
        """Raise if the tables refuse these rows to their locks. It tries an advance, and undoes it."""
        self.database.execute("SAVEPOINT fencepost_judged")
        self.database.execute(self._statement("advance_rows"), [json.dumps({"rows": rows, "shares_lease": False})])
        self.database.execute("ROLLBACK TO SAVEPOINT fencepost_judged")

    def _call_after_work(self, name: str) -> Any:
        """Call a function, but first warn or raise if the block has ended its transaction."""
        statement = self._statement(name)
        transaction = self.database.transaction
        if self._block.setup:  # a later transaction lacks its search path, and might not find the function
            ((status,),) = self.database.execute(STATUS, [transaction])
        else:
            ((status, result),) = self.database.execute(
                _IF_IN_PROGRESS.format(statement), [self._advanced, transaction]
            )
            if status == "in progress":
                return result
        if status == "aborted":
            raise Invalid(
                "the block's transaction was rolled back, by the block or by a commit after an error, so its "
                "writes are lost; let database errors leave the block, and raise an exception to roll back",
                applied=None,  # the block may have committed a later transaction
            )
        if status == "committed":
            self._note_end(is_commit=True)
        return self.database.execute(statement, [self._advanced])[0][0]

    def _statement(self, name: str) -> str:
        return SHARED[name].replace("$1", "%s").replace("{schema}", self._schema)


class Found(NamedTuple):
    """The rows that an ORM's query has found in one table."""

    schema: str | None
    table: str
    key: Sequence[str]
    keys: Sequence[Sequence[str]]
    """The values of each row in the columns `key`."""


def entries_of(tables: Sequence[Found]) -> Iterator[dict[str, Any]]:
    """Yield the entries for the rows of a query. If it has none, they still show whether its tables are strict."""
    for found in [each for each in tables if each.keys] or tables:
        # Lists in several columns would name all their combinations, so only the last column gets one.
        lists: dict[tuple[Any, ...], list[str]] = {}
        for *others, last in dict.fromkeys(map(tuple, found.keys)):
            lists.setdefault(tuple(others), []).append(last)
        no_row: list[object] = [[] for _ in found.key]
        for values in [[*others, last] for others, last in lists.items()] or [no_row]:
            yield {"schema": found.schema, "table": found.table, "key": dict(zip(found.key, values)), "expect": "any"}


def as_texts(database: Database, values: Iterable[object]) -> list[str]:
    """Return the driver's values as PostgreSQL writes them. The server does that for all but the usual keys."""

    def is_usual(value: object) -> bool:
        return isinstance(value, (int, str, uuid.UUID)) and not isinstance(value, (bool, enum.Enum))

    listed = list(values)
    written: list[str] = []
    for batch in batches([value for value in listed if not is_usual(value)]):
        casts = ", ".join(["CAST(%s AS pg_catalog.text)"] * len(batch))
        written += database.execute(f"SELECT ARRAY[{casts}]", batch)[0][0]
    texts = iter(written)
    return [f"{value}" if is_usual(value) else next(texts) for value in listed]

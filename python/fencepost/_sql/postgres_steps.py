"""The steps of a `fenced` block on PostgreSQL, which calls the three functions that come with a strict table.

Python only names the rows. docs/reference/fenced-transactions.md describes the functions and their argument.
"""

from __future__ import annotations

import contextlib
import enum
import json
import math
import re
import uuid
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, NamedTuple

from fencepost._sql import error_codes
from fencepost._sql.drivers import timeout_of
from fencepost._sql.error_codes import diagnostic, has_code
from fencepost._sql.fenced_steps import MIGRATE, Doubt, Steps, locked_row, missing_row, nested_block, not_strict
from fencepost._sql.strict_tables import SHARED, Database, batches
from fencepost.errors import Busy, Error, Invalid

_STATUS_AND_WRITES = "SELECT pg_catalog.txid_status(%s), pg_catalog.txid_current_if_assigned() IS NOT NULL"
_IF_IN_PROGRESS = """
SELECT status, CASE WHEN status OPERATOR(pg_catalog.=) 'in progress' THEN ({}) END AS result
FROM pg_catalog.txid_status(%s) AS status"""
_STATEMENT_TIMEOUT = "SELECT pg_catalog.date_part('epoch', pg_catalog.current_setting('statement_timeout')::interval)"
_SET_STATEMENT_TIMEOUT = "SET LOCAL statement_timeout = {:d}"


class PostgresSteps(Steps):
    """See `Steps`."""

    _schema = ""
    """Where the functions are, quoted and with a dot. It is empty if the search path finds them."""
    _table = ""
    _advanced = ""
    """The result of the advance."""
    _has_begun = False

    def advance(self) -> None:
        """See `Steps`."""
        rows = self._advanced_rows = list(self._rows())
        first = next(row for row in rows if "table" in row)
        self._schema = f"{self.database.quoted(first['schema'])}." if first["schema"] else ""
        self._table = ".".join(filter(None, (first["schema"], first["table"])))
        if self._block.enclosing:
            self._refuse_own_turn(rows)

        wait = self._block.wait
        with self._within_statement_timeout() if wait.has_timed_out else contextlib.nullcontext():
            self._advanced = self._call(
                "advance_again" if wait.has_timed_out else "advance_rows",
                rows=rows,
                can_ask_store=True,
                shares_lease=self._block.shares_lease,
                on_commit=self.database.on_commit,
                waited_ms=int(wait.waited() * 1000),
                wait_ms=math.ceil(wait.next_attempt(timeout_of(self.database.driver)) * 1000),
            )

    def begin(self) -> None:
        """See `Steps`."""
        if self._has_begun:  # the block has committed, so it is too late for another attempt
            self._advanced = _json({**json.loads(self._advanced), "wait_ms": None})
        self._has_begun = True
        ((transaction,),) = self.database.declare(self._statement("begin_work"), values=[self._advanced])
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

    def as_busy(self, error: Exception) -> Busy | None:
        """See `Steps`."""
        if not has_code(error, error_codes.BUSY):
            return None
        return locked_row(error, diagnostic(error, "detail"), diagnostic(error, "message"), diagnostic(error, "hint"))

    def explain(self, error: Exception) -> Error | None:
        """See `Steps`."""
        message, detail, hint = (diagnostic(error, field) for field in ("message", "detail", "hint"))
        # A user's trigger can lack a function too. Only the name tells ours apart, and it is the same in each locale.
        if has_code(error, error_codes.UNKNOWN_FUNCTION) and re.search("fencepost_(advance_rows|begin_work)", message):
            return not_strict(self._table)
        if has_code(error, error_codes.NOT_STRICT):
            return Invalid(f"{message}; nothing is written; {hint}, or {MIGRATE}")
        if has_code(error, error_codes.MISSING_ROW):
            return missing_row(detail)
        if has_code(error, error_codes.INVALID_CALL):
            return Invalid(f"{message}; nothing is written; {hint}")
        if has_code(error, error_codes.UNKNOWN_SCHEMA) and not self._has_begun:
            return Invalid(f"{message}; the block has not run; name the table as the database spells it")
        if has_code(error, error_codes.BUSY):
            return Busy(f"{message}; nothing is written; try again later", lock=detail)
        if has_code(error, error_codes.READ_ONLY) and self._has_begun and self.database.refuses_late_writes:
            return _write_without_setup(applied=self._block.has_committed or None)
        return None

    def _rows(self) -> Iterator[dict[str, Any]]:
        """Yield the entries of the call. New rows get the fence of the first one."""
        shared = {"column": self._block.column, "missing_ok": self._block.missing_ok}
        named: dict[str, list[dict[str, Any]]] = {}
        for part in self._parts:
            named.setdefault(part.lock, []).extend({**shared, **entry} for entry in self.database.entries(part.rows))
        for lock, fence in self._block.fences.items():
            yield from ({"lock": lock, "fence": str(fence), **entry} for entry in named.get(lock, [{}]))

    @contextlib.contextmanager
    def _within_statement_timeout(self) -> Iterator[None]:
        """Count the earlier attempts against the user's statement_timeout, which would otherwise never end the wait."""
        ((seconds,),) = self.database.execute(_STATEMENT_TIMEOUT)
        if seconds:
            left_ms = math.ceil((seconds - self._block.wait.waited()) * 1000)
            self.database.execute(_SET_STATEMENT_TIMEOUT.format(max(left_ms, 1)))
        yield
        if seconds:  # a test's outer transaction goes on; after an error, the rollback restores the setting
            self.database.execute(_SET_STATEMENT_TIMEOUT.format(round(seconds * 1000)))

    def _refuse_own_turn(self, rows: Sequence[dict[str, Any]]) -> None:
        """Raise if the block around this one has its turn in this database, where we would wait for it for ever."""
        try:
            self._call("begin_work", rows=rows, wait_ms=1, on_commit="allow")
        except Exception as error:
            if has_code(error, error_codes.BUSY):
                raise nested_block(diagnostic(error, "detail")) from error
            raise

    def _judge(self, rows: Sequence[dict[str, Any]]) -> None:
        """Raise if the tables refuse these rows to their locks. It tries an advance, and undoes it."""
        self.database.execute("SAVEPOINT fencepost_judged")
        self._call("advance_rows", rows=rows, shares_lease=False)
        self.database.execute("ROLLBACK TO SAVEPOINT fencepost_judged")

    def _call(self, name: str, **call: object) -> Any:
        return self.database.execute(self._statement(name), [_json(call)])[0][0]

    def _call_after_work(self, name: str) -> Any:
        """Call a function, but first warn or raise if the block has ended its transaction."""
        statement = self._statement(name)
        transaction = self.database.transaction
        has_written = False
        if self._block.setup:  # a later transaction lacks its search path, and might not find the function
            ((status, has_written),) = self.database.execute(_STATUS_AND_WRITES, [transaction])
        else:
            query = _IF_IN_PROGRESS.format(statement)
            ((status, result),) = self.database.execute(query, [self._advanced, transaction])
            if status == "in progress":
                return result
        if status == "aborted":
            raise Invalid(
                "the block's transaction was rolled back, by the block or by a commit after an error, so its "
                "writes are lost; let database errors leave the block, and raise an exception to roll back",
                applied=None,  # the block may have committed a later transaction
            )
        if status == "committed":
            if has_written:
                raise _write_without_setup(applied=True)
            if self.database.refuses_late_writes:  # the check locks rows
                self.database.execute("COMMIT AND CHAIN; SET TRANSACTION READ WRITE")
            self._note_end(is_commit=True)
        return self.database.execute(statement, [self._advanced])[0][0]

    def _statement(self, name: str) -> str:
        return SHARED[name].replace("$1", "%s").replace("{schema}", self._schema)


def _json(call: object) -> str:
    """Encode without Unicode escapes, which a database with the encoding SQL_ASCII cannot convert."""
    return json.dumps(call, ensure_ascii=False)


def _write_without_setup(*, applied: bool | None) -> Invalid:
    return Invalid(
        "the block has written after its own commit or rollback, where the settings of `setup` have ended, so the "
        "write could reach another tenant; it is rolled back, but what the block has committed before stays; "
        "leave the commit to `fenced`, or use a block for each transaction",
        applied=applied,
    )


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

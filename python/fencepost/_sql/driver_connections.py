"""Connections of psycopg, psycopg2 and PyMySQL, and the rows that a `Rows` names."""

from __future__ import annotations

import contextlib
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

from fencepost._sql.drivers import dialect_of, is_psycopg, send, send_with_begin, sync
from fencepost._sql.error_codes import MYSQL_DENIED, has_code
from fencepost._sql.postgres_steps import as_texts
from fencepost._sql.row_keys import LOCKING, Keys, TextKeys, by_keys
from fencepost._sql.strict_tables import Database, Mode, batches, postgres_text
from fencepost.errors import Invalid

_GUARD = "fencepost_check_commit"
_STATUS_AND_GUARD = f"""
SELECT pg_catalog.txid_status({{:d}}),
    EXISTS (SELECT FROM pg_catalog.pg_cursors WHERE name OPERATOR(pg_catalog.=) '{_GUARD}')"""
_MYSQL_IN_TRANSACTION = 1
_PSYCOPG2_READY = 1  # its status while it has begun no transaction
_PSYCOPG2_LEVELS = {1: "READ COMMITTED", 2: "REPEATABLE READ", 3: "SERIALIZABLE", 4: "READ UNCOMMITTED"}


class Rows:
    """The rows of `TABLE` or `SCHEMA.TABLE` with these values, as in `Rows("orders", id=42)`. A list names several."""

    def __init__(self, table: str, /, **where: object) -> None:
        if not where or any(value is None for value in where.values()):
            raise Invalid(f"name the rows by values other than None, as in `Rows({table!r}, id=42)`")
        self._table = table
        self._where = {
            name: [*value] if isinstance(value, (list, tuple, set)) else [value] for name, value in where.items()
        }


class Connected(Database):
    """A blocking connection."""

    on_commit = "check"  # we see neither a COMMIT statement nor the `commit()` of psycopg2

    def __init__(self, connection: Any) -> None:
        super().__init__(dialect_of(connection), self)  # psycopg2 takes no attributes
        self._connection = connection
        # With autocommit, `commit()` of psycopg2 does nothing, so BEGIN and COMMIT have to be sent as statements.
        self._sends_begin_and_end = self.is_mysql or connection.autocommit
        self._driver_methods = {"COMMIT": connection.commit, "ROLLBACK": connection.rollback}
        self._later: list[str] = []
        """Statements of PostgreSQL that go into the request of the next one."""
        self.has_begun = False

    @property
    def driver(self) -> object:
        """The driver's own connection."""
        return self._connection

    def execute(self, sql: str, values: Sequence[object] | None = None) -> Sequence[Sequence[Any]]:
        """Run a statement, and return its rows."""
        if values and self._later and all(isinstance(value, str) for value in values):
            sql %= tuple(postgres_text(str(value)) for value in values)  # a script can have no parameters
        elif values:
            self.send_deferred()
            return send(self._connection, [sql], values)
        self._later.append(sql)
        return self.send_deferred()

    def send_deferred(self) -> Sequence[Sequence[Any]]:
        """Send the statements that wait for a request, and return the rows of the last."""
        statements, self._later = self._later, []
        if not statements:
            return ()
        return (send_with_begin if statements[0].startswith("BEGIN") else send)(self._connection, statements)

    def entries(self, rows: Any) -> Iterable[dict[str, Any]]:
        """See `Database`."""
        where = _condition(rows)
        texts = iter(as_texts(self, (value for values in where.values() for value in values)))
        key = {name: [next(texts) for _ in values] for name, values in where.items()}
        *schema, table = rows._table.split(".", 1)
        return [{"schema": schema[0] if schema else None, "table": table, "key": key, "expect": "each"}]

    def touch(self, rows: Any, column: str, mode: Mode, fences: Mapping[str, int]) -> tuple[list[Keys], bool]:
        """Update the rows by the user's condition. Return them by their keys, and whether each value has a row."""
        if not all(_condition(rows).values()):
            return [], False
        where = " AND ".join(
            f"{self.quoted(name)} IN ({', '.join(['%s'] * len(values))})" for name, values in rows._where.items()
        )
        values = [value for values in rows._where.values() for value in values]
        named = TextKeys(self, rows._table, self.quoted(column), where, values)
        self.set_fences(mode, fences)
        named.update(self)
        found = self._by_primary_key(named, column)
        has_lists = len(values) > len(rows._where)
        if not (has_lists and found):
            return found, bool(found)
        # The rows may match only some values of a list, so count the different values in each column.
        complete = " AND ".join(
            f"COUNT(DISTINCT {self.quoted(name)}) >= {len(set(map(str, values)))}"
            for name, values in rows._where.items()
        )
        # On MariaDB, a plain read would open a snapshot, which makes the advance of a busy row fail.
        query = f"SELECT COUNT(*) FROM {named.target} WHERE {where} HAVING {complete} {LOCKING}"
        return found, bool(self.execute(query, values))

    def _by_primary_key(self, named: TextKeys, column: str) -> list[Keys]:
        try:
            listed = self.execute(f"SHOW KEYS FROM {named.target} WHERE Key_name = %s", ["PRIMARY"])
            if key := [row[4] for row in listed]:
                columns = ", ".join([named.fence, *map(self.quoted, key)])
                query = f"SELECT {columns} FROM {named.target} WHERE {named.where} {LOCKING}"
                rows = self.execute(query, named.values)
                found = by_keys(self, named.table, key, [row[1:] for row in rows], column)
                for keys, batch in zip(found, batches(rows)):
                    keys.fences = [row[0] for row in batch]
                return found
        except Exception as error:
            if not has_code(error, *MYSQL_DENIED):
                raise
        # A view has no key, and column grants can hide it.
        named.shows_writer = False
        named.fences = [seen for seen, _ in named.select(self)]
        return [named] if named.fences else []

    def in_transaction(self) -> bool:
        """Return whether a transaction is open."""
        if self.is_mysql:
            return bool(self._connection.server_status & _MYSQL_IN_TRANSACTION)
        return bool(self._connection.info.transaction_status)

    def begin(self, isolation: str | None = None) -> None:
        """Begin a transaction, unless one is open. On PostgreSQL, it can have another isolation level than usual."""
        if self.is_postgres:
            sync(self._connection)
            if self._later or not self.in_transaction():
                self._later += self._beginning(isolation)
        elif not self.has_begun:  # MySQL's status is out of date after an error, and a second BEGIN would commit
            self.execute("BEGIN")
        self.has_begun = True

    def _beginning(self, isolation: str | None) -> list[str]:
        """Return the statements that begin a transaction of PostgreSQL with the connection's own options."""
        connection = self._connection
        if is_psycopg(connection):
            level = connection.isolation_level and connection.isolation_level.name.replace("_", " ")
            read_only = connection.read_only
        elif connection.autocommit or self._later or connection.status != _PSYCOPG2_READY:
            level = _PSYCOPG2_LEVELS.get(connection.isolation_level)
            read_only = False if self.refuses_late_writes else connection.readonly
        else:  # psycopg2 sends the BEGIN
            modes = [isolation and f"ISOLATION LEVEL {isolation}", self.refuses_late_writes and "READ WRITE"]
            return [f"SET TRANSACTION {mode}" for mode in modes if mode]
        level = isolation or level
        access = {None: "", True: " READ ONLY", False: " READ WRITE"}[read_only]
        return [f"BEGIN ISOLATION LEVEL {level}{access}" if level else f"BEGIN{access}"]

    def end(self, statement: str) -> None:
        """End the transaction by COMMIT or ROLLBACK."""
        self.has_begun = False
        self._later = []
        if self._sends_begin_and_end:
            self.execute(statement)
        else:
            self._driver_methods[statement]()

    def commit_before_next(self) -> None:
        """Commit, at the latest before the next statement. The caller begins another transaction."""
        if self.is_mysql:
            self.end("COMMIT")
        else:
            self._later.append("COMMIT")

    def clean_up(self) -> bool:
        """After a failure on PostgreSQL, roll back, and return whether the work's transaction was committed before."""
        if not self.transaction:
            return False
        self._later = ["ROLLBACK AND CHAIN"] if self.in_transaction() else []
        ((status, has_guard),) = self.execute(_STATUS_AND_GUARD.format(self.transaction))
        if has_guard:  # the cursor survives a commit, and would show the keys to the session's next user
            self.execute(f"CLOSE {_GUARD}")
        return bool(status == "committed")

    @contextlib.contextmanager
    def rolling_back(self) -> Iterator[None]:
        """Roll back if the block raises."""
        try:
            yield
        except BaseException:
            # A broken connection must not hide the cause.
            with contextlib.suppress(self._connection.Error):
                sync(self._connection)
            with contextlib.suppress(self._connection.Error):
                self.end("ROLLBACK")
            raise

    @contextlib.contextmanager
    def without_autocommit(self) -> Iterator[None]:
        """Keep MySQL from committing each statement that follows a deadlock."""
        if not (self.is_mysql and self._connection.get_autocommit()):
            yield
            return
        self._connection.autocommit(False)
        try:
            yield
        finally:
            with contextlib.suppress(self._connection.Error):
                self._connection.autocommit(True)

    @contextlib.contextmanager
    def refusing_late_writes(self) -> Iterator[None]:
        """Make the transactions read-only that psycopg2 begins after the block's own `commit()` or `rollback()`.

        We cannot see those calls, so `setup` has not run there. Without autocommit, the option only changes the
        driver's BEGIN, and leaves nothing in the session.
        """
        connection = self._connection
        if self.is_mysql or is_psycopg(connection) or connection.autocommit or connection.readonly:
            yield
            return
        usual, connection.readonly = connection.readonly, True
        self.refuses_late_writes = True
        try:
            yield
        finally:
            with contextlib.suppress(connection.Error):
                connection.readonly = usual


def _condition(rows: object) -> dict[str, list[Any]]:
    if not isinstance(rows, Rows):
        raise Invalid(f"a {type(rows).__name__} names no rows; pass for instance `Rows('orders', id=42)`")
    return rows._where

"""Connections of psycopg, psycopg2 and PyMySQL, and the rows that a `Rows` names."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from fencepost._codes import MYSQL_DENIED, has_code
from fencepost._keys import Keys, Shape, TextKeys, locking_clause
from fencepost._tables import Database, Mode, batches, unescaped
from fencepost.errors import Invalid, Unsupported

_MYSQL_IN_TRANSACTION = 1
_POSTGRES_IN_TRANSACTION = (2, 3)  # also after an error


class Rows:
    """The rows of `TABLE` or `SCHEMA.TABLE` with these values, as in `Rows("orders", id=42)`. A list names several."""

    def __init__(self, table: str, /, **where: object) -> None:
        if not where or any(value is None for value in where.values()):
            raise Invalid(f"name the rows by values other than None, as in `Rows({table!r}, id=42)`")
        self._table = table
        self._where = {
            name: [*value] if isinstance(value, (list, tuple, set)) else [value] for name, value in where.items()
        }


class LiteralKeys(TextKeys):
    """Rows of PostgreSQL whose statements have no parameters. So they can share a request, or run during a commit."""

    def __init__(self, named: TextKeys, key: Sequence[str], literals: Sequence[str]) -> None:
        self.names = ", ".join(key)
        self.literal = _literal(key)
        """An SQL expression that writes a row's key in the form of `literals`."""
        where = f"({self.names}) IN ({', '.join(literals).replace('%', '%%')})"
        super().__init__(named.table, named.target, named.fence, where, ())


class Connected(Database):
    """A blocking connection."""

    def __init__(self, connection: Any) -> None:
        super().__init__(dialect_of(connection), self)  # psycopg2 takes no attributes
        self._connection = connection
        # With autocommit, `commit()` of psycopg2 does nothing, so BEGIN and COMMIT have to be sent as statements.
        self._sends_begin_and_end = self.is_mysql or connection.autocommit
        self._driver_methods = {"COMMIT": connection.commit, "ROLLBACK": connection.rollback}
        self._later: list[str] = []
        self.has_begun = False

    @property
    def driver(self) -> object:
        """The driver's own connection."""
        return self._connection

    def execute(self, sql: str, values: Sequence[object] | None = None) -> Sequence[Sequence[Any]]:
        """Run a statement, and return its rows."""
        earlier, self._later = self._later, []
        if not values:
            return send(self._connection, [*earlier, sql if values is None else unescaped(sql)])
        if earlier:
            send(self._connection, earlier)
        return send(self._connection, [sql], values)

    def execute_with_text(self, statement: str, text: str) -> Sequence[Sequence[Any]]:
        """Send the text as a parameter, so that psycopg can prepare the statement."""
        return self.execute(statement.replace("%", "%%").replace("$1", "%s"), [text])

    def send_later(self, *statements: str) -> None:
        """Send these statements of PostgreSQL in the round trip of the next one."""
        self._later += statements

    def touch(self, rows: Any, column: str, mode: Mode, fences: Mapping[str, int]) -> tuple[list[Keys], bool]:
        """Update the rows by the user's condition. Return them by their keys, and whether each value has a row."""
        if not isinstance(rows, Rows):
            raise Invalid(f"a {type(rows).__name__} names no rows; pass for instance `Rows('orders', id=42)`")
        if not all(rows._where.values()):
            return [], False
        where = " AND ".join(
            f"{self.quoted(name)} IN ({', '.join(['%s'] * len(values))})" for name, values in rows._where.items()
        )
        values = [value for values in rows._where.values() for value in values]
        named = TextKeys(rows._table, self.quoted_table(rows._table), self.quoted(column), where, values)
        shape = self.prepare(named.target, mode, fences, with_key=True)
        found = self._touch_mysql(named, column, shape) if self.is_mysql else self._touch_postgres(named, rows, shape)
        has_lists = len(values) > len(rows._where)
        if not (has_lists and found):
            return found, bool(found)
        # The rows may match only some values of a list, so count the different values in each column.
        count = "COUNT" if self.is_mysql else "pg_catalog.count"
        complete = " AND ".join(
            f"{count}(DISTINCT {self.quoted(name)}) >= {len(set(map(str, values)))}"
            for name, values in rows._where.items()
        )
        # On MariaDB, a plain read would open a snapshot, which makes the advance of a busy row fail.
        locking = locking_clause(self) if self.is_mysql else ""
        query = f"SELECT {count}(*) FROM {named.target} WHERE {where} HAVING {complete} {locking}"
        return found, bool(self.execute(query, values))

    def _touch_postgres(self, named: TextKeys, rows: Rows, shape: Shape) -> list[Keys]:
        # Without a key, the columns of the user's condition take its place.
        key = [self.quoted(name) for name in shape.key or rows._where]
        columns = f"{named.fence} AS seen, {_literal(key)} AS literal"
        if shape.updates_each_row:
            touched = self.execute(f"{named.update_statement} RETURNING {columns}", named.values)
        else:
            named.update(self, returning=False)
            touched = self.execute(f"SELECT {columns} FROM {named.target} WHERE {named.where}", named.values)
        fences: dict[str, list[int | None]] = {}
        for seen, literal in touched:
            fences.setdefault(literal, []).append(seen)
        found: list[Keys] = []
        for batch in batches(list(fences)):
            keys = LiteralKeys(named, key, batch)
            keys.shape = shape._replace(shows_writer=shape.shows_writer and bool(shape.key))
            keys.fences = [seen for literal in batch for seen in fences[literal]]
            found.append(keys)
        return found

    def _touch_mysql(self, named: TextKeys, column: str, shape: Shape) -> list[Keys]:
        named.update(self, returning=False)
        try:
            listed = self.execute(f"SHOW KEYS FROM {named.target} WHERE Key_name = %s", ["PRIMARY"])
            if key := [row[4] for row in listed]:
                columns = ", ".join([named.fence, *map(self.quoted, key)])
                query = f"SELECT {columns} FROM {named.target} WHERE {named.where} {locking_clause(self)}"
                rows = self.execute(query, named.values)
                found = self.by_keys(named.table, key, [row[1:] for row in rows], column)
                for keys, batch in zip(found, batches(rows)):
                    keys.shape = shape
                    keys.fences = [row[0] for row in batch]
                return found
        except Exception as error:
            if not has_code(error, *MYSQL_DENIED):
                raise
        # A view has no key, and column grants can hide it.
        named.fences = [seen for seen, _ in named.lock(self, "NULL")]
        return [named] if named.fences else []

    def in_transaction(self) -> bool:
        """Return whether a transaction is open."""
        if self.is_mysql:
            return bool(self._connection.server_status & _MYSQL_IN_TRANSACTION)
        return bool(self._connection.info.transaction_status)

    def begin(self) -> None:
        """Begin a transaction, unless one is open."""
        if self.is_postgres:
            _sync(self._connection)
        # MySQL's status is out of date after an error, and a second BEGIN would commit.
        if self._sends_begin_and_end and not (self.has_begun if self.is_mysql else self.in_transaction()):
            self.execute("BEGIN")
        self.has_begun = True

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
            self.send_later("COMMIT AND CHAIN")

    def has_committed_marked(self) -> bool:
        """Roll back, and return whether the marked transaction of PostgreSQL was committed before."""
        if not (self.is_postgres and self.marked and self.in_transaction()):
            return False
        self._later = ["ROLLBACK AND CHAIN"]
        return self.marked_status() == "committed"

    @contextlib.contextmanager
    def rolling_back(self) -> Iterator[None]:
        """Roll back if the block raises."""
        try:
            yield
        except BaseException:
            # A broken connection must not hide the cause.
            with contextlib.suppress(self._connection.Error):
                _sync(self._connection)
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


def send(connection: Any, statements: Sequence[str], values: Sequence[object] | None = None) -> Sequence[Sequence[Any]]:
    """Run statements in one round trip, and return the rows of the last. Only a single one can have parameters."""
    if not hasattr(connection, "pgconn"):
        with connection.cursor() as cursor:
            cursor.execute("; ".join(statements), values)
            rows = cursor.fetchall() if cursor.description else ()
        return [tuple(row.values()) if isinstance(row, dict) else row for row in rows]
    # psycopg accepts several statements in one text only if it does not prepare them, and never in a pipeline.
    prepare = None if values else False
    with connection.cursor(row_factory=lambda _: tuple) as cursor:
        if _is_in_pipeline(connection):
            with connection.pipeline():  # its end waits for the replies
                for statement in statements[:-1]:
                    connection.execute(statement, prepare=False)
                cursor.execute(statements[-1], values, prepare=prepare)
        else:
            cursor.execute("; ".join(statements), values, prepare=prepare)
        while cursor.nextset():
            pass
        return () if cursor.rownumber is None else list(cursor.fetchall())


def dialect_of(connection: Any) -> str:
    """Return "postgresql" or "mysql"."""
    if not hasattr(connection, "__aenter__"):
        if hasattr(getattr(connection, "info", None), "transaction_status"):
            return "postgresql"
        if hasattr(connection, "server_status"):
            return "mysql"
    raise Unsupported(
        f"a {type(connection).__name__} is not a blocking connection of psycopg, psycopg2 or PyMySQL; "
        "use other drivers through `fencepost.sqlalchemy` or `fencepost.django`"
    )


def is_async(connection: Any) -> bool:
    """Return whether the connection is of asyncpg, or an `AsyncConnection` of psycopg."""
    return hasattr(connection, "fetchval") or (hasattr(connection, "pgconn") and hasattr(connection, "__aenter__"))


def has_begun(connection: Any) -> bool:
    """Return whether a connection of psycopg or psycopg2 is in a transaction, as far as the replies show."""
    if not is_async(connection):
        _sync(connection)
    return connection.info.transaction_status in _POSTGRES_IN_TRANSACTION


def _is_in_pipeline(connection: Any) -> bool:
    return bool(hasattr(connection, "pgconn") and connection.pgconn.pipeline_status)


def _sync(connection: Any) -> None:
    """Wait for the replies to the user's statements in a pipeline. Until then, the transaction's status is unknown."""
    if _is_in_pipeline(connection):
        with connection.pipeline():
            pass


def _literal(key: Sequence[str]) -> str:
    """Return an expression for the text of a row's key."""
    return f"pg_catalog.format('({', '.join(['%%L'] * len(key))})', {', '.join(key)})"

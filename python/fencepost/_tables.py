"""The statements for strict tables, whichever library sends them.

A transaction declares its fences in a setting of PostgreSQL, or in user variables of MySQL, where the tables' triggers
read them. `Database` builds those statements, and each library has a subclass that runs them and finds the named rows.
"""

from __future__ import annotations

import abc
import contextlib
import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Literal

from fencepost import _native
from fencepost._calls import run
from fencepost._codes import MYSQL_DOES_NOT_EXIST, has_code
from fencepost._keys import Keys, Shape, TextKeys
from fencepost._warnings import warn
from fencepost.errors import Invalid, Unsupported

Mode = Literal["advance", "write"]

# A deadlock, a lock wait timeout and a row that has changed since the snapshot can roll back the whole transaction.
_MYSQL_ROLLBACKS = (1213, 1205, 1020)
# Drivers limit the parameters of a statement, and SQLite the depth of a condition.
_KEYS_AT_ONCE = 500
# Two attributes that we add to a connection, since it can outlive a `Database`: the statements that have declared its
# present fences, and whether it has got one of `_MYSQL_ROLLBACKS`.
_DECLARED = "_fencepost_stated"
_ROLLED_BACK = "_fencepost_rolled_back"

SHARED = _native.shared_statements()
"""The statements of PostgreSQL that all languages share. Their files in `crates/patterns/src/fenced` explain them."""

# Adds the table's `Shape` to `prepare.sql`, and `{more}` stands for further columns. The trigger type 19 means BEFORE
# UPDATE FOR EACH ROW. Functions are qualified and operators get exact types, so that no overload fits better.
_SHAPE = """
SELECT fences, transaction, shows_writer, is_plain AND NOT EXISTS (
        SELECT FROM pg_catalog.pg_trigger WHERE tgrelid = c.oid AND tgtype & '19' = 19 AND tgname <> 'fencepost_before'
    ) AS updates_each_row,
    relkind IS DISTINCT FROM 'v' OR pg_catalog.pg_relation_is_updatable(c.oid, false) & 4 = 4 AS is_lockable
    {more}
FROM ({prepare}) AS prepared LEFT JOIN pg_catalog.pg_class AS c ON c.oid = relation"""
_KEY_AND_FUNCTION = """, (
    SELECT CAST(pg_catalog.json_agg(attname) AS text)
    FROM pg_catalog.pg_constraint JOIN pg_catalog.pg_attribute ON attrelid = conrelid AND attnum = ANY (conkey)
    WHERE conrelid = c.oid AND contype = 'p'
    HAVING pg_catalog.bool_and(pg_catalog.has_column_privilege(attrelid, attnum, 'SELECT'))
) AS key, (
    SELECT CAST(CAST(oid AS regproc) AS text) FROM pg_catalog.pg_proc WHERE pronamespace = relnamespace
        AND proname = 'fencepost_recheck' AND pg_catalog.has_function_privilege(oid, 'EXECUTE')
) AS recheck"""
_PREPARE = _SHAPE.format(prepare=SHARED["prepare"], more="")
_PREPARE_WITH_KEY = _SHAPE.format(prepare=SHARED["prepare"], more=_KEY_AND_FUNCTION)


class Database(abc.ABC):
    """A connection in a transaction."""

    transaction = 0
    """On PostgreSQL, the id of the transaction that has set the latest fences."""
    marked = 0
    """The same at the latest `mark_transaction`."""

    def __init__(self, dialect: str, connection: object) -> None:
        self.is_sqlite = dialect == "sqlite"
        self.is_mysql = not self.is_sqlite and is_mysql(dialect)
        self.is_postgres = not (self.is_sqlite or self.is_mysql)
        self._connection_attributes = vars(connection)

    @property
    @abc.abstractmethod
    def driver(self) -> object:
        """The driver's own connection."""

    @abc.abstractmethod
    def execute(self, sql: str, values: Sequence[object] | None = None) -> Sequence[Sequence[Any]]:
        """Run a statement, and return its rows."""

    @abc.abstractmethod
    def touch(self, rows: Any, column: str, mode: Mode, fences: Mapping[str, int]) -> tuple[list[Keys], bool]:
        """Update the rows that the user has named once, with these fences. Return them, and whether they exist."""

    def execute_with_text(self, statement: str, text: str) -> Sequence[Sequence[Any]]:
        """Run a statement of PostgreSQL whose parameter `$1` is this text."""
        return self.execute(statement.replace("$1", postgres_text(text)))

    def wait(self, call: _native.Call) -> Any:
        """Wait for a call to the store, as this connection waits for its server."""
        return run(call)

    def touch_keys(self, found: list[Keys], mode: Mode, fences: Mapping[str, int]) -> tuple[list[Keys], bool]:
        """Do the work of `touch` for rows whose keys an ORM has read."""
        shapes = {target: self.prepare(target, mode, fences) for target in dict.fromkeys(keys.target for keys in found)}
        for keys in found:
            keys.touch(self, shapes[keys.target])
        return found, any(keys.fences for keys in found)

    def prepare(self, target: str, mode: Mode, fences: Mapping[str, int], *, with_key: bool = False) -> Shape:
        """Set the fences, and describe the table in the same round trip."""
        if not self.is_postgres:
            self.set_fences(mode, fences)
            return Shape(shows_writer=self.is_mysql)
        given = {"declaration": _setting(mode, fences), "target": unescaped(target), "column": "fence"}
        statement = _PREPARE_WITH_KEY if with_key else _PREPARE
        (row,) = self.execute_with_text(statement, json.dumps(given, ensure_ascii=False))
        _, self.transaction, shows_writer, updates_each_row, is_lockable, *more = row
        key, recheck = more or (None, None)
        return Shape(bool(shows_writer), bool(updates_each_row), is_lockable, json.loads(key or "[]"), recheck)

    def set_fences(self, mode: Mode, fences: Mapping[str, int]) -> None:
        """Set the fences of these locks until the end of the transaction. New rows get the first one."""
        if not self.is_mysql:
            return self._declare(postgres_fences(mode, fences))
        text = _setting(mode, fences)
        setting = f"CONCAT(@fencepost_transaction, X'{text.encode().hex()}')"  # names are the user's text
        # Without the transaction's number, an older table rejects the writes, rather than use only the first fence.
        several = f"SELECT {setting}, NULL INTO @fencepost_leases, @fencepost_transaction"
        one = f"SELECT {setting} INTO @fencepost_leases"
        first_fence = next(iter(fences.values()))
        self._declare(f"CALL fencepost_set_fence({first_fence:d})", one if len(fences) == 1 else several)

    def bypass(self) -> None:
        """Let the transaction write without a fence."""
        if not self.is_mysql:
            return self._declare(_declaration("':bypass'"))
        try:
            self._declare("CALL fencepost_bypass_fence()")
        except Exception as error:
            if not has_code(error, MYSQL_DOES_NOT_EXIST):  # no table is fenced yet
                raise

    @contextlib.contextmanager
    def restoring(self, goes_on: Callable[[], bool]) -> Iterator[None]:
        """Return to the present fences after the block, if the transaction `goes_on`."""
        outer = self._connection_attributes.get(_DECLARED)
        none = (
            "SELECT NULL, NULL INTO @fencepost_transaction, @fencepost_leases" if self.is_mysql else _declaration("''")
        )
        try:
            yield
        except BaseException:
            with contextlib.suppress(Exception):  # the error has aborted the transaction, and must not be hidden
                if goes_on():
                    self._declare(*outer or [none])
            raise
        else:
            if goes_on():
                self._declare(*outer or [none])
        finally:
            self._connection_attributes[_DECLARED] = outer

    def mark_transaction(self) -> None:
        """Remember the transaction that has just set the fences, so that `check_transaction` can tell if it has ended.

        PostgreSQL identifies it by its id. On MySQL, a savepoint serves as the mark, since it ends with it.
        """
        self.marked = self.transaction
        if self.is_mysql:
            self._connection_attributes[_ROLLED_BACK] = False
            self.execute("SAVEPOINT fencepost")

    def check_transaction(self) -> bool:
        """Return whether the block may have committed the marked transaction. Warn or raise if it has ended."""
        status = self.marked_status()
        if status == "deadlock":  # a COMMIT would succeed all the same
            raise Invalid(
                "the block has caught an error that ended its transaction, such as a deadlock; "
                "what it has not committed is rolled back; let database errors leave the block",
                applied=None,
            )
        if status == "aborted":
            raise Invalid(
                "the block's transaction was rolled back, by the block or by a commit after an error, so its "
                "writes are lost; let database errors leave the block, and raise an exception to roll back",
                applied=None,  # the block may have committed a later transaction
            )
        if status == "committed":
            warn(
                "the block has committed through its driver, which skips some checks and ends the fence; "
                "the committed work stays; remove that commit: `fenced` commits at the end of the block"
            )
        elif status == "ended":
            warn(
                "a statement or procedure has ended the block's transaction and its fence; "
                "the committed work stays; remove that commit or rollback: `fenced` commits at the end of the block"
            )
        return status in ("committed", "ended")

    def marked_status(self) -> str:
        """Return what `txid_status` says of the marked transaction. MySQL knows only "ended" and "deadlock"."""
        if self.is_postgres:
            return str(self.execute(f"SELECT pg_catalog.txid_status({self.marked:d})")[0][0])
        try:
            if self.is_mysql:
                self.execute("RELEASE SAVEPOINT fencepost")
        except Exception as error:
            if not has_code(error, MYSQL_DOES_NOT_EXIST):
                raise
            return "deadlock" if self._connection_attributes[_ROLLED_BACK] else "ended"
        return "in progress"

    def by_keys(self, table: str, key: Sequence[str], keys: Sequence[Sequence[object]], column: str) -> list[Keys]:
        """Return the rows that have these values in the columns `key`."""
        names = [self.quoted(name) for name in key]
        fence = names[0] if self.is_sqlite else self.quoted(column)

        def of(batch: Sequence[Sequence[object]]) -> Keys:
            if len(names) == 1:
                where = f"{names[0]} IN ({', '.join(['%s'] * len(batch))})"
            else:
                where = " OR ".join([" AND ".join(f"{name} = %s" for name in names)] * len(batch))
            return TextKeys(table, self.quoted_table(table), fence, where, [value for row in batch for value in row])

        return [of(batch) for batch in batches(keys)]

    def quoted(self, name: str) -> str:
        """Return the name as a part of a statement that has parameters."""
        mark = "`" if self.is_mysql else '"'
        return mark + name.replace(mark, mark * 2).replace("%", "%%") + mark

    def quoted_table(self, table: str) -> str:
        """The same for `TABLE` or `SCHEMA.TABLE`."""
        return ".".join(map(self.quoted, table.split(".", 1)))

    def _declare(self, *statements: str) -> None:
        """Run statements that set the fences, and keep them so that `restoring` can repeat them."""
        for statement in () if self.is_sqlite else statements:
            rows = self.execute(statement)
            if self.is_postgres:
                self.transaction = rows[0][1]
        self._connection_attributes[_DECLARED] = statements


def note_error(connection: object, error: BaseException) -> None:
    """Remember an error of a statement. MySQL does not show later whether a commit or an error ended a transaction."""
    if has_code(error, *_MYSQL_ROLLBACKS):
        vars(connection)[_ROLLED_BACK] = True


def is_mysql(dialect: str) -> bool:
    """Return True for MySQL and MariaDB, and False for PostgreSQL. It takes the names of SQLAlchemy and Django."""
    if dialect not in ("postgresql", "mysql", "mariadb"):
        raise Unsupported(f"{dialect} has no fenced tables; use postgresql, mysql or mariadb")
    return dialect != "postgresql"


def batches(keys: Sequence[Any]) -> Iterator[Sequence[Any]]:
    """Yield as many keys at a time as fit into a statement."""
    return (keys[first : first + _KEYS_AT_ONCE] for first in range(0, len(keys), _KEYS_AT_ONCE))


def related_rows(remedy: str) -> Invalid:
    """Return the error for a query that reads more rows than it names."""
    return Invalid(f"the query loads related rows, which would get no fence; pass a query for each model, {remedy}")


def open_transaction(remedy: str = "commit or roll back before `fenced`") -> Invalid:
    """Return the error for a transaction that began before the block."""
    return Invalid(
        f"a transaction is open, and what it has read is not protected; {remedy}; "
        "for several locks, write one block with `{lease: rows, other_lease: other_rows}`"
    )


def failed_transaction() -> Invalid:
    """Return the error for a block that has ended normally, but cannot commit."""
    return Invalid(
        "the transaction was aborted in the block, so nothing is written; "
        "let database errors leave the block, or catch them around a savepoint"
    )


def postgres_text(text: str) -> str:
    """Return an expression for the text that needs no escaping, whatever the driver and the server's settings."""
    return f"pg_catalog.convert_from(pg_catalog.decode('{text.encode().hex()}', 'hex'), 'UTF8')"


def postgres_fences(mode: Mode, fences: Mapping[str, int]) -> str:
    """Return the statement that sets these fences."""
    return _declaration(postgres_text(_setting(mode, fences)))


def unescaped(sql: str) -> str:
    """Return a part of a statement with parameters as a part of one without."""
    return sql.replace("%%", "%")


def _setting(mode: Mode, fences: Mapping[str, int]) -> str:
    return _native.fence_setting(mode == "advance", list(fences.items()))


def _declaration(expression: str) -> str:
    return SHARED["declare"].replace("$1", expression)

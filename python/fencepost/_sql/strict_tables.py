"""The statements for strict tables, whichever library sends them.

A transaction declares its fences in a setting of PostgreSQL, or in user variables of MySQL, where the tables' triggers
read them. `Database` builds those statements, and each library has a subclass that runs them and finds the named rows.
"""

from __future__ import annotations

import abc
import contextlib
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Literal

from fencepost import _native
from fencepost._runtime.native_calls import run
from fencepost._sql.error_codes import MYSQL_DOES_NOT_EXIST, has_code
from fencepost.errors import Invalid, Unsupported

if TYPE_CHECKING:
    from fencepost._sql.row_keys import Keys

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


class Database(abc.ABC):
    """A connection in a transaction."""

    transaction = 0
    """On PostgreSQL, the id of the work's transaction."""
    refuses_late_writes = False
    """Whether the transactions that the block begins by itself are read-only."""
    on_commit = "allow"
    """What PostgreSQL does if the block commits by itself. An ORM's test may go on in an outer transaction."""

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
    def entries(self, rows: Any) -> Iterable[dict[str, Any]]:
        """On PostgreSQL, return the rows that the user has named, as the function for the advance takes them."""

    @abc.abstractmethod
    def touch(self, rows: Any, column: str, mode: Mode, fences: Mapping[str, int]) -> tuple[list[Keys], bool]:
        """On MySQL and SQLite, update those rows once, with these fences. Return them, and whether they exist."""

    @property
    def was_rolled_back(self) -> bool:
        """Whether an error that `note_error` has seen may have ended MySQL's transaction."""
        return bool(self._connection_attributes[_ROLLED_BACK])

    @was_rolled_back.setter
    def was_rolled_back(self, value: bool) -> None:
        self._connection_attributes[_ROLLED_BACK] = value

    def has_connection(self) -> bool:
        """Return False if the work has given the connection back to its pool. Another thread asks this."""
        return True

    def discard(self) -> None:  # noqa: B027
        """Give up a connection whose socket we have shut down, if its rollback would replace the work's exception."""

    def wait(self, call: _native.Call) -> Any:
        """Wait for a call to the store, as this connection waits for its server."""
        return run(call)

    def set_fences(self, mode: Mode, fences: Mapping[str, int]) -> None:
        """On MySQL, set the fences of these locks until the end of the transaction. New rows get the first one."""
        text = _native.fence_setting(mode == "advance", list(fences.items()))
        setting = f"CONCAT(@fencepost_transaction, X'{text.encode().hex()}')"  # names are the user's text
        # Without the transaction's number, an older table rejects the writes, rather than use only the first fence.
        several = f"SELECT {setting}, NULL INTO @fencepost_leases, @fencepost_transaction"
        one = f"SELECT {setting} INTO @fencepost_leases"
        first_fence = next(iter(fences.values()))
        self.declare(f"CALL fencepost_set_fence({first_fence:d})", one if len(fences) == 1 else several)

    def bypass(self) -> None:
        """Let the transaction write without a fence."""
        try:
            self.declare("CALL fencepost_bypass_fence()" if self.is_mysql else _declaration("':bypass'"))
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
        statements, values = outer or ([none], None)
        try:
            yield
        except BaseException:
            with contextlib.suppress(Exception):  # the error has aborted the transaction, and must not be hidden
                if goes_on():
                    self.declare(*statements, values=values)
            raise
        else:
            if goes_on():
                self.declare(*statements, values=values)
        finally:
            self._connection_attributes[_DECLARED] = outer

    def quoted(self, name: str) -> str:
        """Return the name as a part of a statement that has parameters."""
        mark = "`" if self.is_mysql else '"'
        return mark + name.replace(mark, mark * 2).replace("%", "%%") + mark

    def declare(self, *statements: str, values: Sequence[object] | None = None) -> Sequence[Sequence[Any]]:
        """Run statements that set the fences, and keep them for `restoring`. Return the rows of the last."""
        results = [() if self.is_sqlite else self.execute(statement, values) for statement in statements]
        self._connection_attributes[_DECLARED] = statements, values
        return results[-1]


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


def _declaration(expression: str) -> str:
    return SHARED["declare"].replace("$1", expression)

"""The named rows of a `fenced` block, and how a query shows that nobody else has written them.

The block first updates the rows (`touch`), so that the table's trigger gives them its fence. Before the commit, it
locks them and reads each fence again, along with a *proof*: an SQL condition that holds if the block wrote last.
"""

from __future__ import annotations

import abc
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

from fencepost._codes import MYSQL_DENIED, UNKNOWN_COLUMN, has_code

if TYPE_CHECKING:
    from fencepost._tables import Database


class Shape(NamedTuple):
    """What this user can do with a table or view."""

    shows_writer: bool
    """Whether a query can read who has written a row last. Views and column grants hide that."""
    updates_each_row: bool = False
    """Whether RETURNING shows all matching rows. A trigger or rule of the user can skip some."""
    is_lockable: bool = True
    """False for a view that only its triggers make updatable."""
    key: Sequence[str] = ()
    """The columns of the primary key, if the user can read them."""
    recheck: str | None = None
    """The name of the function for a `CommitGuard`, if the schema has it."""


class Keys(abc.ABC):
    """Rows of one table, by their primary keys. A condition would miss a row that a newer holder has changed."""

    shape = Shape(shows_writer=False)
    fences: Sequence[int | None] = ()
    """The fence of each row after `touch`."""

    def __init__(self, table: str, target: str) -> None:
        self.table = table
        self.target = target
        """The quoted name of the table, for a statement with parameters."""

    @abc.abstractmethod
    def update(self, database: Any, *, returning: bool) -> Sequence[Sequence[Any]]:
        """Set the fence of each row to itself, so that the trigger checks and replaces it. It can return the fences."""

    @abc.abstractmethod
    def select(self, database: Any, proof: str, condition: str, *, locking: bool) -> Sequence[Sequence[Any]]:
        """Return the fence and the expression `proof` for each row that also meets the condition."""

    def touch(self, database: Database, shape: Shape) -> None:
        """Update the rows, and note their fences."""
        self.shape = shape
        rows = self.update(database, returning=shape.updates_each_row)
        if not shape.updates_each_row:
            # Without a lock, MySQL could read the rows from an older snapshot.
            rows = self.select(database, "NULL", "1 = 1", locking=database.is_mysql)
        self.fences = [row[0] for row in rows]

    def lock(self, database: Database, proof: str, condition: str = "1 = 1") -> Sequence[Sequence[Any]]:
        """Keep others from changing the rows. Return each one's fence and `proof`, or None if that is hidden."""
        if self.shape.shows_writer:
            try:
                return self.select(database, proof, condition, locking=True)
            except Exception as error:
                # Only MySQL goes on after an error. There, older fenced tables lack the column, too.
                if not (database.is_mysql and has_code(error, *UNKNOWN_COLUMN, *MYSQL_DENIED)):
                    raise
                self.shape = self.shape._replace(shows_writer=False)
        return self.select(database, "NULL", condition, locking=self.shape.is_lockable)


class TextKeys(Keys):
    """Rows for a driver whose parameters are `%s`."""

    def __init__(self, table: str, target: str, fence: str, where: str, values: Sequence[object]) -> None:
        super().__init__(table, target)
        self.fence = fence
        self.where = where
        self.values = values
        self.update_statement = f"UPDATE {target} SET {fence} = {fence} WHERE {where}"

    def update(self, database: Database, *, returning: bool) -> Sequence[Sequence[Any]]:
        """See `Keys`."""
        clause = f" RETURNING {self.fence}" if returning else ""
        return database.execute(self.update_statement + clause, self.values)

    def select(self, database: Database, proof: str, condition: str, *, locking: bool) -> Sequence[Sequence[Any]]:
        """See `Keys`."""
        columns = f"{self.fence} AS seen, {proof} AS proof"
        clause = locking_clause(database) if locking else ""
        query = f"SELECT {columns} FROM {self.target} WHERE ({self.where}) AND {condition} {clause}"
        return database.execute(query, self.values)


def locking_clause(database: Database) -> str:
    """Return the clause that blocks updates. MySQL's FOR UPDATE can need more permissions than a column grant."""
    return "FOR NO KEY UPDATE" if database.is_postgres else "LOCK IN SHARE MODE" if database.is_mysql else ""


def proof_of_writer(database: Database, lock: str, transactions: Sequence[int]) -> str:
    """Return a condition for a row that this holder has written last. Two locks can have the same fence."""
    if database.is_mysql:
        return f"fencepost_lock <=> X'{lock.encode().hex()}'"
    ended = ", ".join(f"'{transaction % 2**32:d}'" for transaction in transactions)
    # `xmin` is the writer's 32-bit id, and the subtraction widens it for `txid_status`. A query sees no uncommitted
    # rows of others, so a writer in progress is this transaction or one of its savepoints, which have their own ids.
    status = "pg_catalog.txid_status(pg_catalog.txid_current() - pg_catalog.age(xmin))"
    return f"(CAST(xmin AS text) IN ({ended}) OR {status} = 'in progress') IS TRUE"

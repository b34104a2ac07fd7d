"""The named rows of a `fenced` block on MySQL and SQLite.

The block first updates the rows (`touch`), so that the table's trigger gives them its fence. Before the commit, it
locks them and reads each fence again, along with a *proof*: an SQL condition that holds if the block's lock wrote last.
"""

from __future__ import annotations

import abc
from collections.abc import Mapping, Sequence
from typing import Any

from fencepost._sql.error_codes import MYSQL_DENIED, MYSQL_UNKNOWN_COLUMN, has_code
from fencepost._sql.strict_tables import Database, Mode, batches

LOCKING = "LOCK IN SHARE MODE"
"""The clause that blocks updates. MySQL's FOR UPDATE can need more permissions than a column grant."""


class Keys(abc.ABC):
    """Rows of one table, by their primary keys. A condition would miss a row that a newer holder has changed."""

    fences: Sequence[int | None] = ()
    """The fence of each row after `touch`."""

    def __init__(self, table: str, *, shows_writer: bool) -> None:
        self.table = table
        self.shows_writer = shows_writer
        """Whether a query can read who has written a row last. Views and column grants hide that."""

    @abc.abstractmethod
    def update(self, database: Any) -> None:
        """Set the fence of each row to itself, so that the trigger checks and replaces it."""

    @abc.abstractmethod
    def select(self, database: Any, proof: str = "NULL") -> Sequence[Sequence[Any]]:
        """Return the fence and the expression `proof` for each row. On MySQL, lock them, which ignores the snapshot."""

    def touch(self, database: Database) -> None:
        """Update the rows, and note their fences."""
        self.update(database)
        self.fences = [seen for seen, _ in self.select(database)]

    def lock(self, database: Database, lock: str) -> Sequence[Sequence[Any]]:
        """Return each row's fence, and whether it is of this lock, or None if that is hidden."""
        if self.shows_writer:
            try:
                return self.select(database, f"fencepost_lock <=> X'{lock.encode().hex()}'")
            except Exception as error:
                # Older fenced tables lack the column, too.
                if not has_code(error, MYSQL_UNKNOWN_COLUMN, *MYSQL_DENIED):
                    raise
                self.shows_writer = False
        return self.select(database)


class TextKeys(Keys):
    """Rows for a driver whose parameters are `%s`. `fence` is the quoted column."""

    def __init__(self, database: Database, table: str, fence: str, where: str, values: Sequence[object]) -> None:
        super().__init__(table, shows_writer=database.is_mysql)
        self.target = ".".join(map(database.quoted, table.split(".", 1)))
        self.fence = fence
        self.where = where
        self.values = values

    def update(self, database: Database) -> None:
        """See `Keys`."""
        database.execute(f"UPDATE {self.target} SET {self.fence} = {self.fence} WHERE {self.where}", self.values)

    def select(self, database: Database, proof: str = "NULL") -> Sequence[Sequence[Any]]:
        """See `Keys`."""
        query = f"SELECT {self.fence} AS seen, {proof} AS proof FROM {self.target} WHERE {self.where}"
        return database.execute(f"{query} {LOCKING}" if database.is_mysql else query, self.values)


def by_keys(database: Database, table: str, key: Sequence[str], keys: Sequence[Any], column: str) -> list[Keys]:
    """Return the rows that have these values in the columns `key`."""
    names = [database.quoted(name) for name in key]
    fence = names[0] if database.is_sqlite else database.quoted(column)

    def of(batch: Sequence[Sequence[object]]) -> Keys:
        if len(names) == 1:
            where = f"{names[0]} IN ({', '.join(['%s'] * len(batch))})"
        else:
            where = " OR ".join([" AND ".join(f"{name} = %s" for name in names)] * len(batch))
        return TextKeys(database, table, fence, where, [value for row in batch for value in row])

    return [of(batch) for batch in batches(keys)]


def touch_all(database: Database, found: list[Keys], mode: Mode, fences: Mapping[str, int]) -> tuple[list[Keys], bool]:
    """Do the work of `Database.touch` for rows whose keys an ORM has read."""
    if found:
        database.set_fences(mode, fences)
    for keys in found:
        keys.touch(database)
    return found, any(keys.fences for keys in found)

"""What a `fenced` block does in one database. PostgreSQL has functions for that, and elsewhere we send each step."""

from __future__ import annotations

import abc
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Literal, NamedTuple

from fencepost._runtime.user_warnings import warn
from fencepost._sql.strict_tables import Database
from fencepost.errors import Busy, Error, Invalid, MissingRow

if TYPE_CHECKING:
    from fencepost._sql.fenced_blocks import Block

REPEAT = "the transaction is rolled back; acquire the lock again and repeat the work"
MIGRATE = (
    "add a migration with `FenceTable` or `fence_table`, which also refresh an older table; with SQLAlchemy's "
    "`create_all`, use `fence_on_create`"
)


class Part(NamedTuple):
    """A query of the user, and the lock that protects its rows."""

    lock: str
    rows: Any


class Doubt(NamedTuple):
    """A lock whose rows don't prove that no newer holder has come, so that the store has to confirm its lease."""

    lock: str
    reason: Literal["gone", "changed", "new", "hidden"]
    """A row is deleted or changed; it may have got no fence from the advance; or it doesn't show its writer."""


class Steps(abc.ABC):
    """The steps for the parts of a block that share a connection."""

    def __init__(self, block: Block, parts: Sequence[Part], database: Database) -> None:
        self._block = block
        self._parts = parts
        self.database = database
        """The connection of the present transaction. An ORM can use another one for each."""

    @abc.abstractmethod
    def advance(self) -> None:
        """Give the named rows their fences."""

    @abc.abstractmethod
    def begin(self) -> None:
        """Set the fences in the transaction of the work, and remember that transaction."""

    @abc.abstractmethod
    def prepare_flush(self) -> None:
        """Set the fences again for the writes that an ORM has kept back, since the block may have bypassed them."""

    @abc.abstractmethod
    def check(self) -> list[Doubt]:
        """Lock the rows, and raise if a newer holder has reached one."""

    @abc.abstractmethod
    def as_busy(self, error: Exception) -> Busy | None:
        """Return the error for the user if an attempt has timed out at a locked row, or waiting for its turn."""

    def explain(self, error: Exception) -> Error | None:
        """Return our own error for one that only this kind of database raises."""
        return None

    def _note_end(self, *, is_commit: bool) -> None:
        """Warn of a block that has ended its transaction, by a commit or in a way that looks like one."""
        self._block.has_committed = True
        cause, undesired = (
            ("the block has committed through its driver, which skips some checks and ends the fence", "commit")
            if is_commit
            else ("a statement or procedure has ended the block's transaction and its fence", "commit or rollback")
        )
        warn(f"{cause}; the committed work stays; remove that {undesired}: `fenced` commits at the end of the block")
        self._block.set_up()  # for the check, which runs in a later transaction


def not_strict(table: str | None) -> Invalid:
    """Return the error for a table that `fenced` cannot protect."""
    return Invalid(
        f"{table or 'a named table'} is not a strict table of this release, and could accept a late write, so nothing "
        f"is written; run `fencepost fence-table --strict {table or 'TABLE'}`, or {MIGRATE}"
    )


def missing_row(lock: str) -> Invalid:
    """Return the error for a named row that the advance has not found."""
    return MissingRow(
        f"a named row of the lock {lock!r} does not exist or is hidden, so an older holder could still write it; "
        "the block has not run; if row-level security may hide the row, set the tenant, role and `search_path` with "
        "SET LOCAL in `setup`, not inside the block; use `missing_ok=True` only for a row that may really be new, "
        "since it leaves a hidden row unprotected, and create that row with a plain INSERT, never an upsert",
        lock=lock,
    )


def locked_row(error: Exception, lock: str, problem: str, advice: str) -> Busy:
    """Return the error for an attempt that has timed out with the driver's `error`."""
    busy = Busy(f"{problem}; the block has not run; {advice}", lock=lock)
    busy.__cause__ = error
    return busy


def nested_block(lock: str) -> Invalid:
    """Return the error for a block inside another that has the same lease and database."""
    return Invalid(
        f"this block was started inside another one under the same lease of {lock!r}, so one could overwrite the "
        "other's update; it has not run; name all rows in the outer block, or begin this one after it",
        lock=lock,
    )

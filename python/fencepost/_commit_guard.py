"""Makes PostgreSQL check the named rows during a commit that `fenced` cannot intercept.

Python cannot replace the `commit()` of psycopg2, and a program can send COMMIT through any cursor. But the server runs
the query of a cursor WITH HOLD during the commit, and an error there rolls the transaction back:
https://www.postgresql.org/docs/current/sql-declare.html

The cursor's query passes a list of steps to the SQL function `fencepost_recheck`. Each step is the text of a statement
and a number of rows. The function runs the statement, and raises if it finds fewer rows. For a block that has named
the orders 41 and 42 under the fence 7, the steps are roughly these:

    statement                                                                                  rows
    SELECT set_config(…)                               sets the block's fences again           0
    SELECT FROM orders WHERE id IN (41, 42) FOR NO KEY UPDATE                                  2
    UPDATE orders SET fence = fence WHERE id IN (41, 42) AND (fence = 7 AND …) IS NOT TRUE     0

The second locks the rows, and fails if a newer holder has deleted one. The third finds the rows that somebody else has
written since the block began, and updates them so that the table's trigger rejects our fence if it is stale.

The block may also delete a row itself, say 42. The second step must then get `AND id NOT IN (42)` and expect one row,
which nobody knows before the commit. That is why a step consists of SQL expressions that *compute* its text and number.

Rejected: a deferred trigger, which needs a write to another table; locking the rows at the start of the block, which
lets a paused holder block the next one.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from fencepost._blocks import Block, Part
from fencepost._connections import Connected, LiteralKeys
from fencepost._keys import locking_clause
from fencepost._tables import postgres_fences, postgres_text, unescaped

# The cursor outlives a commit that has run it. With one name for all blocks, a connection keeps at most one.
_CLOSE = (
    "DO $$ DECLARE guard refcursor := 'fencepost_commit'; "
    "BEGIN CLOSE guard; EXCEPTION WHEN invalid_cursor_name THEN END $$"
)


class _Step(NamedTuple):
    """Two SQL expressions, which the server evaluates during the commit."""

    statement: str
    """The text of the statement to run."""
    size: str = "0"
    """How many rows it must find."""


class CommitGuard:
    """The guard of one block. It does nothing on MySQL, or in a schema that lacks `fencepost_recheck`."""

    def __init__(self, database: Connected, block: Block) -> None:
        self._database = database
        self._block = block
        self._is_open = False

    def open(self) -> None:
        """Guard the present transaction, from the next statement on."""
        named = [(part, keys) for part in self._block.parts for keys in part.keys if isinstance(keys, LiteralKeys)]
        function = next((keys.shape.recheck for _, keys in named if keys.shape.recheck), None)
        if function:
            # The block may have replaced its fences with a bypass.
            steps = [_Step(postgres_text(postgres_fences("write", self._block.fences)))]
            steps += [step for part, keys in named for step in self._steps(part, keys)]
            values = ", ".join(f"({statement}, {size})" for statement, size in steps)
            query = f"SELECT {function}(statement, size) FROM (VALUES {values}) AS steps (statement, size)"
            self._database.send_later(_CLOSE, f"DECLARE fencepost_commit CURSOR WITH HOLD FOR {query}")
            self._is_open = True

    def close(self) -> None:
        """Let the transaction commit, from the next statement on. The caller checks the rows."""
        if self._is_open:
            self._database.send_later(_CLOSE)
            self._is_open = False

    def _steps(self, part: Part, keys: LiteralKeys) -> Iterator[_Step]:
        """Yield the step that locks the rows of one table, and the step that lets the table judge them."""
        rows = f"FROM {keys.target} WHERE {keys.where}"
        locking = locking_clause(self._database) if keys.shape.is_lockable else ""
        is_own = f"{keys.fence} = {self._block.fences[part.lock]:d}"
        if keys.shape.shows_writer:
            yield _lock_unchanged_rows(keys, rows, locking)
            # Another lock can have the same fence, so we also ask for proof that this block has written the row last.
            is_own += f" AND {part.proof(self._database)}"
        else:
            # A view or a column grant hides `xmin` and `xmax`, which name the transactions that have written a row.
            yield _Step(_text(f"SELECT {rows} {locking}"), f"{len(keys.fences):d}")
        yield _Step(_text(f"{keys.update_statement} AND ({is_own}) IS NOT TRUE"))


def _lock_unchanged_rows(keys: LiteralKeys, rows: str, locking: str) -> _Step:
    """Lock the rows, except those that this transaction has updated or deleted, and so has locked already.

    The cursor's snapshot is from the start of the block. It still shows such rows, with our transaction as `xmax`.
    """
    changed_here = f"{rows} AND pg_catalog.age(xmax) = 0"
    listed = f"pg_catalog.string_agg({keys.literal}, ', ')"
    not_in_list = f"{_text(f' AND ({keys.names}) NOT IN (')} || {listed} || ')'"
    exclusion = _at_commit(f"coalesce({not_in_list}, pg_catalog.chr(32))", changed_here)  # a space if the list is empty
    changed = _at_commit("pg_catalog.count(*)", changed_here)
    return _Step(
        statement=f"{_text(f'SELECT {rows}')} || {exclusion} || ' {locking}'",
        size=f"{len(keys.fences):d} - CAST({changed} AS bigint)",
    )


def _at_commit(value: str, rows: str) -> str:
    """Return an expression that means `(SELECT value rows)`, but doesn't touch the table before the commit.

    With a real subquery, the cursor would keep the table open, and the block could run no DDL on it. `query_to_xml` is
    a built-in function that runs a query from its text, and `xmltable` unwraps the result.
    """
    found = f"pg_catalog.query_to_xml({_text(f'SELECT {value} AS value {rows}')}, false, true, '')"
    return f"(SELECT value FROM xmltable('/row' PASSING {found} COLUMNS value text))"


def _text(sql: str) -> str:
    """Return the SQL as a string literal."""
    return postgres_text(unescaped(sql))

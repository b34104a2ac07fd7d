"""Makes PostgreSQL check the named rows during a commit that `fenced` cannot intercept.

Python cannot replace the `commit()` of psycopg2, and a program can send COMMIT through any cursor. But the server runs
the query of a cursor WITH HOLD during the commit, and an error there rolls the transaction back:
https://www.postgresql.org/docs/current/sql-declare.html

The cursor's query passes a list of statements to the SQL function `fencepost_recheck`, which runs each one, and raises
if it finds fewer rows than expected. Those statements lock the named rows and let the table's triggers judge them.

Rejected: a deferred trigger, which needs a write to another table; locking the rows at the start of the block, which
lets a paused holder block the next one.
"""

from __future__ import annotations

from collections.abc import Iterator

from fencepost._blocks import Block, Part
from fencepost._connections import Connected, LiteralKeys
from fencepost._keys import locking_clause
from fencepost._tables import postgres_fences, postgres_text, unescaped

# The cursor outlives a commit that has run it. With one name for all blocks, a connection keeps at most one.
_CLOSE = (
    "DO $$ DECLARE guard refcursor := 'fencepost_commit'; "
    "BEGIN CLOSE guard; EXCEPTION WHEN invalid_cursor_name THEN END $$"
)


class CommitGuard:
    """The guard of one block. It does nothing on MySQL, or where only 0.1.2 has installed its functions."""

    def __init__(self, database: Connected, block: Block) -> None:
        self._database = database
        self._block = block
        self._is_open = False

    def open(self) -> None:
        """Guard the present transaction, from the next statement on."""
        named = [(part, keys) for part in self._block.parts for keys in part.keys if isinstance(keys, LiteralKeys)]
        function = next((keys.shape.recheck for _, keys in named if keys.shape.recheck), None)
        if function:
            steps = [(postgres_text(postgres_fences("write", self._block.fences)), "0")]  # the block may bypass them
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

    def _steps(self, part: Part, keys: LiteralKeys) -> Iterator[tuple[str, str]]:
        """Yield pairs of SQL expressions, which compute a statement's text and the number of rows that it must find."""
        rows = f"FROM {keys.target} WHERE {keys.where}"
        locking = locking_clause(self._database) if keys.shape.is_lockable else ""
        is_own = f"{keys.fence} = {self._block.fences[part.lock]:d}"
        if keys.shape.shows_writer:
            # The block itself may have deleted a row. The cursor's snapshot still has that row, with its deleter.
            # Locking it would find nothing and fail the commit. So leave out the rows that this transaction changed.
            changed_here = f"{rows} AND age(xmax) = 0"
            listed = f"string_agg({keys.literal}, ', ')"
            not_in_list = f"{_text(f' AND ({keys.names}) NOT IN (')} || {listed} || ')'"
            exclusion = _at_commit(f"coalesce({not_in_list}, chr(32))", changed_here)  # a space if the list is empty
            statement = f"{_text(f'SELECT {rows}')} || {exclusion} || ' {locking}'"
            yield statement, f"{len(keys.fences):d} - CAST({_at_commit('count(*)', changed_here)} AS bigint)"
            is_own += f" AND {part.proof(self._database)}"
        else:
            yield _text(f"SELECT {rows} {locking}"), f"{len(keys.fences):d}"
        # The table judges each row that somebody else has written.
        yield _text(f"{keys.update_statement} AND ({is_own}) IS NOT TRUE"), "0"


def _at_commit(value: str, rows: str) -> str:
    """Return an expression that runs a query late. A subquery would keep the table open, which forbids DDL on it."""
    found = f"query_to_xml({_text(f'SELECT {value} AS value {rows}')}, false, true, '')"
    return f"(SELECT value FROM xmltable('/row' PASSING {found} COLUMNS value text))"


def _text(sql: str) -> str:
    return postgres_text(unescaped(sql))

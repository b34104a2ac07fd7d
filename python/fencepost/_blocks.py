"""The steps of a `fenced` block, whichever library sends the statements.

1. The holder advances the fences of the named rows, in a transaction of its own. In the transaction of the work, a
   holder that is paused after its read would keep the rows locked, and the next holder could not work.
2. The block reads and writes.
3. Before the commit, the holder locks the named rows, and checks that nobody else has written them. So it also checks
   the rows that the block has only read, and no newer holder can advance them until the commit.

Step 3 is a query. Rejected: a second update, which runs the user's triggers again; a trigger that freezes paid invoices
would then reject each payment. Only if somebody else has written a row, the table judges an update, which is undone.
"""

from __future__ import annotations

import contextlib
import json
import re
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Union

from fencepost import _codes
from fencepost._codes import has_code, is_rejection
from fencepost._keys import Keys, proof_of_writer
from fencepost._leases import BaseLease, BaseLock, logger
from fencepost._outcomes import commit_unknown, is_lost_reply
from fencepost._tables import Database, failed_transaction
from fencepost.errors import Error, Invalid, Lost, MissingRow, Stale
from fencepost.states import LockState

Leases = Union[BaseLock[Any], BaseLease, Mapping[Any, Any]]
"""A request whose lock the block takes itself, one lease, or a dictionary from leases to their rows."""

_ADVANCE_TRIES = 5
# The seconds from which an advance is logged. One that succeeds may have had thousands of rows.
_SLOW_FAILURE = 0.5
_SLOW_SUCCESS = 2.0
# The statement can begin with comments.
_COMMIT = re.compile(r"(?:\s|/\*[^*]*(?:\*(?!/)[^*]*)*\*/|(?:--|#)[^\n]*\n)*COMMIT\b", re.IGNORECASE)
_REPEAT = "the transaction is rolled back; acquire the lock again and repeat the work"
_MYSQL_ADVICE = (
    "MariaDB's idle_transaction_timeout or MySQL's wait_timeout; also lower innodb_lock_wait_timeout, since a "
    "cancelled wait keeps a connection of the server for so long"
)
_STALE = (_codes.STALE_FENCE, r"the fence \d+ is stale")
_WRONG_LOCK = (_codes.WRONG_LOCK, "belongs to the lock")


@dataclass
class Part:
    """A query of the user, and the lock that protects its rows."""

    lock: str
    rows: Any
    keys: list[Keys] = field(default_factory=list)
    transactions: list[int] = field(default_factory=list)
    """On PostgreSQL, the ids of the block's transactions so far."""

    def proof(self, database: Database) -> str:
        """Return a condition for a row that this block has written last."""
        return proof_of_writer(database, self.lock, self.transactions)


class Block:
    """One `fenced` block. Its caller begins and ends the transactions."""

    highest_fence = 0
    """The highest fence that a block of this process has used. A `MemoryStore` resets and reads it."""

    has_committed = False
    """Whether the block has committed by itself. From then on, no error may ask the user to repeat the work."""

    def __init__(self, lease: Leases, rows: Sequence[Any], column: str, missing_ok: bool) -> None:
        self._column = column
        self._missing_ok = missing_ok
        self._leases: dict[str, BaseLease] = {}
        self.fences: dict[str, int] = {}
        self.parts: list[Part] = []
        self._databases: list[Database] = []
        self._drivers: list[object] = []
        self._is_checked = False
        self._failure: Exception | None = None
        rows = [some for some in rows if some is not None]
        if isinstance(lease, Mapping) and rows:
            raise Invalid("the dictionary names the rows of each lease; pass no further rows")
        for held, named in lease.items() if isinstance(lease, Mapping) else [(lease, rows)]:
            self._add(held, _listed(named))
        if not self.parts:
            raise Invalid("`fenced` got no rows to protect; name the rows that the block reads")
        Block.highest_fence = max(Block.highest_fence, *self.fences.values())

    @property
    def rows(self) -> list[Any]:
        """The queries of the user."""
        return [part.rows for part in self.parts]

    @property
    def leases(self) -> list[BaseLease]:
        """The leases, each once."""
        return list(dict.fromkeys(self._leases.values()))

    def _add(self, lease: object, rows: list[Any]) -> None:
        if not isinstance(lease, BaseLease):
            raise Invalid(
                f"a {type(lease).__name__} is no lease; pass `locks.lock(…)`, or the lease that it has given you"
            )
        fences = lease._write_fences()
        if len(rows) == 1 and isinstance(rows[0], Mapping):
            by_lock = rows[0]
        elif len(fences) == 1:
            by_lock = {lease.name: rows}
        else:
            raise Invalid(
                f"each of these locks has a fence of its own; name the rows of each: {{{lease.name!r}: rows, …}}"
            )
        for lock in [*by_lock, *sorted(fences)]:
            if lock not in fences:
                raise Invalid(f"the lease does not hold {lock!r}; its locks are {', '.join(lease.names)}")
            if self.fences.setdefault(lock, fences[lock]) != fences[lock]:
                raise Invalid(f"two leases have different fences of {lock!r}; pass only the current one", lock=lock)
            self._leases[lock] = lease
        self.parts += [Part(lock, some) for lock, named in by_lock.items() for some in _listed(named)]

    def advance(self, transaction: Callable[[], contextlib.AbstractContextManager[Sequence[Database]]]) -> None:
        """Shut older holders out. `transaction()` begins a transaction and yields a connection for each query."""
        for tries_left in reversed(range(_ADVANCE_TRIES)):
            try:
                with transaction() as databases:
                    return self._advance(databases)
            except Exception as error:
                if self._lacks_fences(error):
                    raise _not_strict("a named table") from error
                # The last writes of an older holder must not make the present one fail.
                if not (tries_left and has_code(error, *_codes.CHANGED_SINCE_SNAPSHOT, *_codes.DEADLOCK)):
                    raise

    def _advance(self, databases: Sequence[Database]) -> None:
        self._databases = list(databases)
        # In one order for all holders, so that two of them do not deadlock.
        for part, database in sorted(zip(self.parts, databases), key=lambda pair: pair[0].lock):
            fence = self.fences[part.lock]
            with _logging_long_wait(part.lock, database):
                part.keys, exists = database.touch(part.rows, self._column, "advance", {part.lock: fence})
            part.transactions = [database.transaction]
            for keys in part.keys:
                if not database.is_sqlite and any(seen != fence for seen in keys.fences):
                    raise _not_strict(keys.table)
            if not (self._missing_ok or exists):
                raise MissingRow(
                    f"a named row of the lock {part.lock!r} does not exist or is hidden, so an older holder could "
                    "still write it; the block has not run; if row-level security may hide the row, set the tenant, "
                    "role and `search_path` on the connection before `fenced`, not inside the block; "
                    "use `missing_ok=True` only for a row that may really be new, since it leaves a hidden row "
                    "unprotected, and create that row with a plain INSERT, never an upsert",
                    lock=part.lock,
                )

    def _lacks_fences(self, error: Exception) -> bool:
        """Return whether the fence column or MySQL's procedure does not exist."""
        if not has_code(error, *_codes.UNKNOWN_COLUMN, _codes.MYSQL_DOES_NOT_EXIST):
            return False
        message = str(error.__cause__ or error).partition("\n")[0]  # further lines repeat the statement
        return bool(re.search(rf"\b({re.escape(self._column)}|fencepost_set_fence)\b", message))

    def begin(self, databases: Sequence[Database]) -> None:
        """Set the fences in the transaction of the work."""
        self._databases = list(databases)
        self._drivers = [database.driver for database in databases]  # an ORM forgets one that has failed
        self._is_checked = False
        for database in dict.fromkeys(databases):
            database.set_fences("write", self.fences)
            database.mark_transaction()
        for part, database in zip(self.parts, databases):
            part.transactions.append(database.transaction)

    def check(self, flush: Callable[[], object] | None = None) -> None:
        """Raise unless the transaction may commit now. `flush` sends the writes that an ORM has kept back."""
        self._is_checked = False
        if self._failure:
            raise self._failure  # the block has swallowed it
        try:
            if flush or self._missing_ok or not all(map(self._is_intact, self.parts, self._databases)):
                self._examine(flush)
            self._check_leases()
        except Exception as error:
            if isinstance(error, Error):
                raise self.fail(error) from error.__cause__
            if has_code(error, _codes.IN_FAILED_TRANSACTION):
                raise self.fail(failed_transaction()) from error
            self._failure = error
            raise
        self._is_checked = True

    def check_before(self, statement: object) -> None:
        """Check the transaction if the block is about to send a COMMIT statement."""
        if isinstance(statement, str) and _COMMIT.match(statement):
            self.check()
            self.has_committed = True

    def fail(self, error: Error) -> Error:
        """Note that the block cannot commit, and return the error for its user."""
        if self.has_committed and not error.applied:
            kind = Lost if isinstance(error, Stale) else type(error)  # `Stale` promises that nothing was written
            cause = str(error).partition("; ")[0]
            state = "what the block has committed stays, so do not run it again; only what followed is rolled back"
            error = kind(f"{cause}; {state}", lock=error.lock, applied=True)
        self._failure = error
        return error

    def _is_intact(self, part: Part, database: Database) -> bool:
        """Lock the rows, and return whether that query proves both the rows and the transaction to be the block's."""
        if not (database.is_postgres and all(keys.shape.shows_writer for keys in part.keys)):
            return False
        for keys in part.keys:
            rows = keys.lock(database, part.proof(database), f"pg_catalog.txid_current() = {database.marked:d}")
            if self._count_own(part, rows) < len(keys.fences):
                return False
        return True

    def _examine(self, flush: Callable[[], object] | None) -> None:
        """Check the transaction and each table in turn, and ask the store about the locks whose rows leave a doubt."""
        for database in dict.fromkeys(self._databases):
            self.has_committed |= database.check_transaction()
            if flush:
                database.set_fences("write", self.fences)  # the block may have bypassed them
        if flush:
            flush()

        changed = []  # locks whose rows somebody may have deleted or changed
        unfenced = []  # locks whose rows may have got no fence from the advance
        unproven = []  # locks whose rows have the right fence, but don't show who wrote it
        for part, database in zip(self.parts, self._databases):
            for keys in part.keys:
                if not self._recheck(part, keys, database):
                    changed.append(part.lock)
                elif not keys.shape.shows_writer:
                    unproven.append(part.lock)
            if self._missing_ok:  # only a row can show that its table is strict
                for keys in database.touch(part.rows, self._column, "write", self.fences)[0]:
                    if not (database.is_sqlite or all(keys.fences)):
                        raise _not_strict(keys.table)
            # A newer holder of several locks may have inserted the row with the fence of another one.
            if database.is_sqlite or self._missing_ok:
                unfenced.append(part.lock)

        # If the store still has the lease, no newer holder has deleted or changed the rows.
        if lock := self._ended(changed):
            raise _changed(lock)
        self._check_leases()
        # For unproven rows, the right fence is enough while the store is unreachable.
        if lock := self._ended(unfenced) or self._known_to_be_lost(unproven):
            raise Lost(f"the store has ended the lease of {lock}; {_REPEAT}", lock=lock)

    def _recheck(self, part: Part, keys: Keys, database: Database) -> bool:
        """Lock the rows, and raise if the table rejects the fence. Return False if only the store can tell."""
        size = len(keys.fences)
        if database.is_sqlite:
            keys.touch(database, keys.shape)  # it has no fences, and only a write waits for other writers
            return len(keys.fences) == size
        rows = keys.lock(database, part.proof(database))
        own = self._count_own(part, rows)
        if own >= size:
            return keys.shape.is_lockable  # without a lock, the rows can still change before the commit
        has_other_writer = own < len(rows)
        if has_other_writer and not self._is_accepted(keys, database):
            # The table has given no verdict, so compare the fences here.
            if any((seen or 0) > self.fences[part.lock] and seen not in self.fences.values() for seen, _ in rows):
                raise Stale(f"a named row of {keys.table} has a newer fence; {_REPEAT}", lock=part.lock)
            return False
        return len(rows) >= size and keys.shape.shows_writer

    def _count_own(self, part: Part, rows: Sequence[Sequence[Any]]) -> int:
        """Count the rows that have this block's fence and, where the table shows it, this block as their writer."""
        return sum(seen == self.fences[part.lock] and (proof is None or bool(proof)) for seen, proof in rows)

    def _is_accepted(self, keys: Keys, database: Database) -> bool:
        """Let the table judge an update, and undo it. Return False if another error has come before its verdict."""
        database.set_fences("write", self.fences)  # the block may have bypassed them
        database.execute("SAVEPOINT fencepost_judged")
        try:
            keys.update(database, returning=False)
            is_accepted = True
        except Exception as error:
            is_final = has_code(error, *_codes.CHANGED_SINCE_SNAPSHOT, *_codes.DEADLOCK)
            if is_final or is_rejection(error, *_STALE) or is_rejection(error, *_WRONG_LOCK):
                raise
            is_accepted = False
        database.execute("ROLLBACK TO SAVEPOINT fencepost_judged")
        return is_accepted

    @contextlib.contextmanager
    def explaining(self, is_row_gone: Callable[[Exception], bool] = lambda _: False) -> Iterator[None]:
        """Turn the database's rejections into our errors. `is_row_gone` recognizes an ORM's error for a deleted row."""
        self._check_leases()
        try:
            yield
        except Error as error:
            if error is self._failure and self.has_committed and not error.applied:
                raise self.fail(error) from error
            raise
        except Exception as error:
            # After the check, the error can be that of a hook that runs after the commit.
            if not self._is_checked and (explained := self._explain(error, is_row_gone(error))):
                raise self.fail(explained) from error
            if self._is_checked and is_lost_reply(error, self._drivers):
                raise commit_unknown(next(iter(self.fences))) from error
            raise
        for lease in self.leases:
            lease._has_fenced_commit = True

    def _explain(self, error: Exception, is_row_gone: bool) -> Error | None:
        if is_rejection(error, *_STALE):
            return self._stale(error)
        if is_rejection(error, *_WRONG_LOCK):
            return Invalid(
                f"{_first_line(error, 'this row')}; the transaction is rolled back; "
                "hold that lock too, and name the row under it"
            )
        if len(self.fences) > 1 and is_rejection(error, _codes.NO_FENCE, "no fence is set"):
            return Invalid(
                "a table has found no fence for these locks; the write is rolled back; "
                "if the table is of Fencepost 0.1.2, upgrade it: run `fencepost fence-table --strict` or its migration "
                "again; otherwise a commit, or a deadlock that the block has caught, has ended the transaction"
            )
        is_changed = is_row_gone or has_code(error, _codes.DELETED_AT_COMMIT, *_codes.CHANGED_SINCE_SNAPSHOT)
        if is_changed and (lock := self._known_to_be_lost(list(self.fences))):
            return _changed(lock)
        if has_code(error, _codes.DELETED_AT_COMMIT):
            return Invalid(
                "a named row is gone, and the server cannot tell whether the block has removed it; the transaction is "
                "rolled back; remove that commit: `fenced` commits at the end of the block"
            )
        return None

    def _check_leases(self) -> None:
        for lease in self._leases.values():
            lease.check()

    def _ended(self, locks: Sequence[str]) -> str | None:
        """Return one of these locks whose lease has ended. It asks the store: the client hears of a break later."""
        for lock in dict.fromkeys(locks):
            lease = self._leases[lock]
            if lease._loss():
                return lock
            states = map(LockState._of, json.loads(self._databases[0].wait(lease._client.inspect(lock))))
            if self.fences[lock] not in (holder.fence for state in states for holder in state.holders):
                return lock
        return None

    def _known_to_be_lost(self, locks: Sequence[str]) -> str | None:
        """Like `_ended`, but return None if the store cannot be asked."""
        with contextlib.suppress(Error):
            return self._ended(locks)
        return None

    def _stale(self, error: Exception) -> Stale:
        rejection = _first_line(error, "the fence")
        if lock := self._known_to_be_lost(list(self.fences)):
            return Stale(f"the lease of {lock} has ended, and {rejection}; {_REPEAT}", lock=lock)
        return Stale(
            f"{rejection}; the transaction is rolled back; if the lock has not passed on, "
            "the row has the fence of another lock or store: reset it as docs/reference/strict-tables.md says",
            lock=next(iter(self.fences)),
        )


@contextlib.contextmanager
def _logging_long_wait(lock: str, database: Database) -> Iterator[None]:
    """Name the usual cause of a slow advance, also if a timeout or a cancellation ends it."""
    began = time.monotonic()
    slow = _SLOW_FAILURE
    try:
        yield
        slow = _SLOW_SUCCESS
    finally:
        waited = time.monotonic() - began
        if waited >= slow and not database.is_sqlite:
            logger.warning(
                "`fenced` has waited %.1f s for the rows of %r; the transaction of a paused holder may have locked "
                "them; to let the server end such transactions, set %s",
                waited,
                lock,
                _MYSQL_ADVICE if database.is_mysql else "idle_in_transaction_session_timeout",
            )


def _listed(rows: Any) -> list[Any]:
    return list(rows) if isinstance(rows, (list, tuple)) else [rows]


def _first_line(error: Exception, start: str) -> str:
    """Return the trigger's message from `start` on, without what drivers and ORMs add to it."""
    texts = [str(part) for each in (error.__cause__, error) if each for part in each.args]
    found = re.search(f"{start}.*", "\n".join(texts))
    return found[0] if found else "the table has rejected a write"


def _changed(lock: str) -> Stale:
    return Stale(f"the lease of {lock} has ended, and a row was deleted or changed meanwhile; {_REPEAT}", lock=lock)


def _not_strict(table: str) -> Invalid:
    return Invalid(
        f"{table} would accept a late write, so nothing is written; use `fencepost fence-table --strict`, "
        "a migration that fences it, or with SQLAlchemy's `create_all`, `fence_on_create`"
    )

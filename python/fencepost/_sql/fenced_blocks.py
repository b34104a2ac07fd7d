"""The steps of a `fenced` block, whichever library sends the statements.

1. The holder advances the fences of the named rows, in a transaction of its own. In the transaction of the work, a
   holder that is paused after its read would keep the rows locked, and the next holder could not work.
2. The block reads and writes.
3. Before the commit, the holder locks the named rows, and checks that nobody else has written them. So it also checks
   the rows that the block has only read, and no newer holder can advance them until the commit.

A `Block` has what all databases share: the leases, the store and the errors. `Steps` send the statements.
"""

from __future__ import annotations

import contextlib
import inspect
import json
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, TypeVar, Union

from fencepost._checks.open_transactions import inside_own_transaction
from fencepost._locking.leases import BaseLease, BaseLock
from fencepost._sql import error_codes
from fencepost._sql.error_codes import has_code, is_rejection, is_stale_fence, is_wrong_lock
from fencepost._sql.fenced_losses import LossWatch
from fencepost._sql.fenced_outcomes import commit_unknown, is_broken_connection, is_lost_reply
from fencepost._sql.fenced_steps import REPEAT, Doubt, Part, Steps
from fencepost._sql.fenced_waits import RowWait
from fencepost._sql.mysql_steps import MysqlSteps
from fencepost._sql.postgres_steps import PostgresSteps
from fencepost._sql.strict_tables import Database, failed_transaction
from fencepost.errors import Error, Invalid, Lost, Stale
from fencepost.states import LockState

Leases = Union[BaseLock[Any], BaseLease, Mapping[Any, Any]]
"""A request whose lock the block takes itself, one lease, or a dictionary from leases to their rows."""

Used = TypeVar("Used", bound=Database)
BeginTransaction = Callable[[], contextlib.AbstractContextManager[Sequence[Used]]]
"""Begins a transaction, yields a connection for each of the user's queries, and commits or rolls back."""

_CONFLICT_RETRIES = 4
_RESET = "reset the fence as docs/reference/strict-tables.md#reset-a-fence says"
# The statement can begin with comments.
_COMMIT = re.compile(r"(?:\s|/\*[^*]*(?:\*(?!/)[^*]*)*\*/|(?:--|#)[^\n]*\n)*COMMIT\b", re.IGNORECASE)


class Block:
    """One `fenced` block. Its caller begins and ends the transactions."""

    highest_fence = 0
    """The highest fence that a block of this process has used. A `MemoryStore` resets and reads it."""

    has_committed = False
    """Whether the block has committed by itself. From then on, no error may ask the user to repeat the work."""

    is_checked = False
    """Whether the block has passed its check, so that its commit is under way or over."""

    enclosing: Sequence[Block] = ()
    """The unfinished blocks around this one that share a lease with it."""

    watch: LossWatch | None = None
    """Frees the rows if a lease is lost. It is None until the work begins."""

    def __init__(
        self,
        given: Leases,
        lease: Leases,
        rows: Sequence[Any],
        column: str,
        missing_ok: bool,
        setup: Callable[[], object] | None,
        wait: RowWait,
    ) -> None:
        """`given` is the user's argument, and `lease` is the same or the lease of that request."""
        self.column = column
        self.missing_ok = missing_ok
        self.setup = setup
        self.wait = wait
        # The entries of a re-entrant lock have one fence.
        self.shares_lease = not isinstance(given, BaseLock) or given._share.mode == "reentrant"
        self.fences: dict[str, int] = {}
        self.parts: list[Part] = []
        self.drivers: list[object] = []
        self._leases: dict[str, BaseLease] = {}
        self._steps: dict[int, Steps] = {}
        """The steps of each database, by the place of its first part."""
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

    def set_up(self) -> None:
        """Run the user's `setup` in the present transaction."""
        if self.setup and inspect.iscoroutine(result := self.setup()):
            result.close()
            raise Invalid("`setup` is async, but this block is not; the block has not run; pass a plain function")

    @contextlib.contextmanager
    def running(self, advancing: BeginTransaction[Used], working: BeginTransaction[Used]) -> Iterator[Sequence[Used]]:
        """Shut older holders out, and yield the connections of the work's transaction. Call `check` at the end."""
        with contextlib.ExitStack() as transaction:
            databases = self._start(advancing, working, transaction)
            watch = self.watch = LossWatch(databases, self._lost_lock)
            try:
                yield databases
            finally:
                watch.stop()
                for database in databases if watch.has_cut else ():
                    database.discard()

    def _start(
        self, advancing: BeginTransaction[Used], working: BeginTransaction[Used], ends: contextlib.ExitStack
    ) -> Sequence[Used]:
        """Advance the fences and begin the work's transaction, with retries. `ends` then ends that transaction."""
        conflicts = 0
        self.wait.begin()
        while True:
            try:
                with advancing() as databases:
                    self._steps = dict(self._steps_for(databases))
                    self.set_up()
                    for steps in self._steps.values():
                        steps.advance()
                with contextlib.ExitStack() as attempt:
                    databases = attempt.enter_context(working())
                    self.begin(databases)
                    ends.push(attempt.pop_all())
                    return databases
            except Error:
                raise
            except Exception as error:
                if busy := next(filter(None, (steps.as_busy(error) for steps in self._steps.values())), None):
                    self.check_leases()
                    self.wait.note_timeout(busy)
                    continue
                # The last writes of an older holder must not make the present one fail.
                is_conflict = has_code(error, *error_codes.CHANGED_SINCE_SNAPSHOT, *error_codes.DEADLOCK)
                if not is_conflict or conflicts == _CONFLICT_RETRIES:
                    raise
                conflicts += 1

    def _lost_lock(self) -> str | None:
        ended = (lease.name for lease in self.leases if lease._loss())
        return None if self.is_checked else next(ended, None)

    def _steps_for(self, databases: Sequence[Database]) -> Iterator[tuple[int, Steps]]:
        for database in dict.fromkeys(databases):
            parts = [part for part, used in zip(self.parts, databases) if used is database]
            kind = PostgresSteps if database.is_postgres else MysqlSteps
            yield databases.index(database), kind(self, parts, database)

    def begin(self, databases: Sequence[Database]) -> None:
        """Set the fences in the transaction of the work."""
        self.drivers = [database.driver for database in databases]  # an ORM forgets one that has failed
        self.is_checked = False
        self.set_up()
        for place, steps in self._steps.items():
            steps.database = databases[place]
            steps.begin()

    def check(self, flush: Callable[[], object] | None = None) -> None:
        """Raise unless the transaction may commit now. `flush` sends the writes that an ORM has kept back."""
        self.is_checked = False
        if self._failure:
            raise self._failure  # the block has swallowed it
        try:
            if self.watch and self.watch.has_cut:
                self.check_leases()
            if flush:
                for steps in self._steps.values():
                    steps.prepare_flush()
                flush()
            self._confirm([doubt for steps in self._steps.values() for doubt in steps.check()])
            self.check_leases()
        except Exception as error:
            if isinstance(error, Error):
                raise self.fail(error) from error.__cause__
            if has_code(error, error_codes.IN_FAILED_TRANSACTION):
                raise self.fail(failed_transaction()) from error
            self._failure = error
            raise
        self.is_checked = True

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
        elif self.watch and self.watch.has_cut and self._hides_commits and error.applied is False:
            cause = str(error).partition("; ")[0]
            state = "its open transaction is rolled back; run it again only if it never commits by itself"
            error = Lost(f"{cause}; {state}", lock=error.lock, applied=None)
        self._failure = error
        return error

    @property
    def _hides_commits(self) -> bool:
        """Whether only the server knows of the block's own commit, so that a closed connection leaves a doubt."""
        return any(steps.database.is_postgres and steps.database.on_commit == "check" for steps in self._steps.values())

    def _confirm(self, doubts: Sequence[Doubt]) -> None:
        """Ask the store about the locks whose rows leave a doubt."""
        new = [lock for lock, reason in doubts if reason == "new"]
        hidden = [lock for lock, reason in doubts if reason == "hidden"]
        gone = [lock for lock, reason in doubts if reason not in ("new", "hidden")]
        if self.missing_ok:  # a query can lack some rows although it has found others
            new += [part.lock for part in self.parts]
        # If the store still has the lease, no newer holder has deleted or changed the rows.
        if lock := self._ended(gone):
            raise _changed(lock)
        self.check_leases()
        # For a hidden writer, the right fence is enough while the store is unreachable.
        if lock := self._ended(new) or self._known_to_be_lost(hidden):
            raise Lost(f"the store has ended the lease of {lock}; {REPEAT}", lock=lock)

    @contextlib.contextmanager
    def explaining(self, is_row_gone: Callable[[Exception], bool] = lambda _: False) -> Iterator[None]:
        """Turn the database's rejections into our errors. `is_row_gone` recognizes an ORM's error for a deleted row."""
        self.check_leases()
        try:
            with inside_own_transaction(lambda: not self.is_checked):
                yield
        except Error as error:
            if error is self._failure and self.has_committed and not error.applied:
                raise self.fail(error) from error
            raise
        except Exception as error:
            # After the check, the error can be that of a hook that runs after the commit.
            if not self.is_checked and (explained := self._explain(error, is_row_gone(error))):
                raise self.fail(explained) from error
            if self.is_checked and is_lost_reply(error, self.drivers):
                raise commit_unknown(next(iter(self.fences))) from error
            raise
        for lease in self.leases:
            lease._has_fenced_commit = True

    def _explain(self, error: Exception, is_row_gone: bool) -> Error | None:
        if self.watch and self.watch.has_cut and is_broken_connection(error, self.drivers):
            lock = self._lost_lock()
            return Lost(f"the lease of {lock} has ended, so the block's connection was closed; {REPEAT}", lock=lock)
        if is_stale_fence(error):
            return self._stale(error)
        if is_wrong_lock(error):
            return Invalid(
                f"{_first_line(error, 'this row')}; the transaction is rolled back; "
                "hold that lock too, and name the row under it"
            )
        if len(self.fences) > 1 and is_rejection(error, error_codes.NO_FENCE, "no fence is set"):
            return Invalid(
                "a table has found no fence for these locks; the write is rolled back; "
                "if the table is of Fencepost 0.1.2, upgrade it: run `fencepost fence-table --strict` or its migration "
                "again; otherwise a commit, or a deadlock that the block has caught, has ended the transaction"
            )
        is_changed = is_row_gone or has_code(error, error_codes.DELETED_AT_COMMIT, *error_codes.CHANGED_SINCE_SNAPSHOT)
        if is_changed and (lock := self._known_to_be_lost(list(self.fences))):
            return _changed(lock)
        if has_code(error, error_codes.DELETED_AT_COMMIT):
            return Invalid(
                "a named row is gone, and the server cannot tell whether the block has removed it; the transaction is "
                "rolled back; remove that commit: `fenced` commits at the end of the block"
            )
        return next(filter(None, (steps.explain(error) for steps in self._steps.values())), None)

    def check_leases(self) -> None:
        """Raise `Lost` if a lease has ended."""
        for lease in self._leases.values():
            lease.check()

    def _ended(self, locks: Sequence[str]) -> str | None:
        """Return one of these locks whose lease has ended. It asks the store: the client hears of a break later."""
        for lock in dict.fromkeys(locks):
            lease = self._leases[lock]
            if lease._loss():
                return lock
            states = map(LockState._of, json.loads(self._steps[0].database.wait(lease._client.inspect(lock))))
            if self.fences[lock] not in (holder.fence for state in states for holder in state.holders):
                return lock
        return None

    def _known_to_be_lost(self, locks: Sequence[str]) -> str | None:
        """Like `_ended`, but return None if the store cannot be asked."""
        with contextlib.suppress(Error):
            return self._ended(locks)
        return None

    def _stale(self, error: Exception) -> Error:
        rejection = _first_line(error, "the fence")
        first = next(iter(self.fences))
        with contextlib.suppress(Error):
            if lock := self._ended(list(self.fences)):
                return Stale(f"the lease of {lock} has ended, and {rejection}; {REPEAT}", lock=lock)
            if not self.watch:  # the advance has failed, and no newer holder can have existed
                return Invalid(
                    f"{rejection}; the block has not run; the lease is still valid, so that fence comes from another "
                    "store or from before a restore, and a retry will not help; make all writers use one store, and "
                    f"{_RESET}",
                    lock=first,
                )
        return Stale(
            f"{rejection}; the transaction is rolled back; if the lock has not passed on, "
            f"the row has the fence of another lock or store: {_RESET}",
            lock=first,
        )


def _listed(rows: Any) -> list[Any]:
    return list(rows) if isinstance(rows, (list, tuple)) else [rows]


def _first_line(error: Exception, start: str) -> str:
    """Return the trigger's message from `start` on, without what drivers and ORMs add to it."""
    texts = [str(part) for each in (error.__cause__, error) if each for part in each.args]
    found = re.search(f"{start}.*", "\n".join(texts))
    return found[0] if found else "the table has rejected a write"


def _changed(lock: str) -> Stale:
    return Stale(f"the lease of {lock} has ended, and a row was deleted or changed meanwhile; {REPEAT}", lock=lock)

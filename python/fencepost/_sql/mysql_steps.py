"""The steps of a `fenced` block on MySQL and MariaDB, and on SQLite, which has no fences and relies on the store.

The check before the commit is a query. Rejected: a second update, which runs the user's triggers again; a trigger that
freezes paid invoices would then reject each payment. Only if somebody else has written a row, the table judges an
update, which is undone.
"""

from __future__ import annotations

import contextlib
import re
import time
from collections.abc import Hashable, Iterator
from typing import Any

from fencepost._sql import error_codes
from fencepost._sql.error_codes import has_code, is_stale_fence, is_wrong_lock
from fencepost._sql.fenced_steps import REPEAT, Doubt, Part, Steps, locked_row, missing_row, nested_block, not_strict
from fencepost._sql.fenced_waits import SHORTEST_WAIT
from fencepost._sql.row_keys import Keys
from fencepost.errors import Busy, Invalid, Stale

# MySQL has this timeout only for the whole session, and its minimum is one second.
_SHORTEN_WAIT = "SET @fencepost_usual_wait = @@innodb_lock_wait_timeout, innodb_lock_wait_timeout = 1"
_RESTORE_WAIT = "SET innodb_lock_wait_timeout = @fencepost_usual_wait"


class MysqlSteps(Steps):
    """See `Steps`."""

    _is_transaction_checked = False
    _busy_lock: str | None = None
    """The lock at whose rows this attempt has timed out."""

    def advance(self) -> None:
        """See `Steps`."""
        self._refuse_nesting()
        self._keys: list[tuple[str, Keys]] = []
        with self._waiting_briefly() if self.database.is_mysql else contextlib.nullcontext():
            # In one order for all holders, so that two of them do not deadlock.
            for part in sorted(self._parts, key=lambda part: part.lock):
                self._advance(part)

    def begin(self) -> None:
        """See `Steps`. A savepoint marks the transaction, since it ends with it."""
        self.database.set_fences("write", self._block.fences)
        self.database.was_rolled_back = False
        if self.database.is_mysql:
            self.database.execute("SAVEPOINT fencepost")

    def prepare_flush(self) -> None:
        """See `Steps`."""
        self._check_transaction()
        self._is_transaction_checked = True
        self.database.set_fences("write", self._block.fences)

    def check(self) -> list[Doubt]:
        """See `Steps`."""
        if not self._is_transaction_checked:
            self._check_transaction()
        self._is_transaction_checked = False
        doubts = list(self._doubts())
        for part in self._parts if self._block.missing_ok else ():  # only a row can show that its table is strict
            for keys in self.database.touch(part.rows, self._block.column, "write", self._block.fences)[0]:
                if self.database.is_mysql and not all(keys.fences):
                    raise not_strict(keys.table)
        return doubts

    def as_busy(self, error: Exception) -> Busy | None:
        """See `Steps`."""
        if self._busy_lock is None:
            return None
        problem = f"another transaction, probably that of a paused holder, has locked a row under {self._busy_lock}"
        advice = "set MariaDB's idle_transaction_timeout or MySQL's wait_timeout, so that the server ends it"
        return locked_row(error, self._busy_lock, problem, advice)

    @contextlib.contextmanager
    def _waiting_briefly(self) -> Iterator[None]:
        """Let statements wait only a second for a row. The work then has the session's own timeout again."""
        self.database.execute(_SHORTEN_WAIT)
        try:
            yield
        except BaseException:
            with contextlib.suppress(Exception):  # a broken connection must not hide the cause
                self.database.execute(_RESTORE_WAIT)
            raise
        self.database.execute(_RESTORE_WAIT)

    def _may_wait_again(self, began: float) -> bool:
        """Return whether our short timeout has ended the wait, and not a trigger's NOWAIT or the session's limit."""
        ((usual,),) = self.database.execute("SELECT @fencepost_usual_wait")
        return time.monotonic() - began >= SHORTEST_WAIT / 2 and self._block.wait.waited() < int(usual)

    def _refuse_nesting(self) -> None:
        own = _address(self.database.driver) if self._block.enclosing and self.database.is_mysql else None
        for outer in self._block.enclosing if own else ():
            if own in map(_address, outer.drivers):
                raise nested_block(next(iter(self._block.fences)))

    def _advance(self, part: Part) -> None:
        fence = self._block.fences[part.lock]
        began = time.monotonic()
        try:
            found, exists = self.database.touch(part.rows, self._block.column, "advance", {part.lock: fence})
        except Exception as error:
            if self._lacks_fences(error):
                raise not_strict(None) from error
            if has_code(error, error_codes.MYSQL_LOCK_WAIT_TIMEOUT) and self._may_wait_again(began):
                self._busy_lock = part.lock
            raise
        for keys in found:
            if self.database.is_mysql and any(seen != fence for seen in keys.fences):
                raise not_strict(keys.table)
            self._keys.append((part.lock, keys))
        if not (self._block.missing_ok or exists):
            raise missing_row(part.lock)

    def _lacks_fences(self, error: Exception) -> bool:
        """Return whether the fence column or the procedure does not exist."""
        if not has_code(error, error_codes.MYSQL_UNKNOWN_COLUMN, error_codes.MYSQL_DOES_NOT_EXIST):
            return False
        message = str(error.__cause__ or error).partition("\n")[0]  # further lines repeat the statement
        return bool(re.search(rf"\b({re.escape(self._block.column)}|fencepost_set_fence)\b", message))

    def _check_transaction(self) -> None:
        """Warn or raise if the transaction of `begin` has ended."""
        try:
            if self.database.is_mysql:
                self.database.execute("RELEASE SAVEPOINT fencepost")
            return
        except Exception as error:
            if not has_code(error, error_codes.MYSQL_DOES_NOT_EXIST):
                raise
        if self.database.was_rolled_back:  # a COMMIT would succeed all the same
            raise Invalid(
                "the block has caught an error that ended its transaction, such as a deadlock; "
                "what it has not committed is rolled back; let database errors leave the block",
                applied=None,
            )
        self._note_end(is_commit=False)

    def _doubts(self) -> Iterator[Doubt]:
        for lock, keys in self._keys:
            if not self._recheck(lock, keys):
                yield Doubt(lock, "gone")
            elif not keys.shows_writer:
                yield Doubt(lock, "new" if self.database.is_sqlite else "hidden")

    def _recheck(self, lock: str, keys: Keys) -> bool:
        """Lock the rows, and raise if the table rejects the fence. Return False if only the store can tell."""
        size = len(keys.fences)
        if self.database.is_sqlite:
            keys.touch(self.database)  # only a write waits for other writers
            return len(keys.fences) == size
        fences = self._block.fences
        rows = keys.lock(self.database, lock)
        own = sum(seen == fences[lock] and (proof is None or bool(proof)) for seen, proof in rows)
        if own >= size:
            return True
        has_other_writer = own < len(rows)
        if has_other_writer and not self._is_accepted(keys):
            # The table has given no verdict, so compare the fences here.
            if any((seen or 0) > fences[lock] and seen not in fences.values() for seen, _ in rows):
                raise Stale(f"a named row of {keys.table} has a newer fence; {REPEAT}", lock=lock)
            return False
        return len(rows) >= size and keys.shows_writer

    def _is_accepted(self, keys: Keys) -> bool:
        """Let the table judge an update, and undo it. Return False if another error has come before its verdict."""
        self.database.set_fences("write", self._block.fences)  # the block may have bypassed them
        self.database.execute("SAVEPOINT fencepost_judged")
        try:
            keys.update(self.database)
            is_accepted = True
        except Exception as error:
            is_final = has_code(error, *error_codes.CHANGED_SINCE_SNAPSHOT, *error_codes.DEADLOCK)
            if is_final or is_stale_fence(error) or is_wrong_lock(error):
                raise
            is_accepted = False
        self.database.execute("ROLLBACK TO SAVEPOINT fencepost_judged")
        return is_accepted


def _address(driver: Any) -> Hashable:
    """Return the server and the database of a connection to MySQL, or None if the driver doesn't show them."""
    name = getattr(driver, "db", None)
    if not (name and hasattr(driver, "get_host_info")):
        return None
    return driver.get_host_info(), driver.port, name.decode() if isinstance(name, bytes) else name

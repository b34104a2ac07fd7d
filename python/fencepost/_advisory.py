"""The statements of `transaction_lock`, whichever library sends them. It takes PostgreSQL's advisory locks.

A `Request` usually begins with one plain query, which waits for all locks if the call has no wait timeout, and
otherwise tries them, all or none. If that doesn't settle it, or the names are too many for a try, it sends the DO block
of `lock_wait.sql`, which waits with a limit. The block comes second because the server compiles it for each call.

The server waits, so waiters are served in order and wake at once. Python's drivers cancel the statement of a cancelled
caller. sqlx does not, so the same wait in Rust is short and repeated. Rejected: polling.

The statements have a fixed set of texts, so that they do not flood `pg_stat_statements`.
"""

from __future__ import annotations

import functools
import itertools
import math
import re
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from fencepost import _native, _transactions
from fencepost._greenlets import current_hub
from fencepost._options import Deadline, Span
from fencepost._tables import SHARED
from fencepost.errors import Busy, Invalid, Unsupported

Send = Callable[[Sequence[str], "Sequence[object] | None"], Sequence[Sequence[Any]]]
"""Runs statements, with the parameters of the first, and returns the rows of the last."""

# All sessions share the server's table of locks, which has room for 6,400 by default.
_MAX_NAMES = 1000
# With more names, the server plans the plain try for longer than it runs the block.
_MAX_TRIED = 4
# In seconds. `lock_timeout` takes at most 24 days.
_LONGEST_WAIT = 24 * 60 * 60
_POLL_INTERVAL = 0.02

# Functions are qualified, since the user's search_path could find those of another role.
_REFUSALS = SHARED["lock_refusal"]
_HAS_TIMEOUTS = """
    WHEN pg_catalog.current_setting('lock_timeout') <> '0' OR pg_catalog.current_setting('statement_timeout') <> '0'
    THEN 'later'"""
_MAY_TAKE_SESSION_LOCKS = """
    pg_catalog.has_function_privilege('pg_catalog.pg_try_advisory_lock(bigint)', 'EXECUTE') AND
    pg_catalog.has_function_privilege('pg_catalog.pg_advisory_unlock(bigint)', 'EXECUTE')"""


class Request:
    """One call of `transaction_lock`. While it `goes_on`, send its `statements`, and `note` the answer."""

    sends_scripts = True
    """Whether the driver gets several statements in one text, which can have no parameters."""

    def __init__(
        self, dialect: str, names: str | Iterable[str], wait: Span | None, namespace: str | None, marker: str = "%s"
    ) -> None:
        """`marker` is the driver's form of a parameter, with `{}` for its number."""
        self.goes_on = dialect == "postgresql"
        if not (self.goes_on or (dialect == "sqlite" and _transactions.is_in_test)):
            for_tests = "; in a test, a `MemoryStore` lets the call pass" if dialect == "sqlite" else ""
            raise Unsupported(
                f"{dialect} has no named locks that end with a transaction; use PostgreSQL, or `locks.lock`{for_tests}"
            )
        listed = [names] if isinstance(names, str) else names
        self._names = {_native.advisory_key(namespace, name): name for name in listed}
        if not 0 < len(self._names) <= _MAX_NAMES:
            raise Invalid(f"the call has {len(self._names)} names; pass 1 to {_MAX_NAMES}")
        # All callers use one order, so that two calls do not deadlock.
        self._keys = sorted(self._names)
        self._wait = None if wait is None else _native.seconds(wait)
        self._deadline = Deadline(self._wait)
        self._marker = marker
        self._is_first = True

    def acquire(self, send: Send) -> None:
        """Take the locks with a blocking driver."""
        # The driver may block all greenlets of the thread, and one of them may be the holder.
        hub = current_hub()
        while self.goes_on:
            answer = send(*self.statements(may_wait=not hub))[0][0]
            self.note(answer)
            if hub and answer not in ("taken", "denied"):
                hub.select([], [], [], self._deadline.left(_POLL_INTERVAL))

    def statements(self, *, may_wait: bool = True) -> tuple[list[str], Sequence[object] | None]:
        """Return the next statements, and the parameters of the first."""
        is_first, self._is_first = self._is_first, False
        if is_first and may_wait and self._wait is None:
            # Each count has its own text, so the last key fills the list up to a power of two.
            count = 1 << (len(self._keys) - 1).bit_length()
            return [_wait_for_all(self._marker, count)], self._keys + self._keys[-1:] * (count - len(self._keys))
        if is_first and len(self._keys) == 1:
            return [SHARED["lock_try"].replace("$1", self._marker.format(1))], self._keys
        if is_first and len(self._keys) <= _MAX_TRIED:
            query, places = _with_parameters(_try_all_or_none(len(self._keys)), self._marker)
            return [query], [self._keys[place] for place in places]
        wait_ms = math.ceil((self._deadline.left(_LONGEST_WAIT if may_wait else 0) or 0) * 1000)
        values = [f"{wait_ms:d} ms", "{" + ",".join(map(str, self._keys)) + "}"]
        wait, keys = (f"'{value}'" for value in values) if self.sends_scripts else map(self._marker.format, (1, 2))
        arguments = SHARED["lock_arguments"].replace("$1", wait).replace("$2", keys)
        return [arguments, SHARED["lock_wait"], SHARED["lock_answer"]], None if self.sends_scripts else values

    def note(self, answer: str) -> None:
        """Raise if the server has refused the locks, or if the wait timeout has expired.

        Three answers lead to another round: the key of a busy lock, "later" if the first query has found its one lock
        busy or must not wait, and "denied" if this role lacks the permissions for `_try_all_or_none`.
        """
        if answer == "taken":
            self.goes_on = False
        elif answer == "outside" or not answer:
            raise outside_transaction("begin one first")
        elif answer == "standby":
            raise Invalid("this server is a standby, where the lock would exclude nobody; connect to the primary")
        elif answer == "snapshot":
            raise Invalid(
                "this transaction takes its snapshot before it has the lock, so it would not see what the last holder "
                "wrote; no lock is taken; use the isolation level READ COMMITTED"
            )
        elif answer != "denied" and self._deadline.has_passed():
            name = next(iter(self._names.values())) if answer == "later" else self._names[int(answer)]
            raise Busy(f"another transaction holds {name}; this call has taken no lock; try again later", lock=name)


@functools.lru_cache(32)
def _try_all_or_none(count: int) -> str:
    """Return a query that takes all locks, or takes none and answers with a busy key. CASE keeps the order.

    No function releases a transaction's lock. So session locks hold the earlier keys until the last one is taken.
    They would outlive an error, as from a full table of locks, so `exit_on_error` ends the session in that case.

    OFFSET skips the answer 'denied' if the role may take session locks. The server checks the privileges for all
    branches of a CASE, but only for those rows of VALUES that it reaches.
    """
    *earlier, last = (f"CAST(key_{place} AS bigint)" for place in range(count))
    steps = _calls([_copy_setting("exit_on_error", "fencepost.on_error"), "set_config('exit_on_error', 'on', true)"])
    undo = [_copy_setting("fencepost.on_error", "exit_on_error")]

    def attempt(function: str, key: str) -> str:
        return f" WHEN NOT pg_catalog.{function}({key}) THEN CASE {_calls(undo)} ELSE CAST({key} AS text) END"

    for key in earlier:
        steps += attempt("pg_try_advisory_lock", key)
        undo.insert(0, f"pg_advisory_unlock({key})")
    steps += attempt("pg_try_advisory_xact_lock", last)
    steps += _calls([f"pg_advisory_xact_lock({key})" for key in earlier] + undo)
    answer = f"CASE {_REFUSALS} {steps} ELSE 'taken' END"
    return f"VALUES ('denied'), ({answer}) LIMIT 1 OFFSET CAST({_MAY_TAKE_SESSION_LOCKS} AS int)"


@functools.lru_cache(32)
def _with_parameters(query: str, marker: str) -> tuple[str, Sequence[int]]:
    """Make each `key_PLACE` a parameter of its own, as `%s` requires. Return the query and those places."""
    placeholder = re.compile(r"key_(\d+)")
    places = [int(place) for place in placeholder.findall(query)]
    numbers = itertools.count(1)
    return placeholder.sub(lambda _: marker.format(next(numbers)), query), places


@functools.lru_cache(32)
def _wait_for_all(marker: str, count: int) -> str:
    """Return a query that answers 'later' if a timeout of the session could abort the wait. CASE keeps the order."""
    waits = _calls(f"pg_advisory_xact_lock(CAST({marker.format(number)} AS bigint))" for number in range(1, count + 1))
    return f"SELECT CASE {_REFUSALS} {_HAS_TIMEOUTS} {waits} ELSE 'taken' END"


def _calls(functions: Iterable[str]) -> str:
    """Return branches of a CASE that call these functions in turn, and never match."""
    return "".join(f" WHEN pg_catalog.{function} IS NULL THEN NULL" for function in functions)


def _copy_setting(source: str, target: str) -> str:
    return f"set_config('{target}', pg_catalog.current_setting('{source}'), true)"


def outside_transaction(remedy: str) -> Invalid:
    """Return the error for a connection that commits each statement."""
    return Invalid(f"no transaction is open, so the lock would end at once; {remedy}")

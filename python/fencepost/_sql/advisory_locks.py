"""The statements of `transaction_lock`, whichever library sends them. It takes PostgreSQL's advisory locks.

A `Request` usually begins with one plain query, which waits for all locks if the call has no wait timeout, and
otherwise tries them, all or none. If that doesn't settle it, or the names are too many for a try, it sends the DO block
of `lock_wait.sql`, which waits with a limit. The block comes second because the server compiles it for each call.

The server waits, so waiters are served in order and wake at once. Python's drivers cancel the statement of a cancelled
caller. sqlx does not, so the same wait in Rust is short and repeated. Rejected: polling.

The block gets its arguments and leaves its answer in the transaction's settings, so calls on a connection take turns.

The statements have a fixed set of texts, so that they do not flood `pg_stat_statements`.
"""

from __future__ import annotations

import functools
import itertools
import math
import re
from collections.abc import Callable, Iterable, Sequence
from typing import Any, NamedTuple

from fencepost import _native
from fencepost._checks import open_transactions
from fencepost._runtime.greenlets import current_hub
from fencepost._runtime.options import Deadline, Span
from fencepost._runtime.turns import Turn
from fencepost._sql import drivers
from fencepost._sql.strict_tables import SHARED
from fencepost.errors import Busy, Invalid, Unsupported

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


class Statement(NamedTuple):
    """A statement and its parameters."""

    sql: str
    values: Sequence[object] | None = None


class Style(NamedTuple):
    """How a driver takes statements."""

    marker: str
    """Its form of a parameter, with `{}` for the number."""
    takes_scripts: bool
    """Whether it gets several statements in one text, which can have no parameters."""

    def bind(self, name: str, *texts: str) -> Statement:
        """Return a shared statement with these parameters, which must contain no quotes."""
        sql = SHARED[name]
        for number, text in enumerate(texts, 1):
            sql = sql.replace(f"${number}", f"'{text}'" if self.takes_scripts else self.marker.format(number))
        return Statement(sql, None if self.takes_scripts else texts)


class Request:
    """One call of `transaction_lock`."""

    def __init__(self, dialect: str, names: str | Iterable[str], wait: Span | None, namespace: str | None) -> None:
        self.is_pending = dialect == "postgresql"
        if not (self.is_pending or (dialect == "sqlite" and open_transactions.is_in_test)):
            for_tests = "; in a test, a `MemoryStore` lets the call pass" if dialect == "sqlite" else ""
            raise Unsupported(
                f"{dialect} has no named locks that end with a transaction; use PostgreSQL, or `locks.lock`{for_tests}"
            )
        listed = [names] if isinstance(names, str) else names
        self._names: dict[int, str] = {}
        for name in listed:
            self._names[_native.advisory_key(namespace, name)] = name
            if len(self._names) > _MAX_NAMES:
                raise Invalid(f"the call has too many names; pass 1 to {_MAX_NAMES}")
        if not self._names:
            raise Invalid(f"the call has no names; pass 1 to {_MAX_NAMES}")
        # All callers use one order, so that two calls do not deadlock.
        self._keys = sorted(self._names)
        self._wait = None if wait is None else _native.seconds(wait)
        self._deadline = Deadline(self._wait)
        self._is_first = True

    @classmethod
    def of_key(cls, key: int, name: str, wait: Span | None) -> Request:
        """Return a request for the advisory lock with this key."""
        request = cls("postgresql", name, wait, None)
        request._names, request._keys = {key: name}, [key]
        return request

    def acquire(self, connection: Any) -> None:
        """Take the locks on a blocking connection of psycopg or psycopg2."""

        def send(statements: Sequence[Statement]) -> str:
            if drivers.commits_each_statement(connection):
                raise outside_transaction("turn autocommit off, or begin one, as in `with connection.transaction():`")
            return str(drivers.send(connection, [sql for sql, _ in statements], statements[0].values)[0][0])

        self.acquire_through(connection, send, Turn.wait, Style("%s", takes_scripts=True))

    def acquire_through(
        self, connection: Any, send: Callable[[Sequence[Statement]], str], wait: Callable[[Turn], object], style: Style
    ) -> None:
        """Take the locks on the driver's connection. `send` runs statements, and returns the answer of the last."""
        if not self.is_pending:
            return
        # The driver may block all greenlets of the thread, and one of them may be the holder.
        hub = current_hub()
        with Turn(drivers.identity(connection)) as turn:
            wait(turn)
            if not drivers.is_async(connection):
                drivers.sync(connection)
            while self.is_pending:
                answer = send(self._next_statements(connection, turn, style, may_wait=not hub))
                self._handle_answer(connection, answer)
                if hub and answer not in ("taken", "denied"):
                    hub.select([], [], [], self._deadline.left(_POLL_INTERVAL))

    async def acquire_async(self, connection: Any) -> None:
        """Take the locks on a connection of asyncpg, or an `AsyncConnection` of psycopg."""
        is_asyncpg = drivers.is_asyncpg(connection)
        style = Style("${}" if is_asyncpg else "%s", takes_scripts=not is_asyncpg)
        with Turn(drivers.identity(connection)) as turn:
            await turn.wait_async()
            while self.is_pending:
                await drivers.sync_async(connection)
                if drivers.commits_each_statement(connection):
                    raise outside_transaction("begin one first, as in `async with connection.transaction():`")
                *earlier, last = self._next_statements(connection, turn, style, may_wait=True)
                if is_asyncpg:
                    for sql, values in earlier:
                        await connection.execute(sql, *values or ())
                    answer = await connection.fetchval(last.sql, *last.values or ())
                else:
                    texts = [sql for sql, _ in (*earlier, last)]
                    answer = str((await drivers.send_async(connection, texts, last.values))[0][0])
                self._handle_answer(connection, answer)

    def _next_statements(self, connection: Any, turn: Turn, style: Style, *, may_wait: bool) -> list[Statement]:
        is_first, self._is_first = self._is_first, False
        # After `gather` has raised, the other calls go on. Without autocommit, they would begin a new transaction.
        if (turn.was_queued or not is_first) and drivers.is_idle(connection):
            raise outside_transaction("wait for this call before you commit or roll back")

        marker = style.marker
        timeout = drivers.timeout_of(connection)
        if is_first and may_wait and self._wait is None and timeout is None:
            # Each count has its own text, so the last key fills the list up to a power of two.
            count = 1 << (len(self._keys) - 1).bit_length()
            return [Statement(_wait_for_all(marker, count), self._keys + self._keys[-1:] * (count - len(self._keys)))]
        if is_first and len(self._keys) == 1:
            return [Statement(SHARED["lock_try"].replace("$1", marker.format(1)), self._keys)]
        if is_first and len(self._keys) <= _MAX_TRIED:
            query, places = _with_parameters(_try_all_or_none(len(self._keys)), marker)
            return [Statement(query, [self._keys[place] for place in places])]

        # A driver that gives up cancels the statement, which aborts the transaction, or even leaves it running.
        longest = min(_LONGEST_WAIT, (timeout or math.inf) / 2) if may_wait else 0
        wait = f"{math.ceil((self._deadline.left(longest) or 0) * 1000):d} ms"
        keys = "{" + ",".join(map(str, self._keys)) + "}"
        return [style.bind("lock_arguments", wait, keys), style.bind("lock_wait"), style.bind("lock_answer", keys)]

    def _handle_answer(self, connection: Any, answer: str) -> None:
        """Raise if the server has refused the locks, or if the wait timeout has expired.

        Three answers lead to another round: the key of a busy lock, "later" if the first query has found its one lock
        busy or must not wait, and "denied" if this role lacks the permissions for `_try_all_or_none`.
        """
        # After a COMMIT statement, some drivers still believe in their transaction, and don't begin another.
        if answer == "outside" or drivers.is_idle(connection):
            raise outside_transaction("begin one first")
        if answer == "taken":
            self.is_pending = False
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

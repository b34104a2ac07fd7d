"""The steps of `transaction_once`, whichever library sends them. `crates/patterns/src/request_sql.rs` explains them.

The key's row and the work share a savepoint, so they commit or roll back together. The steps are written once, as a
coroutine. With a blocking library, nothing in it ever suspends, so `run_blocking` needs no event loop.

Savepoints nest, so the calls on one connection take turns. A call inside another's work waits only for its siblings.

# Design

A savepoint is named after the call's depth, so `pg_stat_statements` gets few entries, and no enclosing call has the
same name. Each is released, also after a rollback, so a rollback can find no other savepoint than the call's own.

With asyncio, our statements run in tasks of their own. After a cancelled statement, we would not know whether the
savepoint exists, and SQLAlchemy would drop the connection. A call that raises a cancellation has left nothing. Since a
release cannot be taken back, a call that is storing its result returns it, and the cancellation comes afterwards.
Rejected: raising it, which commits work that the caller takes for undone; aborting, which loses the caller's other
work; swallowing it, which would keep a program from shutting down.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import math
import time
from collections.abc import Callable, Coroutine, Iterator
from contextvars import ContextVar
from datetime import timedelta
from typing import Any, TypedDict, TypeVar

from fencepost import _native
from fencepost._checks import open_transactions
from fencepost._once.claimed_keys import clear_http_status
from fencepost._once.json_values import Codec
from fencepost._once.payloads import fingerprint
from fencepost._once.results import Results, finish, finish_async
from fencepost._once.typed_strings import decode_typed
from fencepost._runtime.logs import logger
from fencepost._runtime.options import Span
from fencepost._runtime.tasks import left_by_gather, postponing_cancellation, until_ended, with_grace
from fencepost._runtime.turns import Turn
from fencepost._sql import error_codes
from fencepost._sql.advisory_locks import Request, Statement
from fencepost._sql.error_codes import has_code
from fencepost._sql.once_savepoints import (
    Rows,
    Transaction,
    aborted_work,
    ended_transaction,
    is_stored,
    outside_transaction,
)
from fencepost._sql.strict_tables import SHARED
from fencepost.errors import Busy, Error, Invalid, NoResult, Unsupported, _with_status

Result = TypeVar("Result")

DEFAULT_TABLE = "fencepost_requests"
_DEFAULT_KEEP_SECONDS = 24 * 3600.0
# The limits of all languages.
_MIN_KEEP_SECONDS = 0.01
_MAX_KEEP_SECONDS = 365 * 24 * 3600
_MAX_RESULT_BYTES = 256 * 1024
# The time that the other steps of a failed `gather` get to finish. One of them may be waiting for the step that failed.
_GATHER_SECONDS = 5
# The time that a statement of ours gets to finish after a cancellation. It needs longer only if it waits for a lock.
_STATEMENT_SECONDS = 1
_NO_RESULT = b"fencepost has no result"

_calls: ContextVar[tuple[TransactionOnce, ...]] = ContextVar("fencepost.transaction_once", default=())
"""The calls whose work the running code belongs to, the innermost last."""


class Options(TypedDict, total=False):
    """The options of `transaction_once` that do not change the type of its result."""

    payload: object
    keep_for: Span | None
    wait: Span | None
    table: str


class TransactionOnce:
    """One call of `transaction_once`."""

    _is_working = False

    def __init__(
        self,
        transaction: Transaction,
        key: str,
        *,
        codec: Codec[Any] | None = None,
        payload: object = None,
        keep_for: Span | None = None,
        wait: Span | None = 0,
        table: str = DEFAULT_TABLE,
    ) -> None:
        is_sqlite = transaction.dialect == "sqlite"
        if transaction.dialect != "postgresql" and not (is_sqlite and open_transactions.is_in_test):
            raise _unsupported(transaction.dialect)
        if not _native.is_lock_name(key):
            message = (
                "the key is empty or too long, or has an invisible character; the work has not run; choose another"
            )
            raise _with_status(400, Invalid(message))
        self._transaction = transaction
        self._key = key
        self._table = table
        self._quoted_table = _native.quoted_table(table)
        self._results = Results(key, codec)
        self._fingerprint = fingerprint(payload)
        self._wait = None if wait is None else _native.seconds(wait)
        self._keep = _seconds_to_keep(keep_for)
        enclosing = [each for each in _calls.get() if each._is_working]
        self._depth: int = enclosing[-1]._depth + 1 if enclosing else 0
        self._outer = next(
            (each for each in enclosing[::-1] if each._transaction.identity == transaction.identity), None
        )

    def run_blocking(self, work: Callable[[], object]) -> Any:
        """Make the call with a blocking library."""
        return without_loop(self.run(work))

    async def run(self, work: Callable[[], object]) -> Any:
        """Make the call."""
        transaction = self._transaction
        with self._turn_inside(self._outer) as turn, contextlib.closing(transaction):
            await turn.wait_async() if transaction.is_async else turn.wait()
            await transaction.prepare(has_waited=turn.was_queued)
            try:
                answer, stored = await self._reserve()
                if answer == "ours":
                    result = await self._work(work)
                    await self._flush()
                    text = self._encode(result)
                    storing = self._store(text)
                    await (postponing_cancellation(storing) if transaction.is_async else storing)
                else:
                    await self._to_its_end(transaction.release())  # a rollback could undo a statement of another task
            except BaseException:
                await self._to_its_end(self._roll_back())
                raise
        if answer == "ours":
            result = self._results.own(text, result)
            self._results.warn(work)
            return result
        if answer == "repeated":
            return self._decode(stored)
        raise self._refusal(answer)

    def _turn_inside(self, outer: TransactionOnce | None) -> Turn:
        return Turn((TransactionOnce, self._transaction.identity, outer))

    async def _reserve(self) -> tuple[str, Any]:
        """Set the savepoint. Return "ours", or the table's answer and the stored result."""
        transaction = self._transaction
        try:
            if transaction.dialect == "sqlite":
                return await self._step(self._reserve_in_sqlite())
            if await self._step(self._begin(self._statement("reserve", self._key, self._fingerprint, self._keep))):
                return "ours", None
            answer, stored, lock = await self._step(self._look_up_or_replace())
            if lock is not None and self._wait != 0:
                with contextlib.suppress(Busy):
                    waiting = transaction.lock(Request.of_key(int(lock), self._key, self._wait))
                    await (with_grace(waiting, 0) if transaction.is_async else waiting)
                    answer, stored, _ = await self._step(self._look_up_or_replace())
            return answer, stored
        except Exception as error:
            is_missing = has_code(
                error, error_codes.UNKNOWN_TABLE, error_codes.UNKNOWN_SCHEMA
            ) or "no such table" in str(error)
            if is_missing and any(part in str(error) for part in self._table.split(".")):  # and not one of a trigger
                raise Invalid(
                    f"the table {self._table} does not exist, so the work has not run; call `create_once_table` in a "
                    "migration; if the table has existed before, restore it, since a retry would repeat finished work"
                ) from error
            if has_code(error, error_codes.NO_TRANSACTION):
                raise outside_transaction("begin one first") from error
            raise

    async def _begin(self, statement: Statement) -> Rows:
        return await self._transaction.begin(f"fencepost_once_{self._depth}", statement)

    async def _look_up_or_replace(self) -> tuple[str, Any, str | None]:
        """Return the answer, the stored result, and for a busy key, the advisory lock that we can wait for."""
        execute = self._transaction.execute
        if found := await execute(self._statement("look_up", self._key, self._fingerprint)):
            answer, stored = (text.decode() if isinstance(text, bytes) else text for text in found[0])  # for SQL_ASCII
            return answer, bytes.fromhex(stored), None
        ((is_ours, lock),) = await execute(self._statement("replace", self._key, self._fingerprint, self._keep))
        return ("ours", None, None) if is_ours else ("busy", None, lock)

    async def _reserve_in_sqlite(self) -> tuple[str, Any]:
        look_up = self._statement("sqlite_look_up", self._key, self._fingerprint, time.time())
        ((answer, stored),) = await self._begin(look_up)
        if answer == "ours":
            await self._transaction.execute(self._statement("sqlite_reserve", self._key, self._fingerprint))
        return answer, stored

    async def _work(self, work: Callable[[], object]) -> object:
        self._is_working = True
        before = _calls.set((*_calls.get(), self))
        try:
            with open_transactions.inside_own_transaction():
                if self._transaction.is_async:
                    return await finish_async(work)
                return finish(work, "transaction_once_async")
        except BaseException as error:
            clear_http_status(error)
            if self._transaction.is_async and not isinstance(error, GeneratorExit):
                await self._end_gathered_tasks()
            raise
        finally:
            with contextlib.suppress(ValueError):  # the garbage collector ends an abandoned task in another context
                _calls.reset(before)
            # After `gather` has raised, the work's other calls go on, inside our savepoint.
            try:
                with self._turn_inside(self) as turn:
                    if turn.was_queued:
                        await self._to_its_end(turn.wait_async()) if self._transaction.is_async else turn.wait()
            finally:
                self._is_working = False

    async def _end_gathered_tasks(self) -> None:
        """`gather` raises while its other steps go on, and what they send after our rollback would be committed."""
        while tasks := [task for task, context in left_by_gather() if self in context.get(_calls, ())]:
            try:
                await asyncio.wait(tasks, timeout=_GATHER_SECONDS)
            finally:
                for task in tasks:
                    task.cancel()
                await until_ended(*tasks)

    async def _flush(self) -> None:
        with _explaining_end():
            await self._transaction.flush()

    def _encode(self, result: object) -> str | None:
        text = self._results.encode(result)
        if text is None or len(text.encode()) <= _MAX_RESULT_BYTES:
            return text
        self._results.note_unfit(f"it has more than {_MAX_RESULT_BYTES} bytes")
        return None

    def _decode(self, stored: Any) -> Any:
        try:
            value = decode_typed(bytes(stored).decode())
        except ValueError as error:  # Rust's `patterns::requests` can store any bytes
            raise self._refusal("not_kept") from error
        return self._results.restore(value)

    async def _store(self, text: str | None) -> None:
        """Store the result, release the savepoint, and now and then remove expired keys."""
        result = None if text is None else text.encode()
        statement = self._statement("keep", self._key, result, self._keep)
        if self._transaction.dialect == "sqlite":
            until = time.time() + (self._keep or math.inf)
            statement = self._statement("sqlite_keep", self._key, result or _NO_RESULT, until)
        with _explaining_end():
            rows = await self._transaction.keep(statement)
        if not is_stored(rows):
            raise ended_transaction()
        if rows[0][0]:
            await self._transaction.clean(self._statement("clean"))

    async def _roll_back(self) -> None:
        with contextlib.suppress(Exception):  # a broken connection must not hide the first error
            await self._transaction.roll_back()

    async def _step(self, steps: Coroutine[Any, Any, Result]) -> Result:
        return await (with_grace(steps, _STATEMENT_SECONDS) if self._transaction.is_async else steps)

    async def _to_its_end(self, steps: Coroutine[Any, Any, None]) -> None:
        await (with_grace(steps, math.inf) if self._transaction.is_async else steps)

    def _statement(self, name: str, *values: object) -> Statement:
        return Statement(_text(name, self._quoted_table), values)

    def _refusal(self, answer: str) -> Error:
        key = self._key
        if answer == "busy":
            return _with_status(409, Busy(f"another transaction is doing the work of {key!r}; retry later", lock=key))
        if answer == "not_kept":
            return _with_status(410, NoResult(f"the work of {key!r} is done, but its result was not kept", lock=key))
        if answer == "nested":
            return Invalid(f"{key!r} is called inside its own work; give the inner call another key", lock=key)
        reused = Invalid(f"{key!r} was used with another payload; use a new key for a new request", lock=key)
        reused.key_reused = True
        return _with_status(422, reused)


def create_statement(dialect: str, table: str) -> str:
    """Return the statement that creates a table of keys unless it exists."""
    if dialect not in ("postgresql", "sqlite"):
        raise _unsupported(dialect)
    return _text("sqlite_create" if dialect == "sqlite" else "create", _native.quoted_table(table))


async def create_table(transaction: Transaction, table: str) -> None:
    """Create a table of keys unless it exists, and warn if an existing one lacks its index."""
    await transaction.execute(Statement(create_statement(transaction.dialect, table)))
    if transaction.dialect == "postgresql":
        for (warning,) in await transaction.execute(Statement(_text("missing_index", _native.quoted_table(table)))):
            logger.warning("%s", warning)


def without_loop(steps: Coroutine[Any, Any, Result]) -> Result:
    """Run a coroutine that never suspends."""
    try:
        steps.send(None)
    except StopIteration as end:
        return end.value  # type: ignore[no-any-return]
    except RuntimeError as error:
        if not (isinstance(error.__cause__, StopIteration) and str(error) == "coroutine raised StopIteration"):
            raise
        raised: BaseException = error.__cause__  # the work's own; raising it here would change its context
    else:
        raised = AssertionError("a blocking library awaits nothing")
    raise raised


def _seconds_to_keep(keep_for: Span | None) -> float | None:
    """Return None for a key that is kept for good."""
    if keep_for is None:
        return _DEFAULT_KEEP_SECONDS
    if keep_for in (math.inf, timedelta.max):
        return None
    seconds = _native.seconds(keep_for)
    if not _MIN_KEEP_SECONDS <= seconds <= _MAX_KEEP_SECONDS:
        raise Invalid(
            f"`keep_for` is {keep_for!r}, but must be between 10 ms and 365 days, or `math.inf` to keep it for good"
        )
    return seconds


@contextlib.contextmanager
def _explaining_end() -> Iterator[None]:
    try:
        yield
    except Exception as error:
        if has_code(error, error_codes.IN_FAILED_TRANSACTION):
            raise aborted_work() from error
        if has_code(error, error_codes.NO_TRANSACTION, error_codes.UNKNOWN_SAVEPOINT):
            raise ended_transaction() from error
        raise


def _unsupported(dialect: str) -> Unsupported:
    for_tests = "; in a test, a `MemoryStore` lets the call pass" if dialect == "sqlite" else ""
    return Unsupported(f"`transaction_once` does not work on {dialect}; use PostgreSQL, or `locks.once`{for_tests}")


@functools.lru_cache(64)
def _text(name: str, table: str) -> str:
    text = _FOR_TESTS.get(name) or SHARED[name]
    if name == "look_up":  # pg8000 cannot read bytes under every `bytea_output`
        text = f"SELECT answer, pg_catalog.encode(result, 'hex') FROM ({text}) AS found"
    return text.replace("{table}", table)


# SQLite has one writer at a time, so it needs no lock. A row without a result belongs to work that is running.
_FOR_TESTS = {
    "sqlite_create": (
        "CREATE TABLE IF NOT EXISTS {table} (key TEXT PRIMARY KEY, fingerprint BLOB, result BLOB, kept_until REAL)"
    ),
    "sqlite_look_up": f"""
        SELECT CASE
            WHEN stored.key IS NULL OR kept_until <= now THEN 'ours'
            WHEN result IS NULL THEN 'nested'
            WHEN payload IS NOT NULL AND payload IS NOT fingerprint THEN 'other_payload'
            WHEN result = X'{_NO_RESULT.hex()}' THEN 'not_kept'
            ELSE 'repeated'
        END, result
        FROM (SELECT $1 AS key, $2 AS payload, $3 AS now) AS given LEFT JOIN {{table}} AS stored USING (key)""",
    "sqlite_reserve": "REPLACE INTO {table} (key, fingerprint) VALUES ($1, $2)",
    "sqlite_keep": (
        "WITH given (name, kept, until) AS (VALUES ($1, $2, $3)) UPDATE {table} SET result = kept, kept_until = until "
        "FROM given WHERE key = name AND result IS NULL RETURNING 0"
    ),
}

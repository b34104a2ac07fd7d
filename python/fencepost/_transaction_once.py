"""The steps of `transaction_once`, whichever library sends them. `crates/patterns/src/requests` has the statements.

The key's row and the work share a savepoint, so they commit or roll back together. The steps are written once, as a
coroutine. With a blocking library, nothing in it ever suspends, so `run_blocking` needs no event loop.

Savepoints nest, so the calls on one connection take turns. A call inside another's work waits only for its siblings.
"""

from __future__ import annotations

import abc
import asyncio
import contextlib
import functools
import re
import time
from collections.abc import AsyncIterator, Callable, Coroutine, Hashable, Iterator, Sequence
from contextvars import ContextVar
from typing import Any, TypedDict, TypeVar

from fencepost import _codes, _native, _transactions
from fencepost._advisory import Request, Statement
from fencepost._codes import has_code
from fencepost._leases import logger
from fencepost._once import clear_http_status
from fencepost._options import Span
from fencepost._payloads import fingerprint
from fencepost._results import Results, finish, finish_async
from fencepost._tables import SHARED
from fencepost._tasks import left_by_gather, until_ended
from fencepost._turns import Turn
from fencepost._values import Codec
from fencepost.errors import Busy, Error, Invalid, NoResult, Unsupported, _with_status

Result = TypeVar("Result")
Rows = Sequence[Sequence[Any]]

DEFAULT_TABLE = "fencepost_requests"
_DEFAULT_KEEP = "24h"
# The limits of all languages.
_MIN_KEEP_SECONDS = 0.01
_MAX_KEEP_SECONDS = 365 * 24 * 3600
_MAX_RESULT_BYTES = 256 * 1024
# The time that the other steps of a failed `gather` get to finish. One of them may be waiting for the step that failed.
_GATHER_SECONDS = 5
_NO_RESULT = b"fencepost has no result"

_calls: ContextVar[tuple[TransactionOnce, ...]] = ContextVar("fencepost.transaction_once", default=())
"""The calls whose work the running code belongs to, the innermost last."""


class Options(TypedDict, total=False):
    """The options of `transaction_once` that do not change the type of its result."""

    payload: object
    keep_for: Span | None
    wait: Span | None
    table: str


class Transaction(abc.ABC):
    """The caller's transaction, as one call uses it. In statements, parameters are `$1`, `$2` and so on."""

    dialect = "postgresql"
    is_async = False
    identity: Hashable
    """The same for all calls that share the transaction."""

    @abc.abstractmethod
    async def begin(self, savepoint: str, statement: Statement, *, has_waited: bool) -> Rows:
        """Set a savepoint, and run the statement. A call that `has_waited` for its turn must begin no transaction."""

    @abc.abstractmethod
    async def execute(self, statement: Statement) -> Rows:
        """Run a statement, and return its rows."""

    @abc.abstractmethod
    async def lock(self, request: Request) -> None:
        """Take an advisory lock."""

    async def flush(self) -> None:  # noqa: B027
        """Send the writes that an ORM has kept back. Raise if it knows that the work cannot commit."""

    @abc.abstractmethod
    async def release(self, statement: Statement | None = None) -> Rows:
        """Run the statement, and release the savepoint."""

    @abc.abstractmethod
    async def roll_back(self) -> None:
        """Undo what followed the savepoint. If that is gone, fail, and leave a transaction that cannot commit."""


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
        if transaction.dialect != "postgresql" and not (is_sqlite and _transactions.is_in_test):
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
        self._keep = _native.seconds(_DEFAULT_KEEP if keep_for is None else keep_for)
        if not _MIN_KEEP_SECONDS <= self._keep <= _MAX_KEEP_SECONDS:
            raise Invalid(f"`keep_for` is {keep_for!r}, but must be between 10 ms and 365 days")
        self._outer = [each for each in _calls.get() if each._encloses(transaction)]

    def run_blocking(self, work: Callable[[], object]) -> Any:
        """Make the call with a blocking library."""
        return without_loop(self.run(work))

    async def run(self, work: Callable[[], object]) -> Any:
        """Make the call."""
        async with self._taking_turn(self._outer[-1] if self._outer else None) as turn:
            answer, stored = await self._reserve(has_waited=turn.was_queued)
            if answer == "repeated":
                return self._results.decode(bytes(stored).decode())
            if answer != "ours":
                raise self._refusal(answer)
            try:
                result = await self._work(work)
                with _explaining_end():
                    await self._transaction.flush()
                    text = self._encode(result)
                    should_clean = await self._store(text)
            except BaseException:
                await self._roll_back()
                raise
            if should_clean:
                await self._transaction.execute(self._statement("clean"))
        return self._results.own(text, result)

    def _encloses(self, transaction: Transaction) -> bool:
        return self._is_working and self._transaction.identity == transaction.identity

    @contextlib.asynccontextmanager
    async def _taking_turn(self, outer: TransactionOnce | None) -> AsyncIterator[Turn]:
        with Turn((TransactionOnce, self._transaction.identity, outer)) as turn:
            await turn.wait_async() if self._transaction.is_async else turn.wait()
            yield turn

    async def _reserve(self, *, has_waited: bool) -> tuple[str, Any]:
        """Return the table's answer and the stored result. The savepoint stays only if the key is ours."""
        transaction = self._transaction
        statement = self._statement("begin", self._key, self._fingerprint, self._keep)
        if transaction.dialect == "sqlite":
            statement = self._statement("sqlite_begin", self._key, self._fingerprint, time.time())
        try:
            savepoint = f"fencepost_once_{len(self._outer)}"
            ((answer, stored, lock),) = await transaction.begin(savepoint, statement, has_waited=has_waited)
            if answer == "busy" and lock is not None and self._wait != 0:
                with contextlib.suppress(Busy):
                    await transaction.lock(Request.of_key(int(lock), self._key, self._wait))
                    ((answer, stored, _),) = await transaction.execute(statement)
            if answer == "ours" and transaction.dialect == "sqlite":
                await transaction.execute(self._statement("sqlite_reserve", self._key, self._fingerprint))
        except BaseException as error:
            await self._roll_back()
            is_missing = has_code(error, _codes.UNKNOWN_TABLE, _codes.UNKNOWN_SCHEMA) or "no such table" in str(error)
            if is_missing and any(part in str(error) for part in self._table.split(".")):  # and not one of a flush
                raise Invalid(
                    f"the table {self._table} does not exist, so the work has not run; call `create_once_table` in a "
                    "migration, or when the program starts"
                ) from error
            if has_code(error, _codes.NO_TRANSACTION):
                raise outside_transaction("begin one first") from error
            raise
        if answer != "ours":
            await transaction.release()  # a rollback could undo a statement of another task
        return answer, stored

    async def _work(self, work: Callable[[], object]) -> object:
        self._is_working = True
        before = _calls.set((*_calls.get(), self))
        try:
            with _transactions.uncommitted_work():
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
                async with self._taking_turn(self):
                    pass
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

    def _encode(self, result: object) -> str | None:
        text = self._results.encode(result)
        if text is not None and len(text.encode()) <= _MAX_RESULT_BYTES:
            return text
        problem = "is not JSON" if text is None else f"has more than {_MAX_RESULT_BYTES} bytes"
        logger.warning("%s: the result %s, so a repeated request gets no result", self._key, problem)
        return None

    async def _store(self, text: str | None) -> bool:
        """Store the result, release the savepoint, and return whether to clean the table."""
        result = None if text is None else text.encode()
        statement = self._statement("keep", self._key, result, self._keep)
        if self._transaction.dialect == "sqlite":
            statement = self._statement("sqlite_keep", self._key, result or _NO_RESULT, time.time() + self._keep)
        rows = await self._transaction.release(statement)
        if not rows:
            raise ended_transaction()
        return bool(rows[0][0])

    async def _roll_back(self) -> None:
        """Undo the call, also if the task is cancelled again. A broken connection must not hide the first error."""

        async def roll_back() -> None:
            with contextlib.suppress(Exception):
                await self._transaction.roll_back()

        await (until_ended(asyncio.ensure_future(roll_back())) if self._transaction.is_async else roll_back())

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


def without_loop(steps: Coroutine[Any, Any, Result]) -> Result:
    """Run a coroutine that never suspends."""
    try:
        steps.send(None)
    except StopIteration as end:
        return end.value  # type: ignore[no-any-return]
    except RuntimeError as error:
        if isinstance(error.__cause__, StopIteration) and str(error) == "coroutine raised StopIteration":
            raise error.__cause__ from None  # the work's own exception
        raise
    raise AssertionError("a blocking library awaits nothing")


def with_markers(statement: Statement, marker: str) -> str:
    """Return the text with a driver's form of a parameter, which has `{}` for the number."""
    return re.sub(r"\$(\d)", lambda found: marker.format(found[1]), statement.sql)


def outside_transaction(remedy: str) -> Invalid:
    """Return the error for a connection that commits each statement."""
    return Invalid(f"no transaction is open, so the key would not commit with the work, which has not run; {remedy}")


def aborted_work() -> Invalid:
    """Return the error for work that has returned although its writes cannot commit."""
    return Invalid(
        "the transaction was aborted in the work, which has caught a database error, so its writes are rolled back and "
        "the key is free; let database errors leave the work, or catch them around a savepoint"
    )


def ended_transaction() -> Invalid:
    """Return the error for work that has committed or rolled back."""
    error = Invalid(
        "the work has ended the transaction, so its result is not stored; if it has committed, a retry gets "
        "`NoResult`; roll back now, and commit after `transaction_once` rather than in its work"
    )
    error._is_after_work = True
    return error


@contextlib.contextmanager
def _explaining_end() -> Iterator[None]:
    try:
        yield
    except Exception as error:
        if has_code(error, _codes.IN_FAILED_TRANSACTION):
            raise aborted_work() from error
        if has_code(error, _codes.NO_TRANSACTION, _codes.UNKNOWN_SAVEPOINT):
            raise ended_transaction() from error
        raise


def _unsupported(dialect: str) -> Unsupported:
    for_tests = "; in a test, a `MemoryStore` lets the call pass" if dialect == "sqlite" else ""
    return Unsupported(f"`transaction_once` does not work on {dialect}; use PostgreSQL, or `locks.once`{for_tests}")


@functools.lru_cache(64)
def _text(name: str, table: str) -> str:
    return (_FOR_TESTS.get(name) or SHARED[name]).replace("{table}", table)


# SQLite has one writer at a time, so it needs no lock. A row without a result belongs to work that is running.
_FOR_TESTS = {
    "sqlite_create": (
        "CREATE TABLE IF NOT EXISTS {table} (key TEXT PRIMARY KEY, fingerprint BLOB, result BLOB, kept_until REAL)"
    ),
    "sqlite_begin": f"""
        SELECT CASE
            WHEN stored.key IS NULL OR kept_until <= now THEN 'ours'
            WHEN result IS NULL THEN 'nested'
            WHEN payload IS NOT NULL AND payload IS NOT fingerprint THEN 'other_payload'
            WHEN result = X'{_NO_RESULT.hex()}' THEN 'not_kept'
            ELSE 'repeated'
        END, result, NULL
        FROM (SELECT $1 AS key, $2 AS payload, $3 AS now) AS given LEFT JOIN {{table}} AS stored USING (key)""",
    "sqlite_reserve": "REPLACE INTO {table} (key, fingerprint) VALUES ($1, $2)",
    "sqlite_keep": (
        "WITH given (name, kept, until) AS (VALUES ($1, $2, $3)) UPDATE {table} SET result = kept, kept_until = until "
        "FROM given WHERE key = name AND result IS NULL RETURNING 0"
    ),
}

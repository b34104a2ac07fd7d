"""Locks, idempotency keys and fenced transactions for plain database drivers, and the SQL that fences a table."""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Literal, TypeVar, Union, overload

from fencepost import _native
from fencepost._once.json_values import Codec, Plain
from fencepost._runtime.options import Span
from fencepost._sql.advisory_locks import Request
from fencepost._sql.driver_connections import Connected, Rows
from fencepost._sql.driver_savepoints import DriverTransaction
from fencepost._sql.drivers import dialect_of, is_async, is_idle, is_psycopg
from fencepost._sql.fenced_blocks import Block, Leases
from fencepost._sql.fenced_outcomes import holding
from fencepost._sql.fenced_overlaps import taking_turn
from fencepost._sql.fenced_waits import RowWait
from fencepost._sql.once_steps import DEFAULT_TABLE, TransactionOnce, create_table, without_loop
from fencepost._sql.once_steps import Options as OnceOptions
from fencepost._sql.strict_tables import is_mysql, note_error, open_transaction
from fencepost.errors import Invalid, Unsupported

if TYPE_CHECKING:
    from typing_extensions import Unpack

Result = TypeVar("Result")

__all__ = [
    "Rows",
    "create_once_table",
    "create_once_table_async",
    "fenced",
    "install_statements",
    "removal_statements",
    "transaction_lock",
    "transaction_lock_async",
    "transaction_once",
    "transaction_once_async",
]

_RowsByLock = Mapping[str, Union[Rows, Sequence[Rows]]]


def transaction_lock(
    connection: Any, names: str | Iterable[str], *, wait: Span | None = None, namespace: str | None = None
) -> None:
    """Take one or several locks until the connection's PostgreSQL transaction ends. Read your data after the call.

    Pass a connection of psycopg or psycopg2. The lock needs no store and no table, and **does not exclude a lease of
    the same name**. If it is still busy after `wait`, the call raises `Busy` without taking any of the locks, and the
    transaction can continue. It raises `Invalid` where the lock would protect nothing: outside a transaction, on a
    standby, and above the isolation level READ COMMITTED.
    """
    _refuse_async(connection, "transaction_lock_async")
    Request(dialect_of(connection), names, wait, namespace).acquire(connection)


async def transaction_lock_async(
    connection: Any, names: str | Iterable[str], *, wait: Span | None = None, namespace: str | None = None
) -> None:
    """The same as `transaction_lock`, for asyncpg and psycopg's `AsyncConnection`.

    If the task is cancelled, the driver cancels the statement, which aborts the transaction.
    """
    _refuse_blocking(connection)
    await Request("postgresql", names, wait, namespace).acquire_async(connection)


@overload
def transaction_once(
    connection: Any, key: str, work: Callable[[], Result], *, codec: Codec[Result], **options: Unpack[OnceOptions]
) -> Result: ...
@overload
def transaction_once(connection: Any, key: str, work: Callable[[], Plain], **options: Unpack[OnceOptions]) -> Plain: ...
@overload
def transaction_once(connection: Any, key: str, work: Callable[[], object], **options: Unpack[OnceOptions]) -> Any: ...
def transaction_once(connection: Any, key: str, work: Callable[[], object], **options: Any) -> Any:
    """Do `work` once for `key` in the open PostgreSQL transaction, and give its result to each later call.

    The key and the result commit or roll back with the work's writes, so no crash can repeat those. If the work raises,
    its writes are undone, the key is free, and the transaction can go on. Don't commit in the work. The call needs no
    store, only the table that `create_once_table` makes, and **doesn't know the keys of `locks.once`**.

    `payload`, `keep_for`, `codec` and `wait`, and the errors with their `http_status`, are those of `locks.once`.
    A key is kept for 24 hours by default, and for good with `keep_for=math.inf`.

    `table` is the table of the keys, as `TABLE` or `SCHEMA.TABLE`.

    Pass a connection of psycopg or psycopg2.
    """
    _refuse_async(connection, "transaction_once_async")
    return TransactionOnce(DriverTransaction(connection), key, **options).run_blocking(work)


@overload
async def transaction_once_async(
    connection: Any,
    key: str,
    work: Callable[[], Awaitable[Result]],
    *,
    codec: Codec[Result],
    **options: Unpack[OnceOptions],
) -> Result: ...
@overload
async def transaction_once_async(
    connection: Any, key: str, work: Callable[[], Awaitable[Plain]], **options: Unpack[OnceOptions]
) -> Plain: ...
@overload
async def transaction_once_async(
    connection: Any, key: str, work: Callable[[], Awaitable[object]], **options: Unpack[OnceOptions]
) -> Any: ...
async def transaction_once_async(
    connection: Any, key: str, work: Callable[[], Awaitable[object]], **options: Any
) -> Any:
    """The same as `transaction_once`, for asyncpg and psycopg's `AsyncConnection`.

    A call that raises a cancellation has undone its work. If it is already storing the result, it returns that, and the
    cancellation comes at your next `await`.
    """
    _refuse_blocking(connection)
    return await TransactionOnce(DriverTransaction(connection), key, **options).run(work)


def create_once_table(connection: Any, table: str = DEFAULT_TABLE) -> None:
    """Create the table of `transaction_once`, unless it exists. Call it in a migration.

    At each start, it would replace a lost table with an empty one, and retries would repeat finished work. It joins the
    open transaction, or else commits its own, and logs a warning if an existing table lacks its index.
    """
    _refuse_async(connection, "create_once_table_async")
    transaction = DriverTransaction(connection)
    with _own_transaction(connection) if is_idle(connection) else contextlib.nullcontext():
        without_loop(create_table(transaction, table))


async def create_once_table_async(connection: Any, table: str = DEFAULT_TABLE) -> None:
    """The same as `create_once_table`, for asyncpg and psycopg's `AsyncConnection`."""
    _refuse_blocking(connection)
    async with connection.transaction():
        await create_table(DriverTransaction(connection), table)


@contextlib.contextmanager
def fenced(
    connection: Any,
    lease: Leases,
    rows: Rows | _RowsByLock | None = None,
    *more: Rows,
    column: str = "fence",
    missing_ok: bool = False,
    setup: Callable[[Any], object] | None = None,
    wait: Span | None = None,
) -> Iterator[Any]:
    """Run the block as a transaction that an older holder of the lock cannot interfere with, and yield a cursor.

    Pass a request such as `locks.lock("orders/42")`, and the block takes and releases the lock itself. It then
    succeeds if the database has committed, and raises `CommitUnknown` if the commit gets no reply. Pass a lease instead
    if the lock must also cover other work. To undo the block, raise an exception, because after a `rollback()` it can
    return normally without your earlier writes.

    Name all rows that the block reads, as in `Rows("orders", id=42)`. From the start of the block, no older holder can
    change them. If a newer holder has reached one of the rows, the block rolls back and raises `Stale`, and if the
    lease ends before the commit, it raises `Lost`.

    For several locks together, pass `{name: rows, …}` as `rows`. For several leases, pass `{lease: rows, …}` alone.

    If another transaction has a named row locked, the block waits until the request's `wait` is over, but at least 1 s,
    and then raises `Busy`. With a lease, pass `wait` here instead.

    A row that doesn't exist cannot carry a fence, so naming one raises `MissingRow` unless you set `missing_ok`.

    `setup` runs first in each of the block's transactions, and gets a cursor. Use it for `SET LOCAL` of a tenant, a
    role or `search_path`, without which row-level security makes a row count as missing.
    """
    database = Connected(connection)
    if database.in_transaction():
        raise open_transaction()

    def set_up(setup: Callable[[Any], object]) -> object:
        database.send_deferred()
        with connection.cursor() as cursor:
            return setup(cursor)

    row_wait = RowWait(lease, wait)
    with holding(lease) as held:
        prepare = setup and functools.partial(set_up, setup)
        block = Block(lease, held, (rows, *more), column, missing_ok, prepare, row_wait)
        with taking_turn(block), _run(connection, database, block) as cursor:
            yield cursor


def install_statements(
    dialect: str,
    table: str,
    *,
    column: str = "fence",
    key: Sequence[str] = ("id",),
    lock: str | Literal[False] | None = None,
) -> list[str]:
    """Return the SQL of `fencepost fence-table --strict`. Execute each statement without parameters.

    `dialect` is "postgresql", "mysql" or "mariadb". The last two need the columns of the primary key as `key`.
    `lock` names each row's lock by its columns, as in "accounts/{id}". The table then refuses all other locks, until
    you pass `lock=False`. Without `lock`, PostgreSQL keeps that name, and the SQL for MySQL fails if there is one.
    """
    return _statements(dialect, table, column, key, lock).install


def removal_statements(dialect: str, table: str, *, column: str = "fence") -> list[str]:
    """Return the SQL that stops a table from checking fences. It keeps the column, and restores no earlier trigger."""
    return _statements(dialect, table, column, ["id"], None).removal


def _refuse_async(connection: Any, async_form: str) -> None:
    if is_async(connection):
        raise Invalid(f"this connection is for asyncio; write `await {async_form}(…)`")


def _refuse_blocking(connection: Any) -> None:
    if not is_async(connection):
        raise Unsupported(
            "this call needs a connection of asyncpg or psycopg's `AsyncConnection`, but got a "
            f"{type(connection).__name__}; for a blocking connection, use the form without `_async`"
        )


@contextlib.contextmanager
def _own_transaction(connection: Any) -> Iterator[None]:
    with connection.transaction() if is_psycopg(connection) else connection:  # psycopg would close the connection
        yield


@contextlib.contextmanager
def _run(connection: Any, database: Connected, block: Block) -> Iterator[Any]:
    databases = [database] * len(block.rows)

    @contextlib.contextmanager
    def advancing() -> Iterator[list[Connected]]:
        with database.rolling_back():
            database.begin("READ COMMITTED")  # a snapshot could fail the advance of a row that has just changed
            yield databases
            database.commit_before_next()

    @contextlib.contextmanager
    def working() -> Iterator[list[Connected]]:
        with database.rolling_back():
            database.begin()
            yield databases
        database.end("COMMIT")

    def begin() -> None:
        database.begin()
        block.begin(databases)

    def check() -> None:
        database.begin()  # the block may have ended the transaction by a statement
        block.check()

    def rollback() -> None:
        database.end("ROLLBACK")
        begin()

    def commit() -> None:
        try:
            check()
        except Exception:
            with contextlib.suppress(connection.Error):  # the block may swallow the error, and the guard is closed
                rollback()
            raise
        database.end("COMMIT")
        block.has_committed = True
        begin()

    # The block may end the transaction by itself. These methods then check it, and set the fences in the next one.
    methods: dict[str, Callable[..., object]] = {"commit": commit, "rollback": rollback}
    if database.is_mysql:
        methods.update(_mysql_methods(connection, database, block), begin=commit)  # a second BEGIN commits too

    late_writes = database.refusing_late_writes() if block.setup else contextlib.nullcontext()
    with block.explaining(), database.without_autocommit(), late_writes, block.running(advancing, working):
        try:
            with _replacing(connection, methods), connection.cursor() as cursor:
                yield cursor
            check()
        except Exception:
            with contextlib.suppress(connection.Error):
                block.has_committed |= database.clean_up()
            raise


def _statements(
    dialect: str, table: str, column: str, key: Sequence[str], lock: str | Literal[False] | None
) -> _native.Statements:
    feature = "mysql" if is_mysql(dialect) else "postgres"
    if not hasattr(_native, f"strict_{feature}_table"):
        raise Unsupported(
            f"this build lacks the SQL of strict tables for {dialect}; install the package again, and add "
            f"`{feature}` to `--config-settings features=…`"
        )
    pattern = None if lock is False else lock
    if feature == "mysql":
        return _native.strict_mysql_table(table, column, key, pattern, removes_lock=lock is False)
    return _native.strict_postgres_table(table, column, pattern, removes_lock=lock is False)


def _mysql_methods(connection: Any, database: Connected, block: Block) -> dict[str, Callable[..., object]]:
    """Return replacements for the other methods of PyMySQL that can commit. They check the block first."""
    send_query = connection.query  # each cursor of PyMySQL calls it
    set_autocommit = connection.autocommit

    def query(sql: object, *rest: object, **named: object) -> object:
        if database.has_begun:  # otherwise `commit` is sending its own statement
            block.check_before(sql)
        try:
            return send_query(sql, *rest, **named)
        except Exception as error:
            note_error(database, error)
            raise

    def autocommit(value: bool) -> None:
        if value:  # MySQL commits the open transaction
            block.check_before("COMMIT")
        set_autocommit(value)

    return {"query": query, "autocommit": autocommit}


@contextlib.contextmanager
def _replacing(connection: Any, methods: Mapping[str, Callable[..., object]]) -> Iterator[None]:
    """Replace methods of the connection during the block. Those of psycopg2 cannot be replaced."""
    attributes = getattr(connection, "__dict__", {})
    before = {name: attributes[name] for name in methods if name in attributes}
    attributes.update(methods)
    try:
        yield
    finally:
        for name in methods:
            del attributes[name]
        attributes.update(before)

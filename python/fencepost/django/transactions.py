"""Locks and idempotency keys inside a transaction, and transactions that write to fenced tables."""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Callable, Iterable, Iterator
from typing import TYPE_CHECKING, Any, TypeVar, overload

from django.db import DEFAULT_DB_ALIAS, DatabaseError, connections, transaction

from fencepost._once.json_values import Codec, Plain
from fencepost._runtime.options import Span
from fencepost._runtime.private_names import private
from fencepost._sql.advisory_locks import Request, outside_transaction
from fencepost._sql.fenced_blocks import Block, Leases
from fencepost._sql.fenced_outcomes import holding
from fencepost._sql.fenced_overlaps import taking_turn
from fencepost._sql.fenced_waits import RowWait
from fencepost._sql.once_steps import DEFAULT_TABLE, TransactionOnce, create_table, without_loop
from fencepost._sql.once_steps import Options as OnceOptions
from fencepost._sql.strict_tables import failed_transaction, note_error, open_transaction, related_rows
from fencepost.django._rows import Connected, loads_related_rows
from fencepost.django._savepoints import Atomic
from fencepost.errors import Invalid

if TYPE_CHECKING:
    from typing_extensions import Unpack

Result = TypeVar("Result")


def transaction_lock(
    names: str | Iterable[str], *, wait: Span | None = None, namespace: str | None = None, using: str = DEFAULT_DB_ALIAS
) -> None:
    """Take one or several locks until the PostgreSQL transaction ends. Call it in `atomic`, then load your objects.

    The lock needs no store and no table, and **does not exclude a lease of the same name**. If it is still busy after
    `wait`, the call raises `Busy` without taking any of the locks, and the transaction can continue. It raises
    `Invalid` where the lock would protect nothing: outside a transaction, on a standby, and above the isolation level
    READ COMMITTED.
    """
    connection = connections[using]
    request = Request(connection.vendor, names, wait, namespace)
    if connection.get_autocommit():
        raise outside_transaction("call it inside `transaction.atomic()`")
    connection.validate_no_broken_transaction()
    with connection.wrap_database_errors:
        request.acquire(connection.connection)


@overload
def transaction_once(
    key: str,
    work: Callable[[], Result],
    *,
    codec: Codec[Result],
    using: str = DEFAULT_DB_ALIAS,
    **options: Unpack[OnceOptions],
) -> Result: ...
@overload
def transaction_once(
    key: str, work: Callable[[], Plain], *, using: str = DEFAULT_DB_ALIAS, **options: Unpack[OnceOptions]
) -> Plain: ...
@overload
def transaction_once(
    key: str, work: Callable[[], object], *, using: str = DEFAULT_DB_ALIAS, **options: Unpack[OnceOptions]
) -> Any: ...
def transaction_once(key: str, work: Callable[[], object], *, using: str = DEFAULT_DB_ALIAS, **options: Any) -> Any:
    """Do `work` once for `key` in the open PostgreSQL transaction, and give its result to each later call.

    The key and the result commit or roll back with the work's writes, so no crash can repeat those. If the work raises,
    its writes are undone, the key is free, and the transaction can go on. Don't commit in the work. The call needs no
    store, only the table that `create_once_table` makes, and **doesn't know the keys of `locks.once`**.

    `payload`, `keep_for`, `codec` and `wait`, and the errors with their `http_status`, are those of `locks.once`.
    A key is kept for 24 hours by default, and for good with `keep_for=math.inf`.

    `table` is the table of the keys, as `TABLE` or `SCHEMA.TABLE`. Call it inside `atomic` or `fenced`.
    """
    return TransactionOnce(Atomic(connections[using]), key, **options).run_blocking(work)


def create_once_table(table: str = DEFAULT_TABLE, *, using: str = DEFAULT_DB_ALIAS) -> None:
    """Create the table of `transaction_once`, unless it exists. Call it in a migration, with `RunPython`.

    It logs a warning if an existing table lacks its index.
    """
    without_loop(create_table(Atomic(connections[using]), table))


@contextlib.contextmanager
def fenced(
    lease: Leases,
    rows: Any = None,
    *more: Any,
    column: str = "fence",
    missing_ok: bool = False,
    setup: Callable[[Any], object] | None = None,
    wait: Span | None = None,
) -> Iterator[None]:
    """Run the block as a transaction that an older holder of the lock cannot interfere with.

    Pass a request such as `locks.lock("orders/42")`, and the block takes and releases the lock itself. It then
    succeeds if and only if the database has committed, and raises `CommitUnknown` if the commit gets no reply. Pass a
    lease instead if the lock must also cover other work.

    Name all rows that the block reads, as in `Order.objects.filter(pk=42)`, and load them inside it. From the start of
    the block, no older holder can change them. If a newer holder has reached one of the rows, the block rolls back and
    raises `Stale`, and if the lease ends before the commit, it raises `Lost`.

    For several locks together, pass `{name: rows, …}` as `rows`. For several leases, pass `{lease: rows, …}` alone.

    If another transaction has a named row locked, the block waits until the request's `wait` is over, but at least 1 s,
    and then raises `Busy`. With a lease, pass `wait` here instead.

    A row that doesn't exist cannot carry a fence, so naming one raises `MissingRow` unless you set `missing_ok`.

    `setup` runs first in each of the block's transactions, and gets a cursor. Use it for `SET LOCAL` of a tenant, a
    role or `search_path`, without which row-level security makes a row count as missing.
    """

    def set_up(setup: Callable[[Any], object]) -> object:
        with connections[_alias(block.rows[0])].cursor() as cursor:
            return setup(cursor)

    row_wait = RowWait(lease, wait)
    with holding(lease) as held:
        prepare = setup and functools.partial(set_up, setup)
        block = Block(lease, held, (rows, *more), column, missing_ok, prepare, row_wait)
        with taking_turn(block), _run(block):
            yield


@contextlib.contextmanager
def bypass(using: str = DEFAULT_DB_ALIAS) -> Iterator[None]:
    """Run the block atomically, and let it write to fenced tables without a lock, as new rows, tests and repairs must.

    Don't change a row that a holder may have read, because the holder won't notice and can overwrite your change.
    `bypass` also works as a decorator, and inside `fenced`.
    """
    connection = connections[using]
    if connection.vendor not in ("postgresql", "mysql"):
        with transaction.atomic(using):
            yield
        return
    database = Connected(connection)
    with database.restoring(database.in_transaction), transaction.atomic(using):
        database.bypass()
        yield


@contextlib.contextmanager
def _run(block: Block) -> Iterator[None]:
    aliases = set(map(_alias, block.rows))
    if len(aliases) > 1:
        raise Invalid("these rows are in several databases, which share no transaction; use a block for each")
    if any(map(loads_related_rows, block.rows)):
        raise related_rows("without `select_related`, `prefetch_related` or fields of other models")
    database = Connected(connections[aliases.pop()])

    def checking_commit(execute: Callable[..., Any], statement: object, *rest: object) -> Any:
        block.check_before(statement)
        try:
            return execute(statement, *rest)
        except Exception as error:
            note_error(database.connection, error)
            raise

    atomic = functools.partial(_outermost_transaction, database, block)
    with block.explaining(_is_row_gone), block.running(atomic, atomic):
        for some in block.rows:
            if private(some, "_result_cache", "a named QuerySet can keep rows from before the lock") is not None:
                some._result_cache = None
        with database.connection.execute_wrapper(checking_commit):
            yield
        if transaction.get_rollback(database.connection.alias):
            raise block.fail(failed_transaction())
        block.check()


@contextlib.contextmanager
def _outermost_transaction(database: Connected, block: Block) -> Iterator[list[Connected]]:
    if not (database.connection.in_atomic_block or transaction.get_autocommit(database.connection.alias)):
        raise open_transaction()  # Django would not commit
    # The transaction of a `TestCase` goes on. With the fence, the test could write what production cannot.
    with contextlib.ExitStack() as ends:
        ends.enter_context(database.restoring(database.in_transaction))
        try:
            ends.enter_context(transaction.atomic(database.connection.alias, durable=True))
        except RuntimeError as nested:
            raise open_transaction() from nested
        yield [database] * len(block.rows)


def _is_row_gone(error: Exception) -> bool:
    """Return whether Django itself has raised the error, as it does for a `save` that finds no row."""
    return isinstance(error, DatabaseError) and error.__cause__ is None


def _alias(rows: Any) -> str:
    if not hasattr(rows, "query"):
        raise Invalid(f"a {type(rows).__name__} names no rows; pass a QuerySet such as `Order.objects.filter(pk=42)`")
    return str(rows.select_for_update().db)  # the database for writes

"""Transaction locks, idempotency keys and fenced transactions with SQLAlchemy 2, and fenced tables with Alembic."""

from __future__ import annotations

import contextlib
import functools
import inspect
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Literal, TypeVar, Union, overload

import sqlalchemy as sa
from sqlalchemy.orm import Session, class_mapper, scoped_session
from sqlalchemy.orm.exc import ObjectDeletedError, StaleDataError
from sqlalchemy.util import await_only

from fencepost._frameworks import watch_frameworks
from fencepost._frameworks.sqlalchemy_writes import has_changes, is_autocommit
from fencepost._once.json_values import Codec, Plain
from fencepost._runtime.logs import logger
from fencepost._runtime.options import Span
from fencepost._runtime.turns import Turn
from fencepost._sql.advisory_locks import Request, outside_transaction
from fencepost._sql.fenced_blocks import Block, Leases
from fencepost._sql.fenced_outcomes import holding, holding_async, without_cancellation
from fencepost._sql.fenced_overlaps import taking_turn, taking_turn_async
from fencepost._sql.fenced_waits import RowWait
from fencepost._sql.once_steps import DEFAULT_TABLE, TransactionOnce, create_statement, create_table, without_loop
from fencepost._sql.once_steps import Options as OnceOptions
from fencepost._sql.strict_tables import failed_transaction, open_transaction
from fencepost.errors import Invalid
from fencepost.sql import install_statements, removal_statements
from fencepost.sqlalchemy._blocking import check_locking_queries
from fencepost.sqlalchemy._filters import warn_of_filters
from fencepost.sqlalchemy._objects import loaded_attributes
from fencepost.sqlalchemy._provisional import reload
from fencepost.sqlalchemy._rows import Connected, connect, refuse_eager_models
from fencepost.sqlalchemy._statements import (
    COMMIT_EVENTS,
    SessionOrConnection,
    acquire,
    connection_of,
    muting,
    wait_for,
)

if TYPE_CHECKING:
    from types import ModuleType

    from alembic.operations import Operations
    from sqlalchemy.ext.asyncio import AsyncConnection, AsyncEngine, AsyncSession, async_scoped_session
    from typing_extensions import Unpack

Result = TypeVar("Result")

__all__ = [
    "bypass",
    "bypass_async",
    "create_once_table",
    "create_once_table_async",
    "fence_on_create",
    "fence_table",
    "fenced",
    "fenced_async",
    "include_object",
    "transaction_lock",
    "transaction_lock_async",
    "transaction_once",
    "transaction_once_async",
    "unfence_table",
]

_RowsByLock = Mapping[str, Union[sa.SelectBase, Sequence[sa.SelectBase]]]
_Blocking = Union[Session, "scoped_session[Any]", sa.Connection]
_Async = Union["AsyncSession", "async_scoped_session[Any]", "AsyncConnection"]
_COLUMNS = ("fence", "fencepost_lock", "fencepost_advanced")
# The tables of the PostgreSQL store can be in any schema, and a user's table can have such a name. So their columns
# identify them.
_STORE_TABLES = {
    "state": {"only_row", "timeline", "epoch", "floor"},
    "locks": {"namespace", "name", "fence", "tickets", "claimant"},
    "claims": {"namespace", "name", "ticket", "holds", "claimant"},
    "cells": {"namespace", "key", "value", "version", "writer"},
}
# The user can give a table of keys any name.
_ONCE_COLUMNS = {"key", "fingerprint", "result", "kept_until"}

watch_frameworks()


def transaction_lock(
    session: Session | scoped_session[Any] | sa.Connection,
    names: str | Iterable[str],
    *,
    wait: Span | None = None,
    namespace: str | None = None,
    model: type | None = None,
) -> None:
    """Take one or several locks until the PostgreSQL transaction ends. Read your data after the call.

    The session's objects are expired, because they were read without the lock. If the session has several databases,
    `model` chooses one.

    The lock needs no store and no table, and **does not exclude a lease of the same name**. If it is still busy after
    `wait`, the call raises `Busy` without taking any of the locks, and the transaction can continue. It raises
    `Invalid` where the lock would protect nothing: with AUTOCOMMIT, on a standby, and above the isolation level READ
    COMMITTED.
    """
    session = _blocking(session, "await transaction_lock_async(…)")
    # The turn also covers the flush and the reload, since a call that failed there would keep its lock.
    with Turn(id(session)) as turn:
        wait_for(turn, session, model)
        if turn.was_queued and not session.in_transaction():
            raise outside_transaction("wait for this call before you commit or roll back")
        connection = connection_of(session, model)
        acquire(connection, Request(connection.dialect.name, names, wait, namespace))
        if isinstance(session, Session):
            session.flush()
            warn_of_filters(session)
            loaded = loaded_attributes(session) if connection.dialect.is_async else []
            session.expire_all()  # they were read before the lock, and `get` would return them without a query
            if connection.dialect.is_async:
                reload(session, loaded)
            else:
                check_locking_queries(session)


async def transaction_lock_async(
    session: AsyncSession | async_scoped_session[Any] | AsyncConnection,
    names: str | Iterable[str],
    *,
    wait: Span | None = None,
    namespace: str | None = None,
    model: type | None = None,
) -> None:
    """The same as `transaction_lock`, for asyncio. If the task is cancelled, the transaction cannot go on."""
    await _unscoped(session).run_sync(transaction_lock, names, wait=wait, namespace=namespace, model=model)


@overload
def transaction_once(
    session: _Blocking,
    key: str,
    work: Callable[[], Result],
    *,
    codec: Codec[Result],
    model: type | None = None,
    **options: Unpack[OnceOptions],
) -> Result: ...
@overload
def transaction_once(
    session: _Blocking,
    key: str,
    work: Callable[[], Plain],
    *,
    model: type | None = None,
    **options: Unpack[OnceOptions],
) -> Plain: ...
@overload
def transaction_once(
    session: _Blocking,
    key: str,
    work: Callable[[], object],
    *,
    model: type | None = None,
    **options: Unpack[OnceOptions],
) -> Any: ...
def transaction_once(
    session: _Blocking, key: str, work: Callable[[], object], *, model: type | None = None, **options: Any
) -> Any:
    """Do `work` once for `key` in the open PostgreSQL transaction, and give its result to each later call.

    The key and the result commit or roll back with the work's writes, so no crash can repeat those. If the work raises,
    its writes are undone, the key is free, and the transaction can go on. Don't commit in the work. The call needs no
    store, only the table that `create_once_table` makes, and **doesn't know the keys of `locks.once`**.

    `payload`, `keep_for`, `codec` and `wait`, and the errors with their `http_status`, are those of `locks.once`.
    A key is kept for 24 hours by default, and for good with `keep_for=math.inf`.

    `table` is the table of the keys, as `TABLE` or `SCHEMA.TABLE`. If the session has several databases, `model`
    chooses one. The session is flushed before and after the work.
    """
    transaction = SessionOrConnection(_blocking(session, "await transaction_once_async(…)"), model)
    return TransactionOnce(transaction, key, **options).run_blocking(work)


@overload
async def transaction_once_async(
    session: _Async,
    key: str,
    work: Callable[[], Awaitable[Result]],
    *,
    codec: Codec[Result],
    model: type | None = None,
    **options: Unpack[OnceOptions],
) -> Result: ...
@overload
async def transaction_once_async(
    session: _Async,
    key: str,
    work: Callable[[], Awaitable[Plain]],
    *,
    model: type | None = None,
    **options: Unpack[OnceOptions],
) -> Plain: ...
@overload
async def transaction_once_async(
    session: _Async,
    key: str,
    work: Callable[[], Awaitable[object]],
    *,
    model: type | None = None,
    **options: Unpack[OnceOptions],
) -> Any: ...
async def transaction_once_async(
    session: _Async, key: str, work: Callable[[], Awaitable[object]], *, model: type | None = None, **options: Any
) -> Any:
    """The same as `transaction_once`, for asyncio. The work runs in the caller's task.

    A call that raises a cancellation has undone its work. If it is already storing the result, it returns that, and the
    cancellation comes at your next `await`.
    """
    unscoped = _unscoped(session)
    if not hasattr(unscoped, "run_sync"):
        raise Invalid(f"a {type(unscoped).__name__} has no transaction for asyncio; pass an AsyncSession")
    return await TransactionOnce(SessionOrConnection(unscoped, model), key, **options).run(work)


def create_once_table(session: _Blocking | sa.Engine | ModuleType | Operations, table: str = DEFAULT_TABLE) -> None:
    """Create the table of `transaction_once`, unless it exists. Call it in a migration, and pass Alembic's `op`.

    Give Alembic our `include_object` too, or autogenerate drops the table. You can also pass an engine, a connection or
    a session. The call joins the open transaction, or else commits its own, and logs a warning if an existing table
    lacks its index.
    """
    target: Any = session
    if hasattr(target, "get_context"):
        if target.get_context().as_sql:  # `alembic upgrade --sql` has no connection
            return _execute(target, [create_statement(_dialect(target), table)])
        target = target.get_bind()
    with contextlib.ExitStack() as ends:
        given = ends.enter_context(target.connect()) if isinstance(target, sa.Engine) else target
        opened = _blocking(given, "await create_once_table_async(…)")
        if not opened.in_transaction():
            ends.enter_context(opened.begin())
        without_loop(create_table(SessionOrConnection(connection_of(opened, None), None), table))


async def create_once_table_async(session: _Async | AsyncEngine, table: str = DEFAULT_TABLE) -> None:
    """The same as `create_once_table`, for asyncio."""
    async with contextlib.AsyncExitStack() as ends:
        given = _unscoped(session)
        opened = given if hasattr(given, "run_sync") else await ends.enter_async_context(given.connect())
        await opened.run_sync(create_once_table, table)


@contextlib.contextmanager
def fenced(
    session: Session | scoped_session[Any] | sa.Connection,
    lease: Leases,
    rows: sa.SelectBase | _RowsByLock | None = None,
    *more: sa.SelectBase,
    column: str = "fence",
    missing_ok: bool = False,
    setup: Callable[[Any], object] | None = None,
    wait: Span | None = None,
) -> Iterator[None]:
    """Run the block as a transaction that an older holder of the lock cannot interfere with.

    Pass a request such as `locks.lock("orders/42")`, and the block takes and releases the lock itself. It then
    succeeds if the database has committed, and raises `CommitUnknown` if the commit gets no reply. Pass a lease instead
    if the lock must also cover other work. To undo the block, raise an exception, because after a `rollback()` it can
    return normally without your earlier writes.

    Name all rows that the block reads, as in `select(Order).filter_by(id=42)`: from its start, no older holder can
    change them. It rolls back and raises `Stale` if a newer holder has reached a row, or `Lost` if the lease ends
    before the commit.

    For several locks together, pass `{name: rows, …}` as `rows`. For several leases, pass `{lease: rows, …}` alone.

    If another transaction has a named row locked, the block waits until the request's `wait` is over, but at least 1 s,
    and then raises `Busy`. With a lease, pass `wait` here instead.

    A row that does not exist has no fence. A query without rows raises `MissingRow`, unless you set `missing_ok`.

    `setup` runs first in each of the block's transactions, and gets the session or connection. Use it for `SET LOCAL`
    of a tenant, a role or `search_path`, without which row-level security makes a row count as missing.
    """
    session = _blocking(session, "async with fenced_async(…)")
    _refuse_open_transaction(session)
    row_wait = RowWait(lease, wait)
    with holding(lease) as held:
        prepare = setup and functools.partial(setup, session)
        block = Block(lease, held, (rows, *more), column, missing_ok, prepare, row_wait)
        with taking_turn(block), _run(session, block):
            yield


@contextlib.asynccontextmanager
async def fenced_async(
    session: AsyncSession | async_scoped_session[Any] | AsyncConnection,
    lease: Leases,
    rows: sa.SelectBase | _RowsByLock | None = None,
    *more: sa.SelectBase,
    column: str = "fence",
    missing_ok: bool = False,
    setup: Callable[[Any], Awaitable[object]] | None = None,
    wait: Span | None = None,
) -> AsyncIterator[None]:
    """The same as `fenced`, for asyncio. It awaits `setup`, and loads the session's earlier objects anew."""
    unscoped = _unscoped(session)
    _refuse_open_transaction(unscoped)

    def set_up(setup: Callable[[Any], object]) -> None:
        result = setup(unscoped)
        if not inspect.isawaitable(result):
            raise Invalid("`setup` has awaited no statement; the block has not run; define it with `async def`")
        await_only(result)

    row_wait = RowWait(lease, wait)
    async with holding_async(lease) as held:
        prepare = setup and functools.partial(set_up, setup)
        block = Block(lease, held, (rows, *more), column, missing_ok, prepare, row_wait)
        with contextlib.ExitStack() as during_commit:
            async with taking_turn_async(block), _entered(unscoped, lambda inner: _run(inner, block, reloading=True)):
                yield
                during_commit.enter_context(without_cancellation(block.leases))


@contextlib.contextmanager
def bypass(session: Session | scoped_session[Any] | sa.Connection, model: type | None = None) -> Iterator[None]:
    """Let the block write to fenced tables without a lock: for new rows, fixtures and repairs.

    It joins the open transaction, or else begins and commits one. Holders do not notice its writes, and can overwrite
    them. `model` chooses the database of a session that has several.
    """
    session = _blocking(session, "async with bypass_async(…)")
    has_joined = session.in_transaction()
    with contextlib.nullcontext() if has_joined else session.begin():
        _flush(session)  # earlier changes are not part of the block
        connection = connection_of(session, model)
        database = Connected(connection)
        with database.restoring(connection.in_transaction):
            database.bypass()
            yield
            _flush(session)


@contextlib.asynccontextmanager
async def bypass_async(
    session: AsyncSession | async_scoped_session[Any] | AsyncConnection, model: type | None = None
) -> AsyncIterator[None]:
    """The same as `bypass`, for asyncio."""
    async with _entered(_unscoped(session), lambda inner: bypass(inner, model)):
        yield


def fence_table(
    op: Any,
    table: str,
    *,
    column: str = "fence",
    key: Sequence[str] = ("id",),
    lock: str | Literal[False] | None = None,
) -> None:
    """In an Alembic migration, make a table reject every write without a current fence.

    On MySQL, pass the columns of the primary key as `key`. If `lock` names each row's lock by its columns, as in
    "accounts/{id}", the table also rejects writes under any other lock, until you pass `lock=False`. On SQLite, this
    only logs a warning.
    """
    dialect = _dialect(op)
    if dialect == "sqlite":
        return logger.warning("SQLite has no fenced tables, so %s accepts writes without a lock", table)
    _execute(op, install_statements(dialect, table, column=column, key=key, lock=lock))


def unfence_table(op: Any, table: str, *, column: str = "fence") -> None:
    """In an Alembic migration, undo `fence_table`. This keeps the column, and restores no earlier trigger."""
    dialect = _dialect(op)
    if dialect != "sqlite":
        _execute(op, removal_statements(dialect, table, column=column))


def fence_on_create(model: type | sa.Table, *, column: str = "fence", lock: str | None = None) -> None:
    """Make `metadata.create_all` fence this table as `fence_table` does, for tests that run no migrations.

    `drop_all` removes the fence again. On SQLite, this does nothing.
    """
    table: Any = model if isinstance(model, sa.Table) else class_mapper(model, configure=False).local_table
    key = [part.name for part in table.primary_key]

    def run(connection: sa.Connection, statements: Callable[[str, str], list[str]]) -> None:
        if connection.dialect.name != "sqlite":
            schemas = connection.get_execution_options().get("schema_translate_map") or {}
            name = ".".join(filter(None, (schemas.get(table.schema, table.schema), table.name)))
            _execute(connection, statements(connection.dialect.name, name))

    @sa.event.listens_for(table, "after_create")
    def fence(_table: object, connection: sa.Connection, **_: object) -> None:
        run(connection, lambda dialect, name: install_statements(dialect, name, column=column, key=key, lock=lock))

    @sa.event.listens_for(table, "before_drop")
    def unfence(_table: object, connection: sa.Connection, **_: object) -> None:
        run(connection, lambda dialect, name: removal_statements(dialect, name, column=column))


def include_object(_item: object, name: str | None, kind: str, reflected: bool, in_models: object) -> bool:
    """Keep Alembic's autogenerate from dropping the store's tables, tables of keys, and columns such as `fence`."""
    is_ours = (kind == "table" and _is_our_table(_item, str(name))) or (kind == "column" and name in _COLUMNS)
    return not (is_ours and reflected and in_models is None)


def _is_our_table(table: object, name: str) -> bool:
    if name in _STORE_TABLES and isinstance(table, sa.Table):
        return _STORE_TABLES[name].issubset(table.columns.keys())
    has_keys = isinstance(table, sa.Table) and _ONCE_COLUMNS.issubset(table.columns.keys())
    return has_keys or name.startswith("fencepost_")


def _dialect(op: Any) -> str:
    if not hasattr(op, "get_context"):
        raise Invalid("the first argument must be Alembic's `op`; without Alembic, use `fence_on_create`")
    return str(op.get_context().dialect.name)


def _execute(op: Any, statements: Iterable[str]) -> None:
    for statement in statements:
        op.execute(sa.DDL(statement.replace("%", "%%")))  # type: ignore[no-untyped-call]


def _blocking(session: Session | scoped_session[Any] | sa.Connection, async_form: str) -> Session | sa.Connection:
    found: Session | sa.Connection | sa.Engine = _unscoped(session)
    if isinstance(found, sa.Engine):
        raise Invalid("an Engine has no transaction; pass a Session or a Connection")
    if hasattr(found, "run_sync"):
        raise Invalid(f"this session is for asyncio; write `{async_form}`")
    return found


def _unscoped(session: Any) -> Any:
    # `async_scoped_session` cannot be imported without greenlet.
    return session() if callable(session) and hasattr(type(session), "remove") else session


def _flush(session: Session | sa.Connection) -> None:
    if isinstance(session, Session) and session.in_transaction():
        session.flush()


def _refuse_open_transaction(session: Session | sa.Connection | AsyncSession | AsyncConnection) -> None:
    if session.in_transaction():
        raise open_transaction("any query begins one, so give `fenced` a new session, or commit or roll back before it")


@contextlib.contextmanager
def _run(session: Session | sa.Connection, block: Block, *, reloading: bool = False) -> Iterator[None]:
    for rows in block.rows:
        refuse_eager_models(rows)
    if isinstance(session, Session):
        warn_of_filters(session)
    loaded = loaded_attributes(session) if reloading and isinstance(session, Session) else []
    with (
        block.explaining(lambda error: isinstance(error, (StaleDataError, ObjectDeletedError))),
        block.running(lambda: _transaction_of_advance(session, block), lambda: _transaction(session, block)) as used,
    ):
        transaction = session.get_transaction()
        if isinstance(session, Session):
            session.flush()  # what `setup` may have changed
            session.expire_all()  # also with `expire_on_commit=False`: they were read before the fence
        if reloading and isinstance(session, Session):
            reload(session, loaded)
        elif isinstance(session, Session) and not any(each.connection.dialect.is_async for each in used):
            check_locking_queries(session)
        with _checking_commits(block, used):
            yield
        if transaction and transaction.is_active:
            block.check(session.flush if isinstance(session, Session) and has_changes(session) else None)
        elif isinstance(session, Session) and not session.is_active:  # a flush has failed
            raise block.fail(failed_transaction())


@contextlib.contextmanager
def _transaction_of_advance(session: Session | sa.Connection, block: Block) -> Iterator[list[Connected]]:
    """Listeners hear of its begin, since they may choose the tenant, but not of its commit, which has no work."""
    with contextlib.ExitStack() as during_commit, _transaction(session, block) as databases:
        yield databases
        during_commit.enter_context(muting(session, *COMMIT_EVENTS))


@contextlib.contextmanager
def _transaction(session: Session | sa.Connection, block: Block) -> Iterator[list[Connected]]:
    with contextlib.ExitStack() as afterwards, session.begin():
        databases = connect(session, block.rows)
        for database in dict.fromkeys(databases):
            if database.is_postgres and is_autocommit(database.connection):
                raise Invalid("`fenced` needs transactions; use a connection without the isolation level AUTOCOMMIT")
            # A test's session can be bound to a connection, whose own transaction goes on.
            afterwards.enter_context(database.restoring(database.connection.in_transaction))
        yield databases


@contextlib.contextmanager
def _checking_commits(block: Block, databases: Sequence[Connected]) -> Iterator[None]:
    """Check the named rows also if the block commits by itself."""
    connections = {database.connection for database in databases}
    outcomes: list[BaseException | None] = []

    def check(*_: object) -> None:
        if outcomes:
            return  # it has checked all connections before the first commit
        outcomes.append(None)
        try:
            block.check()
        except BaseException as error:
            outcomes[0] = error
            # After a failed commit, SQLAlchemy assumes that the server has rolled back.
            for connection in connections:
                with contextlib.suppress(Exception):
                    connection.connection.rollback()
            raise
        finally:
            stop_watching()

    def stop_watching(*_: object) -> None:
        """The connection is about to return to its pool."""
        if block.watch:
            block.watch.stop()

    def check_statement(_connection: object, _cursor: object, statement: str, *_: object) -> None:
        block.check_before(statement)

    events: dict[str, Any] = {"commit": check, "prepare_twophase": check, "before_cursor_execute": check_statement}
    events.update(rollback=stop_watching, rollback_twophase=stop_watching)
    with contextlib.ExitStack() as listeners:
        for connection in connections:
            for event, listener in events.items():
                sa.event.listen(connection, event, listener)
                listeners.callback(sa.event.remove, connection, event, listener)
        yield
    if outcomes and outcomes[0]:
        raise outcomes[0]  # the block has swallowed it


@contextlib.asynccontextmanager
async def _entered(
    session: AsyncSession | AsyncConnection, manager: Callable[[Any], contextlib.AbstractContextManager[None]]
) -> AsyncIterator[None]:
    """Run the two halves of a blocking context manager in SQLAlchemy's greenlets."""
    block = contextlib.ExitStack()
    await session.run_sync(lambda inner: block.enter_context(manager(inner)))
    async with contextlib.AsyncExitStack() as end:
        end.push_async_exit(lambda *outcome: session.run_sync(lambda _: block.__exit__(*outcome)))
        yield

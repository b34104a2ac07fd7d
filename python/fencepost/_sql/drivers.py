"""What we need to know about the connections of the drivers, which have no common interface for it."""

from __future__ import annotations

from collections.abc import Hashable, Sequence
from typing import Any

from fencepost.errors import Unsupported

# The values of libpq's PQtransactionStatus. A transaction stays open after an error.
_IDLE = 0
_IN_TRANSACTION = (2, 3)


def dialect_of(connection: Any) -> str:
    """Return "postgresql" or "mysql" for a blocking connection."""
    if not hasattr(connection, "__aenter__"):
        if _is_of_libpq(connection):
            return "postgresql"
        if hasattr(connection, "server_status"):
            return "mysql"
    if hasattr(connection, "fetchone"):  # `fenced` gives its block a cursor
        raise Unsupported("the call needs a connection, but got a cursor; pass `cursor.connection`")
    raise Unsupported(
        f"a {type(connection).__name__} is not a blocking connection of psycopg, psycopg2 or PyMySQL; "
        "use other drivers through `fencepost.sqlalchemy` or `fencepost.django`"
    )


def is_async(connection: Any) -> bool:
    """Return whether the connection is of asyncpg, or an `AsyncConnection` of psycopg."""
    return is_asyncpg(connection) or (is_psycopg(connection) and hasattr(connection, "__aenter__"))


def is_asyncpg(connection: Any) -> bool:
    """Return whether the connection is of asyncpg."""
    return hasattr(connection, "fetchval")


def is_psycopg(connection: Any) -> bool:
    """Return whether the connection is of psycopg 3."""
    return hasattr(connection, "pgconn")


def is_in_pipeline(connection: Any) -> bool:
    """Return whether a connection of psycopg is in pipeline mode, which takes statements only one by one."""
    return is_psycopg(connection) and bool(connection.pgconn.pipeline_status)


def identity(connection: Any) -> Hashable:
    """Return a value that is the same for a connection to PostgreSQL and for all its wrappers, such as a pool's."""
    if _is_of_libpq(connection):
        return "socket", connection.fileno()
    return id(connection.get_settings() if is_asyncpg(connection) else connection)


def timeout_of(connection: Any) -> float | None:
    """Return the seconds after which the driver gives up on a statement. asyncpg and pg8000 can have such a limit."""
    if socket := getattr(connection, "_usock", None):
        return socket.gettimeout()  # type: ignore[no-any-return]
    return getattr(getattr(connection, "_config", None), "command_timeout", None)


def is_idle(connection: Any) -> bool:
    """Return whether PostgreSQL's latest reply shows that no transaction is open."""
    if _is_of_libpq(connection):
        return bool(connection.info.transaction_status == _IDLE)
    if is_asyncpg(connection):
        return not connection.is_in_transaction()
    return getattr(connection, "_transaction_status", None) == b"I"  # pg8000


def commits_each_statement(connection: Any) -> bool:
    """Return whether a connection of psycopg, psycopg2 or asyncpg would run a statement outside a transaction."""
    if is_asyncpg(connection):
        return is_idle(connection)
    return connection.autocommit and connection.info.transaction_status not in _IN_TRANSACTION


def sync(connection: Any) -> None:
    """Wait for the replies to the user's statements in a pipeline. Until then, the transaction's status is unknown."""
    if is_in_pipeline(connection):
        with connection.pipeline():
            pass


async def sync_async(connection: Any) -> None:
    """The same for asyncio. It also waits for the statements of other tasks, which may end the transaction."""
    if is_psycopg(connection):
        async with connection.pipeline() if is_in_pipeline(connection) else connection.lock:
            pass


def send(connection: Any, statements: Sequence[str], values: Sequence[object] | None = None) -> Sequence[Sequence[Any]]:
    """Run statements in one round trip, and return the rows of the last. Only a single one can have parameters.

    Where `shows_all_results`, those are the rows of the last statement that can have any.
    """
    if not is_psycopg(connection):
        with connection.cursor() as cursor:
            cursor.execute("; ".join(statements), values)
            rows = cursor.fetchall() if cursor.description else ()
        return [tuple(row.values()) if isinstance(row, dict) else row for row in rows]
    # psycopg accepts several statements in one text only if it does not prepare them, and never in a pipeline.
    prepare = None if values else False
    with connection.cursor(row_factory=lambda _: tuple) as cursor:
        if is_in_pipeline(connection):
            with connection.pipeline():  # its end waits for the replies
                for statement in statements[:-1]:
                    connection.execute(statement, prepare=False)
                cursor.execute(statements[-1], values, prepare=prepare)
        else:
            cursor.execute("; ".join(statements), values, prepare=prepare)
        return last_rows(cursor)


async def send_async(
    connection: Any, statements: Sequence[str], values: Sequence[object] | None = None
) -> Sequence[Sequence[Any]]:
    """The same for psycopg's `AsyncConnection`. Another task's ROLLBACK cannot come between the statements."""
    prepare = None if values else False
    async with connection.cursor(row_factory=lambda _: tuple) as cursor:
        if is_in_pipeline(connection):
            async with connection.pipeline():  # its end waits for the replies
                for statement in statements:
                    await cursor.execute(statement, values, prepare=prepare)
        else:
            await cursor.execute("; ".join(statements), values, prepare=prepare)
        rows: Sequence[Sequence[Any]] = ()
        while True:
            if cursor.rownumber is not None:
                rows = await cursor.fetchall()
            if not cursor.nextset():
                return rows


def shows_all_results(connection: Any) -> bool:
    """Return whether a request with several statements gives the rows of each, and not only those of the last."""
    return is_psycopg(connection) and not connection.pgconn.pipeline_status


def last_rows(cursor: Any) -> Sequence[Sequence[Any]]:
    """Return the rows of the last statement that can have any, from a blocking cursor of psycopg 3."""
    rows: Sequence[Sequence[Any]] = ()
    while True:
        if cursor.rownumber is not None:
            rows = cursor.fetchall()
        if not cursor.nextset():
            return rows


def _is_of_libpq(connection: Any) -> bool:
    return hasattr(getattr(connection, "info", None), "transaction_status")

"""What we need to know about the connections of the drivers, which have no common interface for it.

This is the only module that uses their private names.
"""

from __future__ import annotations

import sys
from collections.abc import Hashable, Sequence
from typing import Any

from fencepost._runtime.private_names import private
from fencepost.errors import Unsupported

# The values of libpq's PQtransactionStatus. A transaction stays open after an error.
_IDLE = 0
_IN_TRANSACTION = (2, 3)
_SOCKETS = {"pymysql": "_sock", "pg8000": "_usock", "asyncpg": "_transport", "aiomysql": "_writer"}
"""Where the drivers without `fileno` keep their socket, or a transport of asyncio."""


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
    harm = "the driver's timeout can abort a wait for a lock"
    if _library(connection) == "pg8000":
        socket = private(connection, "_usock", harm)
        return socket and socket.gettimeout()  # type: ignore[no-any-return]
    return private(connection, "_config.command_timeout", harm) if is_asyncpg(connection) else None


def descriptor_of(connection: Any) -> int | None:
    """Return the descriptor of the connection's socket, or None if we don't know the driver."""
    found = connection
    if name := _SOCKETS.get(_library(connection)):
        found = private(connection, name, "a `fenced` block can keep its rows locked after the loss of its lease")
    if hasattr(found, "get_extra_info"):
        found = found.get_extra_info("socket")
    descriptor = found.fileno() if hasattr(found, "fileno") else -1
    return descriptor if descriptor >= 0 else None


def is_idle(connection: Any) -> bool:
    """Return whether PostgreSQL's latest reply shows that no transaction is open."""
    if _is_of_libpq(connection):
        return bool(connection.info.transaction_status == _IDLE)
    if is_asyncpg(connection):
        return not connection.is_in_transaction()
    harm = "a lock outside a transaction may go unnoticed"
    return _library(connection) == "pg8000" and private(connection, "_transaction_status", harm) == b"I"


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
    with connection.cursor(row_factory=lambda _: _decoded) as cursor:
        if is_in_pipeline(connection):
            with connection.pipeline():  # its end waits for the replies
                for statement in statements[:-1]:
                    connection.execute(statement, prepare=False)
                cursor.execute(_for(cursor, statements[-1], values), values, prepare=prepare)
        else:
            cursor.execute(_for(cursor, "; ".join(statements), values), values, prepare=prepare)
        return last_rows(cursor)


def send_with_begin(connection: Any, statements: Sequence[str]) -> Sequence[Sequence[Any]]:
    """Like `send`, for statements that start with BEGIN. It saves the round trip of the BEGIN that psycopg adds."""
    if not is_psycopg(connection):
        return send(connection, statements)
    # The public `autocommit` cannot be turned off inside a transaction. If this name goes, we only lose a round trip.
    autocommit, connection._autocommit = connection.autocommit, True
    try:
        return send(connection, statements)
    finally:
        connection._autocommit = autocommit


async def send_async(
    connection: Any, statements: Sequence[str], values: Sequence[object] | None = None
) -> Sequence[Sequence[Any]]:
    """Like `send`, for psycopg's `AsyncConnection`. Another task's ROLLBACK cannot come between the statements."""
    prepare = None if values else False
    async with connection.cursor(row_factory=lambda _: _decoded) as cursor:
        if is_in_pipeline(connection):
            async with connection.pipeline():  # its end waits for the replies
                for statement in statements:
                    await cursor.execute(_for(cursor, statement, values), values, prepare=prepare)
        else:
            await cursor.execute(_for(cursor, "; ".join(statements), values), values, prepare=prepare)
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


def _for(cursor: Any, sql: str, values: Sequence[object] | None) -> str:
    """Return the statement with the markers that this cursor of psycopg takes."""
    raw = tuple(getattr(sys.modules.get("psycopg"), name, ()) for name in ("RawCursor", "AsyncRawCursor"))
    return with_numbered_markers(sql, values) if values and isinstance(cursor, raw) else sql


def with_numbered_markers(sql: str, values: Sequence[object]) -> str:
    """Replace each `%s` by the server's own marker, such as `$1`."""
    return sql % tuple(f"${number}" for number, _ in enumerate(values, 1))


def _decoded(row: Sequence[Any]) -> tuple[Any, ...]:
    """Return a row with strings. If the client's encoding is SQL_ASCII, psycopg gives texts as bytes."""
    return tuple(value.decode(errors="replace") if isinstance(value, bytes) else value for value in row)


def _library(connection: object) -> str:
    """Return the package of the connection's class, also for a user's subclass."""
    packages = (kind.__module__.partition(".")[0] for kind in type(connection).__mro__)
    return next((package for package in packages if package in _SOCKETS), "")


def _is_of_libpq(connection: Any) -> bool:
    return hasattr(getattr(connection, "info", None), "transaction_status")

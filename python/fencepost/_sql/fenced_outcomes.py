"""Lets the database decide the outcome of a `fenced` block, and not what happens to its lock afterwards.

A block that gets a request in place of a lease takes and releases the lock itself. Once it has committed, the table has
accepted its fence, so a loss is only logged: an exception would make the caller repeat work that is done. A lease of
the caller's own may also cover other work, so its `with` block still reports the loss, but with `applied` set.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Iterable, Iterator
from typing import Any

from fencepost._locking.leases import BaseLease, BaseLock
from fencepost._runtime.logs import logger
from fencepost.errors import CommitUnknown, Error

# The SQLSTATE classes with which a server or a pooler can end a session after the commit has taken effect.
_POSTGRES_DISCONNECTS = ("08", "53", "57P", "58", "XX")
# A shutdown, a kill (two numbers), a server that has gone, and a connection that is lost (two numbers).
_MYSQL_DISCONNECTS = (1053, 1317, 1927, 2006, 2013, 2055)
# What DB-API drivers raise for a broken connection. Each has classes of its own with these names. psycopg raises
# `InternalError` if the server ends the session directly after its reply to the commit.
_DRIVER_ERRORS = ("DatabaseError", "InterfaceError", "InternalError", "OperationalError")


@contextlib.contextmanager
def holding(given: Any) -> Iterator[Any]:
    """Take the lock of a request for the block, and yield its lease. Yield anything else as it is."""
    if not isinstance(given, BaseLock):
        yield given
        return
    request: Any = given
    has_committed = False
    try:
        with request as lease:
            yield lease
            has_committed = True
    except Error as error:
        if not has_committed:
            raise
        _log_after_commit(error)


@contextlib.asynccontextmanager
async def holding_async(given: Any) -> AsyncIterator[Any]:
    """The same as `holding`, for asyncio."""
    if not isinstance(given, BaseLock):
        yield given
        return
    request: Any = given
    has_committed = False
    try:
        async with request as lease:
            yield lease
            has_committed = True
    except Error as error:
        if not has_committed:
            raise
        _log_after_commit(error)


def _log_after_commit(error: Error) -> None:
    logger.warning("the fenced block has committed, so it counts as a success, although %s", error)


@contextlib.contextmanager
def without_cancellation(leases: Iterable[BaseLease]) -> Iterator[None]:
    """Keep a loss from cancelling this task, which would then never learn the outcome of its commit."""
    with contextlib.ExitStack() as pauses:
        for lease in leases:
            if stopper := getattr(lease, "_stopper", None):
                pauses.enter_context(stopper.paused())
        yield


def is_lost_reply(error: Exception, drivers: Iterable[Any]) -> bool:
    """Return whether the error of a commit on one of these connections leaves its outcome open.

    The error can also be that of a hook that runs after the commit. So one without a code counts only if a connection
    is closed too.
    """
    for each in filter(None, (error, error.__cause__)):
        if sqlstate := getattr(each, "sqlstate", None) or getattr(each, "pgcode", None):
            number = each.args[0] if each.args else None
            return number in _MYSQL_DISCONNECTS or str(sqlstate).startswith(_POSTGRES_DISCONNECTS)
        if not isinstance(each, OSError) and each.args and isinstance(each.args[0], int):
            return each.args[0] in _MYSQL_DISCONNECTS
    is_of_driver = isinstance(error, OSError) or type(error).__name__ in _DRIVER_ERRORS
    return bool(getattr(error, "connection_invalidated", False)) or (is_of_driver and any(map(_is_closed, drivers)))


def is_broken_connection(error: Exception, drivers: Iterable[Any]) -> bool:
    """Return whether the error can be a driver's, about one of these connections that we have shut down."""
    return type(error).__name__ in _DRIVER_ERRORS or is_lost_reply(error, drivers)


def _is_closed(driver: Any) -> bool:
    if hasattr(driver, "is_closed"):  # asyncpg
        return bool(driver.is_closed())
    return bool(getattr(driver, "closed", False) or not getattr(driver, "open", True))


def commit_unknown(lock: str) -> CommitUnknown:
    """Return the error for a commit that has got no reply."""
    return CommitUnknown(
        "the commit got no reply, so the block may or may not be committed; read the data before you repeat it",
        lock=lock,
        applied=None,
    )

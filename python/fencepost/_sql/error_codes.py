"""The errors of PostgreSQL and MySQL that we understand: SQLSTATEs of the first, and numbers of the second."""

from __future__ import annotations

import re
from typing import Any, Literal

STALE_FENCE = "FP002"
NO_FENCE = "FP010"
WRONG_LOCK = "FP011"
DELETED_AT_COMMIT = "FP012"
MISSING_ROW = "FP013"
NOT_STRICT = "FP014"
INVALID_CALL = "FP015"
BUSY = "FP017"
UNKNOWN_FUNCTION = "42883"
UNKNOWN_TABLE = "42P01"
UNKNOWN_SCHEMA = "3F000"
UNKNOWN_SAVEPOINT = "3B001"
READ_ONLY = "25006"
NO_TRANSACTION = "25P01"
IN_FAILED_TRANSACTION = "25P02"
# The server refuses a row that has changed since the snapshot, before any trigger runs.
CHANGED_SINCE_SNAPSHOT = ("40001", 1020)
DEADLOCK = ("40P01", 1213)
MYSQL_UNKNOWN_COLUMN = 1054
MYSQL_DENIED = (1142, 1143)
MYSQL_LOCK_WAIT_TIMEOUT = 1205
MYSQL_DOES_NOT_EXIST = 1305
_MYSQL_SIGNAL = 1644


def has_code(error: BaseException, *codes: str | int) -> bool:
    """Return whether the error has one of these codes."""
    # SQLAlchemy and Django raise their own exceptions from the driver's. Most drivers for MySQL drop the SQLSTATE.
    for each in filter(None, (error, error.__cause__)):
        found: tuple[object, ...] = (getattr(each, "sqlstate", None), getattr(each, "pgcode", None), *each.args[:1])
        found += tuple(fields.get("C") for fields in each.args[:1] if isinstance(fields, dict))  # pg8000
        if any(isinstance(code, (str, int)) and code in codes for code in found):
            return True
    return False


def is_rejection(error: Exception, sqlstate: str, text: str) -> bool:
    """Return whether a trigger has raised the error. On MySQL, only its text shows which one."""
    is_signal = has_code(error, _MYSQL_SIGNAL) and re.search(text, str(error.__cause__ or error))
    return has_code(error, sqlstate) or bool(is_signal)


def is_stale_fence(error: Exception) -> bool:
    """Return whether a table has seen a newer fence."""
    return is_rejection(error, STALE_FENCE, r"the fence \d+ is stale")


def is_wrong_lock(error: Exception) -> bool:
    """Return whether a row belongs to another lock."""
    return is_rejection(error, WRONG_LOCK, "belongs to the lock")


def diagnostic(error: BaseException | None, field: Literal["message", "detail", "hint"]) -> str:
    """Return a field of PostgreSQL's error, which each driver keeps in another place."""
    if error is None:
        return ""
    diag: Any = getattr(error, "diag", None)
    own = getattr(diag, f"message_{field.replace('message', 'primary')}") if diag else getattr(error, field, None)
    if error.args and isinstance(error.args[0], dict):  # pg8000 has the letters of the protocol
        own = error.args[0].get(field[0].upper())
    return diagnostic(error.__cause__, field) or str(own or "")

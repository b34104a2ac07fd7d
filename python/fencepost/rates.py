"""Rate limits that apply to all your processes together, kept in a directory, Redis or PostgreSQL.

They use the same format as the Rust library, so programs in both languages can share a limit. Expired keys are removed
automatically unless you pass `cleanup=False`; in PostgreSQL, that needs the `DELETE` permission.
"""

from __future__ import annotations

import contextlib
import os
import re
from dataclasses import dataclass
from typing import Any

from fencepost import _native
from fencepost._runtime.logs import logger
from fencepost._runtime.native_calls import run
from fencepost._runtime.options import Span
from fencepost.errors import Invalid

_IDLE = 0  # libpq's status of a connection outside a transaction


class Rate:
    """A limit of `count` requests in each period `per`, evenly spread, of which `burst` may come at once.

    `Rate(5, per="1d")` allows one request every 4.8 hours, and `burst=5` lets five come at once. The burst comes on top
    of the rate, so keep the sum of `count` and `burst` within a hard limit.

    Give each rate its own key, such as `rate:mails:second` and `rate:mails:day`. On a shared key, the shorter
    rate cancels the longer one, so `ask` raises `Invalid` once a process has done that repeatedly.
    """

    def __init__(self, count: int, per: Span, *, burst: int = 1) -> None:
        if not (0 < count < 2**32 and 0 < burst < 2**32):
            raise Invalid(f"the rate of {count} with a burst of {burst} is not valid; use 1 to {2**32 - 1} for each")
        self._native = _native.Rate(count, per, burst)
        self._burst = burst

    def _checked(self, count: int) -> int:
        if not 0 <= count <= self._burst:
            raise Invalid(f"{count} at once would never be allowed; ask for 0 to {self._burst}, or raise the burst")
        return count

    def _begin(self, key: object) -> None:
        self._native.before_request(repr(key))

    def _decide(self, key: object, allowed: int, micros: int, is_clamped: int = 0) -> Decision:
        if is_clamped and (warning := self._native.after_clamping(repr(key))):
            logger.warning("%s", warning)
        return Decision(*self._native.decide(bool(allowed), micros))


@dataclass(frozen=True)
class Decision:
    """The answer of `ask`, which is true if the request is allowed. A denied request doesn't use up the limit."""

    allowed: bool
    left: int
    """How many more requests may follow an allowed one at once."""
    retry_in: float
    """Seconds until a denied request would be allowed, if nobody else asks."""

    def __bool__(self) -> bool:
        return self.allowed


class FileRates:
    """Rate limits for the processes of one host, kept in a directory with a file for each key."""

    def __init__(self, directory: str | os.PathLike[str], *, cleanup: bool = True) -> None:
        self._cleans_up = cleanup
        self._directory = os.path.abspath(directory)

    def ask(self, key: str, rate: Rate, count: int = 1) -> Decision:
        """Decide whether `count` more requests are allowed under `key` now, and if so, count them all."""
        return Decision(*run(rate._native.ask_directory(self._directory, key, rate._checked(count), self._cleans_up)))


class _Script:
    def __init__(self, client: Any) -> None:
        self._script = client.register_script(_native.RATE_SCRIPT)

    def _send(self, key: str, rate: Rate, count: int) -> Any:
        rate._begin(key)
        return self._script([key], [*rate._native.micros, rate._checked(count)])


class RedisRates(_Script):
    """Rate limits that are kept in Redis, through your own redis-py client.

    Keys are used without a prefix, so choose ones that nothing else uses. If a key holds some other value, `ask` leaves
    it alone and raises `redis.ResponseError`.
    """

    def ask(self, key: str, rate: Rate, count: int = 1) -> Decision:
        """Decide whether `count` more requests are allowed under `key` now, and if so, count them all."""
        return rate._decide(key, *self._send(key, rate, count))


class AsyncRedisRates(_Script):
    """`RedisRates` for a client of `redis.asyncio`."""

    async def ask(self, key: str, rate: Rate, count: int = 1) -> Decision:
        """Decide whether `count` more requests are allowed under `key` now, and if so, count them all."""
        return rate._decide(key, *await self._send(key, rate, count))


class PostgresRates:
    """Rate limits that are kept in a PostgreSQL table, through a psycopg connection with `autocommit`."""

    def __init__(self, connection: Any, table: str, *, cleanup: bool = True) -> None:
        if not connection.autocommit:
            raise Invalid("all other clients would wait for this connection's commit; connect with `autocommit=True`")
        self._connection = connection
        self._table = table
        *statements, self._cleanup = _native.rate_statements(table)
        self._create, self._count_request, self._read_backlog = map(_for_psycopg, statements)
        self._cleans_up = cleanup

    def create_table(self) -> None:
        """Create the table unless it exists."""
        with self._connection.cursor() as cursor:
            cursor.execute(self._create, {})

    def ask(self, key: str, rate: Rate, count: int = 1) -> Decision:
        """Decide whether `count` more requests are allowed under `key` now, and if so, count them all."""
        row = (self._table, key)
        rate._begin(row)
        interval, burst = rate._native.micros
        # All in microseconds. Each allowed request adds its cost to the key's backlog, which drains as time passes.
        # `_count_request` returns no row if the backlog would exceed the burst, which denies the request.
        cost = interval * rate._checked(count)
        backlog = self._query_backlog(self._count_request, {"1": key, "2": cost, "3": burst})
        if backlog is not None:
            if backlog <= cost:  # the key was new or had expired
                self._clean_up_now_and_then()
            return rate._decide(row, True, max(burst - backlog, 0))
        backlog = self._query_backlog(self._read_backlog, {"1": key, "2": burst}) or 0
        return rate._decide(row, False, max(min(backlog, burst) + cost - burst, 1), is_clamped=backlog > burst)

    def _clean_up_now_and_then(self) -> None:
        """Remove some expired keys in one call of 64. In a transaction, their rows would stay locked."""
        if self._cleans_up and os.urandom(1)[0] % 64 == 0 and self._connection.info.transaction_status == _IDLE:
            # The request is counted in any case.
            with contextlib.suppress(self._connection.Error), self._connection.cursor() as cursor:
                cursor.execute(self._cleanup)

    def _query_backlog(self, statement: str, values: dict[str, object]) -> int | None:
        with self._connection.cursor() as cursor:
            cursor.execute(statement, values)
            row = cursor.fetchone()
        return None if row is None else int(*(row.values() if isinstance(row, dict) else row))


def _for_psycopg(statement: str) -> str:
    """Write `$1` as `%(1)s`, except in quoted names."""
    escaped = statement.replace("%", "%%")
    return re.sub(r'"[^"]*"|\$(\d)', lambda found: f"%({found[1]})s" if found[1] else found[0], escaped)

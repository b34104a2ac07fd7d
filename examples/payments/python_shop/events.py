"""A consumer of webhooks or messages."""

import functools
import math
from collections.abc import Awaitable, Callable
from typing import Any
from urllib.parse import quote

from asyncpg import Connection, Pool  # type: ignore[import-untyped]

from fencepost.sql import transaction_once_async

Event = dict[str, Any]
Apply = Callable[[Connection, Event], Awaitable[None]]


async def consume(pool: Pool, sender: str, events: list[Event], apply: Apply) -> None:
    """Apply each event once. Acknowledge the batch only if this returns."""
    for event in events:
        key = f"event/{quote(sender, safe='')}/{event['id']}"
        # Each event has its own transaction, so batches that overlap cannot deadlock.
        async with pool.acquire() as tx, tx.transaction():
            work = functools.partial(apply, tx, event)
            # A sender retries for days, and a person can replay an event at any time.
            await transaction_once_async(tx, key, work, wait=10, keep_for=math.inf)

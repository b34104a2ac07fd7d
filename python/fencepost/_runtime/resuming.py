"""Generators that can be asked again after an error.

A plain generator ends with its first exception. A loop that went on with it after an outage would end in silence.
An error that is certain to repeat still ends these, because a loop that catches it would spin.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable, Generator
from typing import Any, TypeVar

from fencepost.errors import Error, Invalid, Unsupported

Value = TypeVar("Value")


class Resuming(Generator[Value, None, None]):
    """Yields the values of `begin()`, and begins again after an exception, even a timeout of gevent or Ctrl-C."""

    def __init__(self, begin: Callable[[], Generator[Value, None, None]]) -> None:
        self._begin = begin
        self._values = begin()

    def send(self, value: None) -> Value:
        try:
            return self._values.send(value)
        except StopIteration:
            raise
        except BaseException as error:
            if not _is_final(error):
                self._values = self._begin()
            raise

    def throw(self, *error: Any) -> Value:
        return self._values.throw(*error)


class AsyncResuming(AsyncGenerator[Value, None]):
    """The same for asyncio, where a timeout is a cancellation."""

    def __init__(self, begin: Callable[[], AsyncGenerator[Value, None]]) -> None:
        self._begin = begin
        self._values = begin()

    async def asend(self, value: None) -> Value:
        try:
            return await self._values.asend(value)
        except StopAsyncIteration:
            raise
        except BaseException as error:
            if not _is_final(error):
                self._values = self._begin()
            raise

    async def athrow(self, *error: Any) -> Value:
        return await self._values.athrow(*error)


def _is_final(error: BaseException) -> bool:
    """`error.retry` would not do: an operator can fix a permission or a read-only store while the follower runs."""
    return isinstance(error, (Invalid, Unsupported)) or (isinstance(error, Error) and error._is_of_closed_client)

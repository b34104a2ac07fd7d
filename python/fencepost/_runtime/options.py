"""The options that all requests have."""

from __future__ import annotations

import math
import time
from collections.abc import Mapping
from datetime import timedelta
from typing import NamedTuple, Union

from fencepost import _native

Span = Union[float, timedelta, str]
"""A time span: seconds, a timedelta, or a text such as "1m30s"."""


class Options(NamedTuple):
    """The native part reads the fields in this order."""

    ttl: Span | None
    wait: Span | None
    max_hold: Span | None
    labels: list[tuple[str, str]]


def options(ttl: Span | None, wait: Span | None, max_hold: Span | None, labels: Mapping[str, str] | None) -> Options:
    """Return the options of a request as the native part takes them."""
    if not labels:
        return Options(ttl, wait, max_hold, [])
    for key, value in labels.items():
        if not (isinstance(key, str) and isinstance(value, str)):
            raise TypeError(f"the label {key!r} needs a string as its name and its value; convert it with `str`")
    return Options(ttl, wait, max_hold, list(labels.items()))


class Deadline:
    """The end of a wait timeout that several steps share. Times are in seconds, and None means no limit."""

    def __init__(self, wait: float | None) -> None:
        self._end = math.inf if wait is None else time.monotonic() + wait

    @classmethod
    def after(cls, wait: Span | None) -> Deadline:
        """Return the deadline for a user's `wait` option."""
        return cls(None if wait is None else _native.seconds(wait))

    def left(self, at_most: float = math.inf) -> float | None:
        """Return the wait timeout for the next step."""
        left = min(self._end - time.monotonic(), at_most)
        return None if left == math.inf else max(left, 0)

    def has_passed(self) -> bool:
        """Return whether the time is over."""
        return self.left() == 0

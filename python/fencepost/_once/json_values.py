"""Values of cells and results of `once`, which the store keeps as JSON."""

from __future__ import annotations

import enum
import json
from collections.abc import Callable, Mapping, Sequence
from datetime import date, time
from decimal import Decimal
from itertools import chain
from typing import Any, Final, TypedDict, TypeVar, Union
from uuid import UUID

from fencepost._runtime.options import Span
from fencepost.errors import Invalid

Result = TypeVar("Result")

_SCALARS = {str, int, float, bool, type(None)}

Plain = TypeVar("Plain", bound=Union[str, int, float, UUID, Decimal, date, time, None])
"""A result that comes back from JSON with its type."""

Codec = tuple[Callable[[Result], object], Callable[[Any], Result]]
"""Two functions: from a result to a JSON value, and back."""


class _Empty(enum.Enum):
    EMPTY = enum.auto()


EMPTY: Final = _Empty.EMPTY
"""Return this from the function of a cell's `update` to empty the cell."""


class OnceOptions(TypedDict, total=False):
    """The options of `once` that do not change the type of its result."""

    payload: object
    keep_for: Span | None
    again: bool
    ttl: Span | None
    wait: Span | None
    max_hold: Span | None
    labels: Mapping[str, str] | None
    in_transaction: bool


class AioOnceOptions(OnceOptions, total=False):
    """The same for asyncio."""

    shield: bool | None


def encode(value: object) -> str:
    """Return a value as compact JSON. Raise `Invalid` if it has none."""
    try:
        text = json.dumps(value, allow_nan=False, ensure_ascii=False, separators=(",", ":"))
        text.encode()  # fails for half a surrogate pair
    except (TypeError, ValueError, RecursionError) as problem:
        raise Invalid(f"the value cannot be stored as JSON: {problem}") from None
    return text


def decode(text: str) -> Any:
    """Parse a result of `once`. A number from another language that a float would round becomes a Decimal."""
    return json.loads(text, parse_float=_exact_number)


def encode_exactly(value: object) -> str:
    """Like `encode`, but refuse keys that JSON would turn into strings, under which the program would find nothing."""
    text = encode(value)  # first, since it refuses cycles
    dicts = (part for part in _parts(value) if isinstance(part, dict))
    if not all(issubclass(kind, str) for kind in set(map(type, chain.from_iterable(dicts)))):
        raise Invalid("a key in the value is not a string, and would come back as one; convert it with `str`")
    return text


def encode_for_cell(value: object) -> str | None:
    """Return the text for the new value of a cell, or None to empty it. Refuse what the next update would not find."""
    if value is EMPTY:
        return None
    if value is None:
        raise Invalid(
            "the function of `update` has returned None, so the cell was not changed; return the new value, "
            "or `fencepost.EMPTY` to empty the cell"
        )
    text = encode_exactly(value)
    for part in _parts(value):
        if isinstance(part, int) and not -(2**63) <= part < 2**64:
            raise Invalid(f"{part} needs more than 64 bits; store it as a string")
    return text


def _parts(value: object) -> Sequence[object]:
    """List a value and all that it contains."""
    parts = [value]
    for part in parts:  # it also visits what it appends
        if type(part) not in _SCALARS and isinstance(part, (dict, list, tuple)):
            parts += part.values() if isinstance(part, dict) else part
    return parts


def _exact_number(digits: str) -> float | Decimal:
    number = float(digits)
    if repr(number) == digits:
        return number
    exact = Decimal(digits)
    # Some languages write a float with 17 digits, and not with as few as they can.
    return number if exact in (Decimal(repr(number)), Decimal(f"{number:.17g}")) else exact

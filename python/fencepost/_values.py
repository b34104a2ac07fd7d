"""Values of cells and results of `once`, which the store keeps as JSON."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from decimal import Decimal
from typing import Any, TypedDict, TypeVar, Union

from fencepost._options import Span
from fencepost.errors import Invalid

Result = TypeVar("Result")

Plain = TypeVar("Plain", bound=Union[str, int, float, None])
"""A result that comes back from JSON with its type."""

Codec = tuple[Callable[[Result], object], Callable[[Any], Result]]
"""Two functions: from a result to a JSON value, and back."""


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
    except (TypeError, ValueError) as problem:
        raise Invalid(f"the value cannot be stored as JSON: {problem}") from None
    return text


def decode(text: str) -> Any:
    """Parse a result of `once`. A number from another language that a float would round becomes a Decimal."""
    return json.loads(text, parse_float=_exact_number)


def encode_for_cell(value: object) -> str:
    """Like `encode`, but refuse what the next update would not find: large numbers, and keys that become strings."""
    text, parts = encode(value), [value]
    while parts:
        part = parts.pop()
        if isinstance(part, dict):
            if not all(isinstance(key, str) for key in part):
                raise Invalid("a key in the value is not a string, and would come back as one; convert it with `str`")
            parts.extend(part.values())
        elif isinstance(part, (list, tuple)):
            parts.extend(part)
        elif isinstance(part, int) and not -(2**63) <= part < 2**64:
            raise Invalid(f"{part} needs more than 64 bits; store it as a string")
    return text


def _exact_number(digits: str) -> float | Decimal:
    number, exact = float(digits), Decimal(digits)
    # Some languages write a float with 17 digits, and not with as few as they can.
    return number if exact in (Decimal(repr(number)), Decimal(f"{number:.17g}")) else exact

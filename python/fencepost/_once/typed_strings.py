r"""Lets a `UUID`, `Decimal`, `date`, `datetime` or `time` in a result keep its type, although JSON has only strings.

# The stored format

Such a value or dictionary key is stored as its usual text, which is `str` or `isoformat`, with the last character
written as a JSON escape. For example, `Decimal("1.50")` is stored as `"1.5\u0030"`. The escape marks the string as
typed, and the shape of the text tells which type it has. Stored results use this format, so it must never change.

# Design

Every JSON parser reads the escape as its character, so other languages and older releases get the usual text. That
character is a digit or an ASCII letter, which the serializers of our four languages never escape, so none of their
strings is taken for typed. The stores, the service and the table of keys keep a result's text as it is, and a tool that
rewrites the JSON leaves plain strings.

Rejected: a wrapper such as `{"$uuid": …}`, which every other reader would see; a field beside the result, for which the
table of keys has no column; whitespace, which the store drops around a result that is a single string; reading each
string that looks like a date as one, which would change the user's own strings.
"""

from __future__ import annotations

import contextlib
import re
import secrets
from collections.abc import Callable
from datetime import date, datetime, time
from decimal import Decimal
from typing import Any
from uuid import UUID

from fencepost._once.json_values import decode
from fencepost.errors import Invalid

TYPES = (UUID, Decimal, date, time)

_PARSERS: dict[re.Pattern[str], Callable[[str], object]] = {
    re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}"): UUID,
    re.compile(r"-?(\d+(\.\d+)?([Ee][+-]\d+)?|Infinity|NaN)"): Decimal,
    re.compile(r"\d{4}-\d\d-\d\d"): date.fromisoformat,
    re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d[\d.:+-]*"): datetime.fromisoformat,
    re.compile(r"\d\d:\d\d:\d\d[\d.:+-]*"): time.fromisoformat,
}
_ESCAPED_END = re.compile(r'\\u00[3-7][0-9a-f]"')
# The second branch consumes the other strings, so that no match begins inside one.
_STRING = re.compile(r'"([0-9A-Za-z.:+-]*)\\u00([3-7][0-9a-f])"|"[^"\\]*(?:\\.[^"\\]*)*"')
# `json` neither writes nor shows an escape, so this prefix stands for it in memory. No sender can guess it.
_PREFIX = secrets.token_hex(16)
_PREFIXED = re.compile(f'{_PREFIX}([^"]*)([^"])"')


def usual_text(value: UUID | Decimal | date | time) -> str:
    """Return the text that other languages get for a value."""
    return value.isoformat() if isinstance(value, (date, time)) else str(value)


def encode_typed(value: object, encode: Callable[[object], str]) -> str:
    """Return the JSON that `encode` writes for a value, which may also contain `TYPES`."""
    with contextlib.suppress(Invalid):  # most results have none, and don't pay for the copy
        return encode(value)
    try:
        text = encode(_mapped(value, _prefixed))
    except RecursionError:
        raise Invalid("the value contains itself, or is nested too deeply") from None
    return _PREFIXED.sub(lambda found: f'{found[1]}\\u{ord(found[2]):04x}"', text)


def decode_typed(text: str, parse: Callable[[str], Any] = decode) -> Any:
    """Parse JSON, and give each typed string its type."""

    def with_prefix(string: re.Match[str]) -> str:
        plain = string[2] and string[1] + chr(int(string[2], 16))
        return f'"{_PREFIX}{plain}"' if plain and _parsed(plain) is not None else string[0]

    def restored(part: object) -> object:
        return _parsed(part.removeprefix(_PREFIX)) if isinstance(part, str) and part.startswith(_PREFIX) else part

    return _mapped(parse(_STRING.sub(with_prefix, text)), restored) if _ESCAPED_END.search(text) else parse(text)


def _prefixed(part: object) -> object:
    if not isinstance(part, TYPES):
        return part
    text = usual_text(part)
    parsed = _parsed(text)
    # A subclass may hold more than its base class, such as the nanoseconds of pandas.
    if parsed is None or not isinstance(part, type(parsed)) or usual_text(parsed) != text:
        raise Invalid(f"a {type(part).__name__} in the value would come back as another value")
    return _PREFIX + text


def _parsed(text: str) -> Any:
    """Return the value that has this usual text, or None."""
    for shape, parse in _PARSERS.items():
        if shape.fullmatch(text):
            with contextlib.suppress(ValueError, ArithmeticError):
                return parse(text)
    return None


def _mapped(value: object, convert: Callable[[object], object]) -> Any:
    """Return a copy of a value, in which each key and each leaf is converted."""
    if isinstance(value, (list, tuple)):
        return [_mapped(each, convert) for each in value]
    if not isinstance(value, dict):
        return convert(value)
    if any(isinstance(key, TYPES) and usual_text(key) in value for key in value):
        raise Invalid("two keys in the value have the same text, so other languages would lose one")
    return {convert(key): _mapped(each, convert) for key, each in value.items()}

"""Turns the payload of `once` into what all languages compare."""

from __future__ import annotations

import base64
import hashlib

from fencepost import _native
from fencepost._values import encode

_BYTES = (bytes, bytearray, memoryview)


def bytes_or_json(payload: object) -> bytes | str:
    """Return bytes as they are, and any other payload as JSON."""
    return bytes(payload) if isinstance(payload, _BYTES) else encode(payload, _stable)


def fingerprint(payload: object) -> bytes | None:
    """Return the hash that a table of keys stores."""
    given = bytes_or_json(payload)
    compared = _native.payload_bytes(given) if isinstance(given, str) else given
    return None if compared is None else hashlib.sha256(compared).digest()


def _stable(value: object) -> object:
    """Convert what JSON lacks. A set's own order differs between processes, so a retry would not match."""
    if isinstance(value, _BYTES):
        return base64.b64encode(bytes(value)).decode()
    if isinstance(value, (set, frozenset)):
        return sorted(value, key=lambda each: _canonical(encode(each, _stable)))
    raise TypeError(f"JSON has no {type(value).__name__}")


def _canonical(json: str) -> bytes:
    """Return the text in which 1 and 1.0 are the same, as they are in a set."""
    # Inside a list, a string keeps its quotes. The slice drops the brackets, and the byte that marks the bytes as JSON.
    return (_native.payload_bytes(f"[{json}]") or b"")[2:-1]

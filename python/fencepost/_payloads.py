"""Turns the payload of `once` into what all languages compare."""

from __future__ import annotations

import base64
import hashlib
import secrets

from fencepost import _native
from fencepost._values import encode

_BYTES = (bytes, bytearray, memoryview)
# It stands for bytes in a payload's JSON. No sender can guess it.
_MARK = secrets.token_hex(16)


def bytes_or_json(payload: object) -> bytes | str:
    """Return bytes as they are, and any other payload as JSON."""
    return bytes(payload) if isinstance(payload, _BYTES) else encode(payload, _stable)


def fingerprint(payload: object) -> bytes | None:
    """Return the hash that a table of keys stores.

    Bytes inside the payload can be a large file, and Base64 has only one spelling in JSON. So they skip the passes over
    the text, in which their number stands between two marks.
    """
    if isinstance(payload, _BYTES):
        return hashlib.sha256(bytes(payload)).digest()
    files: list[bytes] = []

    def convert(value: object) -> object:
        if not isinstance(value, _BYTES):
            return _stable(value)
        files.append(bytes(value))
        return f"{_MARK}{len(files) - 1}{_MARK}"

    compared = None if payload is None else _native.payload_bytes(encode(payload, convert))
    if compared is None:
        return None
    digest = hashlib.sha256()
    for place, part in enumerate(compared.split(_MARK.encode()) if files else [compared]):
        digest.update(base64.b64encode(files[int(part)]) if place % 2 else part)
    return digest.digest()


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

"""Turns the payload of `once` or `transaction_once` into what all languages compare.

Stores keep hashes of the outcome, so a value that is accepted must never get another JSON.

# Design

A Pydantic model counts as the request that it was parsed from: it has its aliases, and lacks the fields that were not
set. Otherwise a generated default, or a field that a deployment adds, would make a retry look like another request.
Rejected: the model's own JSON, in which a set has no stable order, all secrets look the same, and excluded fields are
missing.
"""

from __future__ import annotations

import base64
import contextlib
import dataclasses
import enum
import hashlib
import secrets
import sys
from collections import deque
from collections.abc import Callable, Iterator
from typing import Any

from fencepost import _native
from fencepost._once.json_values import encode
from fencepost._once.typed_strings import TYPES, usual_text
from fencepost.errors import Invalid

_BYTES = (bytes, bytearray, memoryview)
# It stands for bytes in a payload's JSON. No sender can guess it.
_MARK = secrets.token_hex(16)


def bytes_or_json(payload: object) -> bytes | str:
    """Return bytes as they are, and any other payload as JSON."""
    return bytes(payload) if isinstance(payload, _BYTES) else _json(payload, _base64)


def fingerprint(payload: object) -> bytes | None:
    """Return the hash that a table of keys stores.

    Bytes inside the payload can be a large file, and Base64 has only one spelling in JSON. So they skip the passes over
    the text, in which their number stands between two marks.
    """
    if isinstance(payload, _BYTES):
        return hashlib.sha256(bytes(payload)).digest()
    files: list[bytes] = []

    def numbered(file: bytes) -> str:
        files.append(file)
        return f"{_MARK}{len(files) - 1}{_MARK}"

    compared = None if payload is None else _native.payload_bytes(_json(payload, numbered))
    if compared is None:
        return None
    digest = hashlib.sha256()
    for place, part in enumerate(compared.split(_MARK.encode()) if files else [compared]):
        digest.update(base64.b64encode(files[int(part)]) if place % 2 else part)
    return digest.digest()


def _json(payload: object, of_bytes: Callable[[bytes], str]) -> str:
    with contextlib.suppress(Invalid):  # most payloads are JSON values already, and don't pay for the copy
        return encode(payload)
    try:
        return encode(_plain(payload, of_bytes, _of_other))
    except (TypeError, ValueError, RecursionError) as problem:
        raise Invalid(
            f"the `payload` cannot be written as JSON ({problem}), so the work has not run; pass the "
            'body of the request as bytes, or the fields that identify it, as in `payload={"item": item.id}`'
        ) from None


def _plain(value: Any, of_bytes: Callable[[bytes], str], of_other: Callable[[Any], object]) -> object:
    """Return the JSON value that stands for a part of a payload."""
    if value is None or isinstance(value, (str, int, float)):
        return value
    if isinstance(value, dict):
        return {_plain(key, _base64, of_other): _plain(each, of_bytes, of_other) for key, each in value.items()}
    if isinstance(value, (list, tuple, deque)):
        return [_plain(each, of_bytes, of_other) for each in value]
    if isinstance(value, _BYTES):
        return of_bytes(bytes(value))
    if isinstance(value, (set, frozenset)):  # its own order differs between processes, so a retry would not match
        ordered = sorted(value, key=lambda each: _canonical(encode(_plain(each, _base64, of_other))))
        return _plain(ordered, of_bytes, of_other)
    if isinstance(value, enum.Enum):
        return _plain(value.value, of_bytes, of_other)
    if hasattr(type(value), "__pydantic_serializer__") and hasattr(type(value), "model_fields"):
        return _plain(_request_of(value), of_bytes, _of_model)
    if dataclasses.is_dataclass(type(value)):
        return _plain({each.name: getattr(value, each.name) for each in dataclasses.fields(value)}, of_bytes, of_other)
    return _plain(of_other(value), of_bytes, of_other)


def _request_of(model: Any) -> object:
    """Return the fields that a Pydantic model was given, or that have changed since."""
    if model.__pydantic_root_model__:
        return model.root
    given = dict(model.model_extra or {})
    for name, field in type(model).model_fields.items():
        value = getattr(model, name, None)
        # A change in place, as by `append`, doesn't mark a field as set.
        has_fixed_default = field.default_factory in (None, list, dict, set) and not field.is_required()
        has_changed = has_fixed_default and value != field.get_default(call_default_factory=True)
        if name in model.model_fields_set or has_changed:
            given[field.alias or name] = value
    return given


def _of_other(value: object) -> object:
    if not isinstance(value, TYPES):
        raise TypeError(f"JSON has no {type(value).__name__}")
    return usual_text(value)


def _of_model(value: Any) -> object:
    """Convert a field of a model, such as a URL or a duration, as Pydantic does."""
    if hasattr(value, "get_secret_value"):
        return value.get_secret_value()
    if isinstance(value, Iterator):
        raise TypeError("reading its iterator would leave nothing for the work")
    return sys.modules["pydantic_core"].to_jsonable_python(value, fallback=_of_pydantic_url)


def _of_pydantic_url(value: object) -> object:
    """Convert the classes of `pydantic.networks`, which `pydantic_core` doesn't know."""
    return str(value) if type(value).__module__ == "pydantic.networks" else _of_other(value)


def _base64(file: bytes) -> str:
    return base64.b64encode(file).decode()


def _canonical(json: str) -> bytes:
    """Return the text in which 1 and 1.0 are the same, as they are in a set."""
    # Inside a list, a string keeps its quotes. The slice drops the brackets, and the byte that marks the bytes as JSON.
    return (_native.payload_bytes(f"[{json}]") or b"")[2:-1]

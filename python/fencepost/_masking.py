"""Hides the password of a URL in the texts that people read, since a lock may be named after a database's URL."""

from __future__ import annotations

import logging
from typing import Any, TypeVar

from fencepost import _native

Class = TypeVar("Class", bound=type)


def masked(text: str) -> str:
    """Return the text with each `scheme://user:PASSWORD@host` replaced by `scheme://user:***@host`."""
    valid = str(text).encode(errors="backslashreplace").decode()  # a path can have lone surrogates, unlike Rust's text
    shown = _native.masked(valid)
    return text if shown == valid else shown


def with_masked_repr(dataclass: Class) -> Class:
    """Mask the `repr` that `dataclass` has generated. The fields stay exact."""
    target: Any = dataclass
    exact = target.__repr__
    target.__repr__ = lambda self: masked(exact(self))
    return dataclass


def _mask_record(record: logging.LogRecord) -> bool:
    message = record.getMessage()
    if (shown := masked(message)) != message:  # other records keep their template, by which error trackers group them
        record.msg, record.args = shown, ()
    return True


logging.getLogger("fencepost").addFilter(_mask_record)

"""Warnings that point at the user's line."""

from __future__ import annotations

import functools
import sys
import warnings
from collections.abc import Callable
from types import CodeType
from typing import Any, NamedTuple

from fencepost import _native
from fencepost._masking import masked
from fencepost._runtime.callers import running_loop
from fencepost._runtime.options import Span
from fencepost.errors import LockWarning, ResultWarning

# Python remembers each text that it has shown. Our texts contain lock names, and there can be millions of those.
_MAX_REMEMBERED = 1000
_shown: dict[Any, Any] = {}
# If one of these makes our call, as for `gather` or `to_thread`, the stack doesn't show the user's line.
_RUNNERS = {"anyio", "asgiref", "asyncio", "concurrent", "fencepost", "gevent", "threading"}


def warn(message: str) -> None:
    """Issue a `LockWarning` for the nearest caller outside this package."""
    _issue(message, LockWarning, _caller())


def warn_after_work(message: str, work: Callable[[], object]) -> None:
    """Issue a `ResultWarning`, but never raise it: the caller's transaction or job would undo or repeat the work."""
    line = _caller()
    if line.module.partition(".")[0] in _RUNNERS:
        line = _definition(work) or line
    try:
        _issue(message, ResultWarning, line)
    except Exception as error:
        _Unraisable(error)


def warn_of_blocked_loop(wait: Span | None) -> None:
    """Warn if a coroutine makes a blocking call with this wait timeout."""
    if running_loop() is not None and (wait is None or _native.seconds(wait) > 0):
        warn("this wait blocks the event loop, including any task that holds the lock; use `locks.aio` instead")


class _Line(NamedTuple):
    file: str
    number: int
    module: str


class _Unraisable:
    """Passes an error to `sys.unraisablehook` as it is dropped, which is also what becomes of a `ResourceWarning`."""

    def __init__(self, error: Exception) -> None:
        self._error = error

    def __del__(self) -> None:
        raise self._error


def _caller() -> _Line:
    frame = sys._getframe()
    while frame.f_back and frame.f_globals.get("__name__", "").partition(".")[0] == "fencepost":
        frame = frame.f_back
    return _Line(frame.f_code.co_filename, frame.f_lineno or 0, frame.f_globals.get("__name__", "<unknown>"))


def _definition(work: Any) -> _Line | None:
    function = work.func if isinstance(work, functools.partial) else work
    code = getattr(function, "__code__", None)
    if not isinstance(code, CodeType):
        return None
    return _Line(code.co_filename, code.co_firstlineno, function.__module__ or "<unknown>")


def _issue(message: str, category: type[Warning], line: _Line) -> None:
    if len(_shown) > _MAX_REMEMBERED:
        _shown.clear()
    warnings.warn_explicit(masked(message), category, line.file, line.number, line.module, _shown)

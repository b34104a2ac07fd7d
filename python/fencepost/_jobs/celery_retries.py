"""Lets a retry of a Celery task know that an earlier try has left work undone.

The note is a header of the task's message, which Celery copies to each retry. So it needs no store.
"""

from __future__ import annotations

import sys
from typing import Any

_HEADER = "fencepost_undone"


def is_undone(name: str) -> bool:
    """Return whether this is the retry of a task that has begun the work `name`, and has not finished it."""
    request = _request()
    return request is not None and request.retries > 0 and name in _undone(request)


def note_begun(name: str) -> None:
    """Mark the work as begun. Call this before the work, since `Task.retry` sends its message before it raises."""
    if request := _request():
        request.headers = {**(request.headers or {}), _HEADER: sorted({*_undone(request), name})}


def note_done(name: str) -> None:
    """Keep a retry for another reason from repeating the work."""
    if request := _request():
        request.headers = {**(request.headers or {}), _HEADER: sorted({*_undone(request)} - {name})}


def _request() -> Any:
    celery = sys.modules.get("celery")
    task = getattr(celery, "current_task", None)
    return task.request if task and not task.request.called_directly else None


def _undone(request: Any) -> list[str]:
    # Some versions of Celery turn a message's custom headers into attributes of the request.
    return list((request.headers or {}).get(_HEADER, getattr(request, _HEADER, [])))

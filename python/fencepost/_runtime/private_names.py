"""Reads the private attributes of other libraries, and warns if a release has removed one."""

from __future__ import annotations

import operator
from typing import Any

from fencepost._runtime.logs import log_once


def private(owner: object, path: str, harm: str) -> Any:
    """Return an attribute such as "_config.timeout". If it is gone, log the `harm` once, and return None."""
    try:
        return operator.attrgetter(path)(owner)
    except AttributeError:
        kind = owner if isinstance(owner, type) else type(owner)
        library = kind.__module__.partition(".")[0]
        log_once(f"this version of {library} lacks `{kind.__name__}.{path}`, so {harm}; upgrade fencepost")
        return None

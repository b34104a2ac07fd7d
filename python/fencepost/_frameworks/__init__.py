"""Implements the seam of `_checks/open_transactions.py` for Django, SQLAlchemy and Starlette.

These modules import no framework that the program has not imported. That is why they are not in `django/` and
`sqlalchemy/`, which load much of their library, and need a recent version of it.
"""

import functools

from fencepost._checks.open_transactions import frameworks
from fencepost._frameworks.django_blocks import Django
from fencepost._frameworks.sqlalchemy_writes import SQLALCHEMY
from fencepost._frameworks.starlette_requests import Starlette


@functools.cache
def watch_frameworks() -> None:
    """Register the frameworks with the core. Call this when the program opens a store."""
    frameworks[:] = [Django(), SQLALCHEMY, Starlette()]
    SQLALCHEMY.watch()

"""The trial waits for events and never for a time, so a slow machine only makes it take longer."""

import time
from collections.abc import Callable

PATIENCE_SECONDS = 120


class TrialError(Exception):
    """The shop has not done what the trial expects, so the trial cannot go on."""


def wait_until(what: str, has_happened: Callable[[], object]) -> None:
    """Poll for an event."""
    deadline = time.monotonic() + PATIENCE_SECONDS
    while not has_happened():
        if time.monotonic() > deadline:
            raise TrialError(f"waited {PATIENCE_SECONDS} s in vain until {what}")
        time.sleep(0.1)

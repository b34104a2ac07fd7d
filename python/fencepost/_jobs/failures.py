"""The errors that `lead` and `schedule` outlive, and those that end them."""

from __future__ import annotations

import contextlib
import inspect
import logging
import sys
import threading
from collections.abc import Callable, Iterator
from typing import Any, Optional

from fencepost._os import is_first_thread
from fencepost._runtime import greenlets
from fencepost._runtime.callers import running
from fencepost._runtime.logs import logger
from fencepost.errors import Error, Invalid, Lost

OnError = Optional[Callable[[Exception], object]]

PAUSE = 1.0
"""The seconds between a failure and the next try."""


class Failures:
    """Reports the errors of one job."""

    def __init__(self, name: str, on_error: OnError) -> None:
        self._name = name
        self._on_error = on_error
        self._is_in_outage = False

    def tolerate(self, error: Error) -> None:
        """Raise an error of the wait for the lock, unless a later try can succeed. Report an outage once."""
        if not (error.retry or isinstance(error, Lost)):
            raise error
        if not self._is_in_outage:
            self._report(error)
        self._is_in_outage = True

    @contextlib.contextmanager
    def reporting(self, *, is_term: bool = False) -> Iterator[None]:
        """Report an exception of the work, instead of raising it. A leader's finished work must not begin again."""
        self._is_in_outage = False
        try:
            yield
        except Exception as error:
            if is_term and isinstance(error, Invalid) and error._is_after_work and error.lock == self._name:
                raise
            self._report(error)
        except SystemExit as request:
            # It would end another thread without a word, and the job with it.
            if threading.current_thread() is threading.main_thread():
                raise
            self._report(RuntimeError(f"the work called sys.exit({request.code!r}); let it return instead"))

    def _report(self, error: Exception) -> None:
        if self._on_error:
            self._on_error(error)
        elif isinstance(error, Error):
            logger.warning("%s goes on after an error: %s", self._name, error)
        else:
            logger.error("%s goes on after an exception", self._name, exc_info=error)


@contextlib.contextmanager
def logging_end(name: str) -> Iterator[None]:
    """Log the exception that ends a job, since a job often runs as a task whose result nobody reads."""
    try:
        yield
    except Error as error:
        # Closing the client is one way to stop its jobs.
        level = logging.INFO if error._is_of_closed_client else logging.ERROR
        logger.log(level, "%s has stopped, and will not run again in this process: %s", name, error)
        raise
    except Exception:
        # On the main thread, the caller sees the exception, and a signal handler may have raised it on purpose.
        if running() is not threading.main_thread():
            logger.exception("%s has stopped, and will not run again in this process", name)
        raise


def check_work(work: Callable[..., object], method: str) -> None:
    """Raise if `work(lease)` could never run, or if each call would fail."""
    if _is_starved_by_uwsgi():
        raise Invalid(
            f"uWSGI runs no threads between requests, so `{method}` would keep its lock without doing the work; "
            "start uWSGI with `--enable-threads`, or add `enable-threads = true` to its configuration"
        )
    try:
        inspect.signature(work, follow_wrapped=False).bind(None)  # a decorator may add or drop arguments
    except ValueError:
        pass  # some built-in functions have no signature
    except TypeError as error:
        advice = "pass a function that takes the lease as its one argument"
        raise Invalid(f"`{method}` cannot call `work(lease)`: {error}; {advice}") from None


def _is_starved_by_uwsgi() -> bool:
    """Return whether a worker of uWSGI keeps the GIL while it is idle. The renewals would go on, as they need none."""
    uwsgi: Any = sys.modules.get("uwsgi")
    if getattr(uwsgi, "has_threads", True):
        return False
    # A mule's own code and a greenlet need no further thread.
    return not (is_first_thread() and (uwsgi.mule_id() or greenlets.current_hub()))

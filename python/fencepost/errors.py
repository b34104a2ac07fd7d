"""The exceptions of Fencepost.

```text
Error
    ├── Busy          another client holds the lock
    ├── Lost          the lease has ended
    ├── Stale         a table, file or key has seen a newer fence
    ├── CommitUnknown the commit of a `fenced` block got no reply
    ├── NoResult      the work of `once` is done, but its result was not kept
    ├── Unavailable   the store did not answer
    ├── Denied        the user, the password or the file permissions do not allow it
    ├── Unsupported   this kind of store cannot do it
    └── Invalid       a name, a number or a URL is not valid; also a ValueError
        └── MissingRow   a row that a `fenced` block names does not exist
```

The message says what happened, how things stand and what to do.
"""

from __future__ import annotations

import json

from fencepost._masking import masked
from fencepost.states import Holder


class Error(Exception):
    """The base class of all of Fencepost's exceptions."""

    lock: str | None
    """The name of the lock that the error is about, if any."""
    applied: bool | None
    """Whether the operation took effect in the store; None if that is unknown."""
    retry: bool
    """Whether the same call may succeed later."""
    http_status: int | None = None
    """The status that a web service should answer with, if `once` has raised this about its own key or store.

    It is 400 for an invalid key, 409 while another call does the work, 410 for `NoResult`, 422 for a reused key, and
    503 if the store is unavailable or the lease has ended. All other errors have None, including those of the work.
    """
    _is_of_closed_client = False
    _has_status_of_once = False
    _is_after_work = False
    """Whether this refuses work that has already run, so that nothing may run it again."""

    def __init__(
        self, message: str, *, lock: str | None = None, applied: bool | None = False, retry: bool = False
    ) -> None:
        super().__init__(masked(message))
        self.lock = lock
        self.applied = applied
        self.retry = retry


class Busy(Error):
    """Another client held the lock for as long as you were willing to wait."""

    holder: Holder | None
    """The holder, if the store knows it."""
    ahead: int | None
    """How many clients wait before this one, if the store knows."""

    def __init__(
        self, message: str, *, lock: str | None = None, holder: Holder | str | None = None, ahead: int | None = None
    ) -> None:
        super().__init__(message, lock=lock, retry=True)
        if isinstance(holder, str):  # from the native part
            found = json.loads(holder)
            holder = Holder._of(found) if found else None
        self.holder = holder
        self.ahead = ahead


class Lost(Error):
    """The lease has ended, so another client may hold the lock now. Stop the work that it protected."""


class Stale(Error):
    """Nothing was written, because the resource has seen a newer fence, usually from a later holder of the lock.

    If every new lease gets this error too, the resource has the fence of another lock or store, and you need to reset
    it.
    """


class CommitUnknown(Error):
    """The connection failed during the commit of a `fenced` block, so it is either committed in full or not at all.

    Find out which before you repeat the work. The driver's exception is the `__cause__`.
    """


class NoResult(Error):
    """An earlier call of `once` did the work but could not store its result. The work is not done again."""


class Unavailable(Error):
    """The store could not be reached, or did not answer in time."""


class Denied(Error):
    """The password is wrong, or an ACL or a file's permissions do not allow the operation."""


class Unsupported(Error):
    """This kind of store cannot do what you asked for, such as issuing fences."""


class Invalid(Error, ValueError):
    """An argument such as a name, a duration or a URL is not valid, or the call is not allowed at this point."""

    # Not a subclass, since Temporal and Celery identify an error by the name of its class.
    key_reused: bool = False
    """Whether `once` has refused a key that was used with another `payload`."""


class MissingRow(Invalid):
    """A row that a `fenced` block names does not exist, so the block has not run. `lock` is the row's lock."""


class LockWarning(RuntimeWarning):
    """The program uses a lock in a way that is almost always a mistake."""


class ResultWarning(RuntimeWarning):
    """The result of `once` or `transaction_once` cannot be stored, so a retry gets `NoResult`.

    The call never raises it, since that would undo or repeat finished work. If a filter makes it an error, that error
    goes to `sys.unraisablehook`, where `pytest -W error` still fails the test.
    """


def _is_late_refusal(error: BaseException) -> bool:
    """Return whether a check has failed after the work had run."""
    return isinstance(error, Error) and error._is_after_work


def _with_status(status: int | None, error: Error) -> Error:
    error.http_status, error._has_status_of_once = status, True
    return error

"""Does the work of a key that this process has claimed, and stores its result.

If the lease ends during the work, another client can overtake this one and store its result first. The call then
returns that result, so that all callers get the same one.
"""

from __future__ import annotations

import asyncio
import builtins
import contextlib
import sys
from collections.abc import Callable, Iterator
from typing import Any, TypeVar

from fencepost import _native
from fencepost._checks.deadlocks import Hold, refuse_blocked_holder, refuse_deadlock
from fencepost._checks.open_transactions import (
    Work,
    is_answered,
    refuse_inside_own_transaction,
    refuse_open_transaction,
)
from fencepost._locking.reentry import Reentry
from fencepost._masking import masked
from fencepost._once import shielded_work
from fencepost._once.json_values import Codec
from fencepost._once.kept_keys import KeyKeeper
from fencepost._once.payloads import bytes_or_json
from fencepost._once.results import Results, finish, finish_async
from fencepost._runtime.callers import EXCLUSIVE, current_caller
from fencepost._runtime.logs import logger
from fencepost._runtime.native_calls import run, run_async
from fencepost._runtime.options import Span
from fencepost.errors import Busy, Error, Invalid, Lost, NoResult, Unavailable, _is_late_refusal, _with_status

Result = TypeVar("Result")
Raised = TypeVar("Raised", bound=BaseException)

_CLOSE_FIRST = "; await `locks.aio.close()` before the event loop ends, with enough `stop_timeout`"
# How the message of `NotKept::Unfit` begins.
_UNFIT = "the result cannot be stored, so a repeated request gets no result: "


class Once:
    """One call of `once`."""

    _work: Work | None = None
    _refusal: Invalid | None = None

    def __init__(self, client: _native.Client, key: str, payload: object, codec: Codec[Any] | None) -> None:
        self._client = client
        self._key = key
        self._lock = f"once/{key}"
        self.results = Results(key, codec)
        self.payload = bytes_or_json(payload)

    def prepare(self, wait: Span | None, *, again: bool, in_transaction: bool, is_blocking: bool = False) -> str | None:
        """Raise if this call could only hang, or would store its result before the commit of its work.

        If the caller has already done this work in its open transaction, return the encoded result of that call.
        """
        if wait is None:
            refuse_deadlock(self._client, self._lock, EXCLUSIVE, "give the inner call another key, or set `wait`")
            if is_blocking:
                refuse_blocked_holder(self._client, self._lock, EXCLUSIVE)
        if not in_transaction:
            refuse_inside_own_transaction(self._lock)
            refuse_open_transaction(self._lock, "transaction_once")
            self._work = Work(self._lock)
        self.reentry = Reentry(self._client, [self._lock])
        earlier = self.reentry.lender()
        if isinstance(earlier, KeyKeeper) and earlier.text and earlier.payload == self.payload and not again:
            return earlier.text
        self.reentry.refuse_self_wait()
        return None

    @contextlib.contextmanager
    def beginning(self) -> Iterator[None]:
        """Give an HTTP status to the error with which the claim of the key fails."""
        try:
            yield
        except Error as error:
            _with_status(_http_status(error, self._key), error)
            raise

    def run(self, claim: _native.Work, work: Callable[[], object]) -> Any:
        """Do the work in this thread. Pass what this returns to `outcome`."""
        try:
            with self._working():
                result = finish(work, "locks.aio.once")
        except BaseException as error:
            run(self._give_up(claim, error))
            raise

        text = None
        is_overtaken = False
        try:
            text = None if self._refusal else self.results.encode(result)
        finally:  # the work is done, also after an interrupt
            if not self._leave_to_keeper(claim, text):
                is_overtaken, problem = run(claim.keep(text))
                self._log(problem)
        if self._refusal or not is_overtaken:
            return self.results.own(text, result)

        with self._reading_first_result():
            text = run(_native.kept(self._client, self._key, self.payload))
        return self._first_result(text)

    async def run_async(self, claim: _native.Work, work: Callable[[], object], advice: str = "") -> Any:
        """Do the work in this task. If that is cancelled, log the advice."""
        try:
            with self._working():
                result = await finish_async(work)
        except BaseException as error:
            if isinstance(error, asyncio.CancelledError):
                logger.warning("%s: the work was cancelled halfway, so a retry does it again%s", self._key, advice)
            await run_async(self._give_up(claim, error))
            raise

        text = None
        is_overtaken = False
        try:
            text = None if self._refusal else self.results.encode(result)
        finally:  # the work is done, also after an interrupt
            if not self._leave_to_keeper(claim, text):
                is_overtaken, problem = await run_async(claim.keep(text))
                self._log(problem)
        if self._refusal or not is_overtaken:
            return self.results.own(text, result)

        with self._reading_first_result():
            text = await run_async(_native.kept(self._client, self._key, self.payload))
        return self._first_result(text)

    async def run_shielded(self, claim: _native.Work, work: Callable[[], object], *, outlives_caller: bool) -> Any:
        """Do the work in a task that a cancellation of this one doesn't reach."""
        if not shielded_work.may_begin(self._client):
            await run_async(claim.leave())
            message = "this program closes the store, so the work has not begun; repeat the call in another process"
            raise _with_status(503, Unavailable(message, lock=self._key))
        working = self.run_async(claim, work, _CLOSE_FIRST)
        return await shielded_work.run(self._client, self._key, working, outlives_caller=outlives_caller)

    def outcome(self, result: Result, work: Callable[[], object]) -> Result:
        """Return the result or raise the refusal, unless the response has begun and an error would lose its writes."""
        if self._refusal and not is_answered():
            raise self._refusal
        self.results.warn(work)
        return result

    @contextlib.contextmanager
    def _working(self) -> Iterator[None]:
        hold = Hold(self._client, [self._lock], EXCLUSIVE, current_caller())
        hold._mark_as_block()
        try:
            yield
            if refusal := self._work and self._work.refusal(is_task_ending=True):
                self._refusal = self._with_kept_key(refusal)
        except BaseException as error:
            clear_http_status(error)
            raise
        finally:
            hold._give_up()

    def _leave_to_keeper(self, claim: _native.Work, text: str | None) -> bool:
        """If the writes of the work are uncommitted, let a keeper store the result later, and return True."""
        if self._refusal or not (self._work and (transactions := self._work.uncommitted())):
            return False
        self._work.is_over = True
        keeper = KeyKeeper(self._client, self._work, claim, self.payload, text)
        keeper.keep(transactions)
        keeper.leave()
        return True

    def _give_up(self, claim: _native.Work, error: BaseException) -> _native.Call:
        """Free the key of failed work. If only one of our checks has failed, a retry would repeat what was done."""
        if not _is_late_refusal(error):
            return claim.leave()
        self._with_kept_key(error)
        return claim.keep(None)

    def _with_kept_key(self, error: Raised) -> Raised:
        error.args = (masked(f"{error}; {self._key!r} stays taken without a result, so a retry gets `NoResult`"),)
        return error

    def _log(self, problem: str | None) -> None:
        if self._refusal:  # its caller may have left
            logger.error("%s", self._refusal)
        elif problem is not None and problem.startswith(_UNFIT):
            self.results.note_unfit(problem.removeprefix(_UNFIT))
        elif problem is not None:
            logger.warning("%s: %s", self._key, problem)

    @contextlib.contextmanager
    def _reading_first_result(self) -> Iterator[None]:
        try:
            yield
        except Error as failure:
            raise self._overtaken(f"cannot be read: {failure}") from failure

    def _first_result(self, text: str | None) -> Any:
        if text is None:
            raise self._overtaken("has expired")
        return self.results.decode(text)

    def _overtaken(self, problem: str) -> Error:
        message = f"the work has run, but its lease ended; the result of a client that was faster {problem}"
        return _with_status(503, Lost(message, lock=self._key))


def _http_status(error: Error, key: str) -> int | None:
    if isinstance(error, Busy):
        return 409
    if isinstance(error, NoResult):
        return 410
    if isinstance(error, Invalid) and error.key_reused:
        return 422
    if isinstance(error, Invalid):  # a wrong option or URL is the program's fault, and not its client's
        is_valid = _native.is_lock_name(key) and _native.is_lock_name(f"once/{key}")
        has_password = error.lock is not None and _native.masked(key) != key
        return None if is_valid and not has_password else 400
    return 503 if isinstance(error, (Lost, Unavailable)) or error._is_of_closed_client else None


def clear_http_status(error: BaseException) -> None:
    """Keep the refusal of a `once` inside the work from passing for that of the call around it."""
    if isinstance(error, Error) and error._has_status_of_once:
        error.http_status = None
    elif sys.version_info >= (3, 11) and isinstance(error, builtins.BaseExceptionGroup):
        for each in error.exceptions:
            clear_http_status(each)

"""Does the work of a key that this process has claimed, and stores its result.

If the lease ends during the work, another client can overtake this one and store its result first. The call then
returns that result, so that all callers get the same one.
"""

from __future__ import annotations

import asyncio
import builtins
import concurrent.futures
import contextlib
import inspect
import sys
from collections.abc import Callable, Iterator
from typing import Any

from fencepost import _native, _shielded
from fencepost._callers import EXCLUSIVE, current_caller
from fencepost._calls import run, run_async
from fencepost._holds import Hold, refuse_blocked_holder, refuse_deadlock
from fencepost._leases import logger
from fencepost._options import Span
from fencepost._transactions import TransactionGuard, refuse_atomic_block
from fencepost._values import Codec, decode, encode, encode_exactly
from fencepost.errors import Busy, Error, Invalid, Lost, NoResult, Unavailable, _with_status

_CLOSE_FIRST = "; await `locks.aio.close()` before the event loop ends, with enough `stop_timeout`"
_KEY_IS_FREE = "the key is free, and a retry repeats all that the work has done"


class Once:
    """One call of `once`."""

    _transaction_guard: TransactionGuard | None = None

    def __init__(self, client: _native.Client, key: str, payload: object, codec: Codec[Any] | None) -> None:
        self._client = client
        self._key = key
        self._lock = f"once/{key}"
        self._codec = codec
        self.payload = _bytes_or_json(payload)

    def prepare(self, wait: Span | None, *, in_transaction: bool) -> None:
        """Raise if this call could only hang, or would store its result before the commit of its work."""
        if wait is None:
            refuse_deadlock(self._client, self._lock, EXCLUSIVE, "give the inner call another key, or set `wait`")
        if not in_transaction:
            refuse_atomic_block(self._lock)
            self._transaction_guard = TransactionGuard(self._lock)

    def prepare_blocking(self, wait: Span | None, *, in_transaction: bool) -> None:
        """Do the same for a call that blocks its thread."""
        self.prepare(wait, in_transaction=in_transaction)
        if wait is None:
            refuse_blocked_holder(self._client, self._lock, EXCLUSIVE)

    @contextlib.contextmanager
    def beginning(self) -> Iterator[None]:
        """Give an HTTP status to the error with which the claim of the key fails."""
        try:
            yield
        except Error as error:
            _with_status(_http_status(error, self._key), error)
            raise

    def run(self, claim: _native.Work, work: Callable[[], object]) -> Any:
        """Do the work in this thread."""
        try:
            with self._working():
                result = _without_generator(work())
                if inspect.isawaitable(result):
                    kind = "a future, which can fail" if asyncio.isfuture(result) else "a coroutine, which has not run"
                    raise Invalid(f"the work is {kind}; {_KEY_IS_FREE}; await `locks.aio.once` instead")
                _refuse_future(result)
        except BaseException:
            run(claim.leave())
            raise

        text = None
        try:
            text = self._encode(result)
        finally:  # the work is done, also after an interrupt
            is_overtaken, problem = run(claim.keep(text))
            self._log(problem)
        if not is_overtaken:
            return self._own_result(text, result)

        with self._reading_first_result():
            text = run(_native.kept(self._client, self._key, self.payload))
        return self._first_result(text)

    async def run_async(self, claim: _native.Work, work: Callable[[], object], advice: str = "") -> Any:
        """Do the work in this task. If that is cancelled, log the advice."""
        try:
            # A plain function has done its work by now, so it must not count as failed.
            with self._working():
                pending = _without_generator(work())
                result = await pending if inspect.isawaitable(pending) else pending
                if inspect.iscoroutine(result):
                    result.close()
                    raise Invalid(f"the work returned a coroutine, which has not run; {_KEY_IS_FREE}; await it there")
                _refuse_future(result)
        except BaseException as error:
            if isinstance(error, asyncio.CancelledError):
                logger.warning("%s: the work was cancelled halfway, so a retry does it again%s", self._key, advice)
            await run_async(claim.leave())
            raise

        text = None
        try:
            text = self._encode(result)
        finally:  # the work is done, also after an interrupt
            is_overtaken, problem = await run_async(claim.keep(text))
            self._log(problem)
        if not is_overtaken:
            return self._own_result(text, result)

        with self._reading_first_result():
            text = await run_async(_native.kept(self._client, self._key, self.payload))
        return self._first_result(text)

    async def run_shielded(self, claim: _native.Work, work: Callable[[], object], *, outlives_caller: bool) -> Any:
        """Do the work in a task that a cancellation of this one doesn't reach."""
        if not _shielded.may_begin(self._client):
            await run_async(claim.leave())
            message = "this program closes the store, so the work has not begun; repeat the call in another process"
            raise _with_status(503, Unavailable(message, lock=self._key))
        working = self.run_async(claim, work, _CLOSE_FIRST)
        return await _shielded.run(self._client, self._key, working, outlives_caller=outlives_caller)

    def decode(self, text: str) -> Any:
        """Return the result that the store has kept."""
        return self._codec[1](decode(text)) if self._codec else decode(text)

    @contextlib.contextmanager
    def _working(self) -> Iterator[None]:
        hold = Hold(self._client, [self._lock], EXCLUSIVE, current_caller())
        hold._mark_as_block()
        try:
            yield
            if self._transaction_guard:
                self._transaction_guard.check()
        except BaseException as error:
            _clear_http_status(error)
            raise
        finally:
            hold._give_up()

    def _encode(self, result: object) -> str | None:
        try:
            return encode(self._codec[0](result)) if self._codec else encode_exactly(result)
        except Exception as unfit:
            logger.warning("%s; give `once` a `codec` that can convert the result", unfit)
            return None

    def _own_result(self, text: str | None, result: object) -> Any:
        """Return the result as later callers get it, or else unchanged."""
        try:
            return result if text is None else self.decode(text)
        except Exception as error:
            message = "%s: the work is done, and this call returns its result unchanged, since the `codec` failed: %s"
            logger.warning(message, self._key, error)
            return result

    def _log(self, problem: str | None) -> None:
        if problem is not None:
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
        return self.decode(text)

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


def _clear_http_status(error: BaseException) -> None:
    """Keep the refusal of a `once` inside the work from passing for that of the call around it."""
    if isinstance(error, Error) and error._has_status_of_once:
        error.http_status = None
    elif sys.version_info >= (3, 11) and isinstance(error, builtins.BaseExceptionGroup):
        for each in error.exceptions:
            _clear_http_status(each)


def _refuse_future(result: object) -> None:
    """Raise if the work has only started something that can still fail, or has failed."""
    if isinstance(result, (asyncio.Future, concurrent.futures.Future)):
        has_succeeded = result.done() and not result.cancelled() and result.exception() is None
        if not has_succeeded:
            raise Invalid(
                f"the work returned a future, which can fail; {_KEY_IS_FREE}; wait for its result in the work"
            )


def _without_generator(result: object) -> object:
    """Turn a generator expression into a list. Refuse any other generator that has not begun."""
    if inspect.isgenerator(result) and inspect.getgeneratorstate(result) == inspect.GEN_CREATED:
        # The function around the expression has run, and the expression can hold the rest of the work.
        if result.gi_code.co_name == "<genexpr>":
            return list(result)
    elif not inspect.isasyncgen(result):
        return result
    raise Invalid(f"the work is a generator, which has not run; {_KEY_IS_FREE}; return a list instead")


def _bytes_or_json(payload: object) -> bytes | str:
    return bytes(payload) if isinstance(payload, (bytes, bytearray, memoryview)) else encode(payload)

"""Takes the work of `once` or `transaction_once` to its end, and converts its result to JSON and back.

A coroutine or a lazy iterator holds work that has not run. We run it where we can, because a refusal would come after
the function that has returned it, and a retry would repeat that function.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import contextlib
import inspect
import json
from collections.abc import Callable, Iterator
from typing import Any

from fencepost._leases import logger
from fencepost._values import Codec, decode, encode, encode_exactly
from fencepost.errors import Invalid

KEY_IS_FREE = "the key is free, and a retry repeats all that the work has done"


def finish(work: Callable[[], object], async_form: str) -> object:
    """Do the work in this thread, and return its result."""
    result = _listed(work())
    if isinstance(result, (asyncio.Future, concurrent.futures.Future)):
        _refuse_future(result, f"wait for its result in the work, or await `{async_form}` instead")
    elif inspect.isawaitable(result) or inspect.isasyncgen(result):
        if inspect.iscoroutine(result):
            result.close()
        raise Invalid(f"the work is a coroutine, which has not run; {KEY_IS_FREE}; await `{async_form}` instead")
    return result


async def finish_async(work: Callable[[], object]) -> object:
    """Do the work in this task, and return its result."""
    result = work()  # a plain function has done its work by now, so it must not count as failed
    while inspect.isawaitable(result):
        pending, result = result, await result
        if result is pending:  # a model of Tortoise ORM, for example, returns itself
            break
    if inspect.isasyncgen(result):
        return [each async for each in result]
    if isinstance(result, concurrent.futures.Future):
        _refuse_future(result, "await it in the work, with `asyncio.wrap_future`")
    return _listed(result)


def is_observable(result: object) -> bool:
    """Return whether the result is one of ReactiveX, whose work begins only when somebody subscribes."""
    # A program's own class for the observer pattern can have the same name and `subscribe`, but has no `pipe`.
    bases = (kind for kind in type(result).__mro__ if kind.__name__ == "Observable")
    return any(hasattr(kind, "subscribe") and hasattr(kind, "pipe") for kind in bases)


class Results:
    """Converts the result of one call."""

    def __init__(self, key: str, codec: Codec[Any] | None) -> None:
        self._key = key
        self._codec = codec

    def encode(self, result: object) -> str | None:
        """Return the text to store, or None if there is none."""
        try:
            return encode(self._codec[0](result)) if self._codec else encode_exactly(result)
        except Exception as unfit:
            logger.warning("%s; give the call a `codec` that can convert the result", unfit)
            return None

    def decode(self, text: str) -> Any:
        """Return the result that an earlier call has stored."""
        return self.restore(decode(text))

    def own(self, text: str | None, result: object) -> Any:
        """Return the result as later callers get it, or else unchanged."""
        try:
            return result if text is None else self.restore(json.loads(text))  # our own floats are exact
        except Exception as error:
            message = "%s: the work is done, and this call returns its result unchanged, since the `codec` failed: %s"
            logger.warning(message, self._key, error)
            return result

    def restore(self, value: object) -> Any:
        """Return the result that a JSON value stands for."""
        return self._codec[1](value) if self._codec else value


def _listed(result: object) -> object:
    """Run a generator that has not begun, or an iterator such as `map`."""
    if is_observable(result):
        raise Invalid(f"the work is an Observable, which has not run; {KEY_IS_FREE}; call its `run()` in the work")
    if isinstance(result, contextlib._GeneratorContextManagerBase):
        raise Invalid(f"the work is a context manager, which has not run; {KEY_IS_FREE}; enter it in the work")
    if inspect.isgenerator(result):
        is_new = inspect.getgeneratorstate(result) == inspect.GEN_CREATED and not inspect.isawaitable(result)
        return list(result) if is_new else result
    is_lazy = isinstance(result, Iterator) and type(result).__module__ in ("builtins", "itertools")
    return list(result) if is_lazy else result  # type: ignore[call-overload]


def _refuse_future(future: Any, remedy: str) -> None:
    """Raise if the work has only started something that can still fail, or has failed."""
    if not future.done():
        error = Invalid(f"the work returned a future, which is still running and can fail; {remedy}")
        error._is_after_work = True  # a retry would start it again
        raise error
    if future.cancelled() or future.exception() is not None:
        raise Invalid(f"the work returned a future, which has failed; {KEY_IS_FREE}; {remedy}")

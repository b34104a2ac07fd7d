"""Takes the work of `once` or `transaction_once` to its end, and converts its result to JSON and back.

A coroutine or a lazy iterator holds work that has not run. We run it where we can, because a refusal would come after
the function that has returned it, and a retry would repeat that function.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import contextlib
import dataclasses
import inspect
import json
from collections.abc import Callable, Iterator
from typing import Any

from fencepost._locking.decorators import is_observable
from fencepost._once.json_values import Codec, encode, encode_exactly
from fencepost._once.typed_strings import decode_typed, encode_typed
from fencepost._runtime.logs import logger
from fencepost._runtime.user_warnings import warn_after_work
from fencepost.errors import Invalid

KEY_IS_FREE = "the key is free, and a retry repeats all that the work has done"
_FIX_CODEC = "in `codec=(to_json, from_json)`, the first function must return plain data, which the second gets back"
# Other context managers than those of these decorators, such as files, can be results of work that has run.
_DECORATORS: list[Any] = [contextlib.contextmanager, contextlib.asynccontextmanager]
_GENERATOR_MANAGERS = tuple(type(decorator(list)()) for decorator in _DECORATORS)


def finish(work: Callable[[], object], async_form: str) -> object:
    """Do the work in this thread, and return its result."""
    result = work()
    if _hides_its_class(result):
        return result
    result = _listed(result)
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
    while not _hides_its_class(result) and inspect.isawaitable(result):
        pending, result = result, await result
        if result is pending:  # a model of Tortoise ORM, for example, returns itself
            break
    if _hides_its_class(result):
        return result
    if inspect.isasyncgen(result):
        return [each async for each in result]
    if isinstance(result, concurrent.futures.Future):
        _refuse_future(result, "await it in the work, with `asyncio.wrap_future`")
    return _listed(result)


class Results:
    """Converts the result of one call."""

    _warning: str | None = None

    def __init__(self, key: str, codec: Codec[Any] | None) -> None:
        self._key = key
        self._codec = codec

    def encode(self, result: object) -> str | None:
        """Return the text to store, or None if there is none."""
        try:
            if self._codec:
                return encode_typed(self._codec[0](result), encode)
            return encode_typed(result, encode_exactly)
        except Exception as unfit:
            self.note_unfit(str(unfit), _FIX_CODEC if self._codec else _fix_for(result))
            return None

    def decode(self, text: str) -> Any:
        """Return the result that an earlier call has stored."""
        return self.restore(decode_typed(text))

    def own(self, text: str | None, result: object) -> Any:
        """Return the result as later callers get it, or else unchanged."""
        try:
            return result if text is None else self.restore(decode_typed(text, json.loads))  # our own floats are exact
        except Exception as error:
            self._note(
                "the work is done, and this call returns its result unchanged, since the `codec` failed to read it "
                f"back, as it may for a retry ({error!r}); {_FIX_CODEC}"
            )
            return result

    def restore(self, value: object) -> Any:
        """Return the result that a JSON value stands for."""
        return self._codec[1](value) if self._codec else value

    def note_unfit(self, problem: str, fix: str = "return less, as in `return order.id`") -> None:
        """Log that the result is not stored, and keep that for `warn`."""
        self._note(f"the work is done, but a repeated request gets no result, only `NoResult` ({problem}); {fix}")

    def warn(self, work: Callable[[], object]) -> None:
        """Issue the warning about the result, if any. Call it in the caller's task, which has the user's line."""
        if self._warning:
            warn_after_work(self._warning, work)

    def _note(self, message: str) -> None:
        if self._warning is None:  # the store reports a result without JSON again, but knows no fix
            self._warning = message
            logger.warning("%s: %s", self._key, message)


def _fix_for(result: object) -> str:
    """Return the line to write for a result that has no JSON."""
    kind = type(result)
    if hasattr(kind, "model_validate_json"):
        return (
            f'pass `codec=(lambda model: model.model_dump(mode="json", by_alias=True), {kind.__name__}.model_validate)`'
        )
    if dataclasses.is_dataclass(kind):
        return f"pass `codec=(dataclasses.asdict, lambda fields: {kind.__name__}(**fields))`"
    return 'return plain data, as in `return {"id": order.id}`, or convert it with `codec=(to_json, from_json)`'


def _hides_its_class(result: object) -> bool:
    """Return whether `isinstance` raises, as for a proxy without a target, which must not fail finished work."""
    try:
        result.__class__  # noqa: B018
    except Exception:
        return True
    return False


def _listed(result: object) -> object:
    """Run a generator that has not begun, or an iterator such as `map`."""
    if is_observable(result):
        raise Invalid(f"the work is an Observable, which has not run; {KEY_IS_FREE}; call its `run()` in the work")
    if isinstance(result, _GENERATOR_MANAGERS):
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

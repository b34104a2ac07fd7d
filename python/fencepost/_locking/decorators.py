"""What the decorators share: the name of a call's lock, its lease, and checks of the function."""

from __future__ import annotations

import contextlib
import functools
import inspect
import re
import string
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterator, Sequence
from contextvars import ContextVar
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol, TypeVar, Union, cast, overload

from fencepost import _native
from fencepost._checks.subjects import Subject, has_subject
from fencepost._locking.leases import BaseLease
from fencepost._runtime.options import Span
from fencepost.errors import Invalid

if TYPE_CHECKING:
    from typing_extensions import ParamSpec

    Given = ParamSpec("Given")

Result = TypeVar("Result")
Wrapper = TypeVar("Wrapper")

NameFrom = Union[str, Callable[..., str], None]

_MAIN = ("__main__", "__mp_main__")  # a spawned child of multiprocessing runs the script under the second name
_MANAGERS = (contextlib.AbstractContextManager, contextlib.AbstractAsyncContextManager)
_lease: ContextVar[BaseLease] = ContextVar("fencepost.lease")
_refuse_skip: ContextVar[Callable[[], None]] = ContextVar("fencepost.skip")


class OncePer(Protocol):
    """A decorator whose function returns None if it is not due."""

    @overload
    def __call__(
        self, function: Callable[Given, Coroutine[Any, Any, Result]]
    ) -> Callable[Given, Coroutine[Any, Any, Result | None]]: ...
    @overload
    def __call__(self, function: Callable[Given, Result]) -> Callable[Given, Result | None]: ...


def current_lease() -> BaseLease:
    """Return the lease under which this function runs, if it has `exclusive`, `once_per` or `on_schedule`."""
    lease = _lease.get(None)
    if lease is None:
        raise Invalid(
            "there is no current lease, because no function with `@exclusive`, `@once_per` or `@on_schedule` "
            "is running; in a block, write `with … as lease`"
        )
    return lease


@contextlib.contextmanager
def working_under(lease: BaseLease) -> Iterator[None]:
    """Let `current_lease` return this lease, and fail the work if nobody can commit its writes."""
    before = _lease.set(lease)
    try:
        yield
        lease._check_committable()
    finally:
        with contextlib.suppress(ValueError):  # the garbage collector ends an abandoned task in another context
            _lease.reset(before)


def check_arguments(usage: str, name: str | None, name_from: NameFrom, *spans: Span | None) -> None:
    """Raise `Invalid` where a decorator is written wrongly, and not only at the first call."""
    if any(map(callable, (name, *spans))):
        raise Invalid(
            f"the decorator needs parentheses: write `{usage}`; pass a function that names the lock as `name_from`"
        )
    if name is not None and name_from is not None:
        raise Invalid("the lock has two names; set either `name` or `name_from`")
    for span in spans:
        if span is not None:
            _native.seconds(span)


class Naming:
    """How the calls of a decorated function name their locks.

    An error about a name prints the name that the function would get, so that the user can keep it: with any other,
    hosts that still run the previous code would take a different lock.
    """

    def __init__(self, function: Callable[..., object], name: str | None, name_from: NameFrom) -> None:
        _check_function(function)
        self._function = function
        self._same_tick: float | None = None
        self.of_call: Callable[..., str]
        self._source = name if name_from is None else name_from
        self.is_fixed = name_from is None or (isinstance(name_from, str) and not _fields(name_from))
        """Whether all calls take one lock. Other names would fill the store's list of jobs."""
        if isinstance(name_from, str):
            self.of_call = _template(name_from, function)
        elif callable(self._source):
            self.of_call = self._source
        else:
            fixed = self._source = _own_name(function) if self._source is None else self._source
            self.of_call = lambda *_args, **_given: fixed
            _check_no_template(fixed, function)

    @classmethod
    def of_job(cls, function: Callable[..., object], name: str | None, name_from: NameFrom, same_tick: float) -> Naming:
        """Name the calls of `once_per` or `on_schedule`, which skip a call if another has run under the same name.

        A timer's calls for one tick are less than `same_tick` seconds apart.
        """
        naming = cls(function, name, name_from)
        if name is None and name_from is None and (_parameters(function) or has_subject(function)):
            naming._same_tick = same_tick
        parameters = [each for each in _parameters(function) if each not in ("self", "cls")]
        if parameters and name is None and name_from is None:
            own = naming.of_call()
            raise Invalid(
                f"{own} would run for the first caller's `{parameters[0]}`, and skip all other values; to run it for "
                f'each value, pass `name_from="{own}/{{{parameters[0]}}}"`, and to run it once for all, `name="{own}"`'
            )
        return naming

    def note_job(self, client: _native.Client, wrapper: Wrapper) -> Wrapper:
        """Like `note`. If the job has no name, also track its calls, so that `check_skip` knows whom they are for."""
        same_tick, job = self._same_tick, cast("Callable[..., Any]", wrapper)
        if same_tick is None:
            return self.note(client, wrapper)

        @contextlib.contextmanager
        def calling(arguments: Sequence[object]) -> Iterator[None]:
            with Subject(self.of_call(), self._function, arguments).calling(client, same_tick) as refuse_skip:
                before = _refuse_skip.set(refuse_skip)
                try:
                    yield
                finally:
                    with contextlib.suppress(ValueError):  # as in `working_under`
                        _refuse_skip.reset(before)

        def tracked(*args: object, **given: object) -> object:
            with calling((*args, *given.values())):
                return job(*args, **given)

        async def tracked_async(*args: object, **given: object) -> object:
            with calling((*args, *given.values())):
                return await job(*args, **given)

        chosen = tracked_async if inspect.iscoroutinefunction(job) else tracked
        return self.note(client, cast("Wrapper", functools.wraps(job)(chosen)))

    def check_skip(self) -> None:
        """Raise if this call is not due only because a call for another object has used its turn."""
        if self._same_tick is not None:
            _refuse_skip.get()()

    def note(self, client: _native.Client, wrapper: Wrapper) -> Wrapper:
        """Note the lock on the decorated function. Raise `Invalid` if an inner decorator takes the same one."""
        # `functools.wraps` has copied the notes of the inner decorators.
        taken = vars(wrapper).get("_fencepost_locks", ())
        if (id(client), self._source) in taken:
            raise Invalid(
                f"two decorators take the lock {self._source!r}, so the function would never run; "
                "remove one of them, or give it another name"
            )
        vars(wrapper)["_fencepost_locks"] = (*taken, (id(client), self._source))
        return wrapper


def _parameters(function: Callable[..., object]) -> list[str]:
    try:
        return list(inspect.signature(function).parameters)
    except ValueError:  # some built-in functions have no signature
        return []


def _check_no_template(name: str, function: Callable[..., object]) -> None:
    """Raise if braces in a fixed name refer to a parameter. Others, such as a Redis hash tag, are just text."""
    if set(re.findall(r"\{(\w+)[.\[!:}]", name)) & set(_parameters(function)):
        escaped = name.replace("{", "{{").replace("}", "}}")
        raise Invalid(
            f"`name` is not a template, so all calls would share the lock {name!r}; to fill in the arguments, "
            f'write `name_from="{name}"`, and to keep that one lock, `name_from="{escaped}"`'
        )


def _fields(template: str) -> list[str]:
    try:
        return [field for _, field, _, _ in _Formatter().parse(template) if field is not None]
    except ValueError as problem:
        raise Invalid(f"the template {template!r} is not valid: {problem}") from None


def _template(template: str, function: Callable[..., object]) -> Callable[..., str]:
    signature = inspect.signature(function)
    for field in _fields(template):
        if re.split(r"[.\[]", field)[0] not in signature.parameters:
            raise Invalid(f"{{{field}}} in {template!r} is none of the parameters ({', '.join(signature.parameters)})")

    def fill(*args: object, **given: object) -> str:
        call = signature.bind(*args, **given)
        call.apply_defaults()
        return _Formatter().vformat(template, (), call.arguments)

    return fill


class _Formatter(string.Formatter):
    def convert_field(self, value: Any, conversion: str | None) -> Any:
        converted = super().convert_field(value, conversion)
        if not _has_stable_text(value, str(converted)):
            raise Invalid(
                f"the text of a {type(value).__name__} can differ, so each process might take another lock; "
                "name an attribute in the template, as in {order.id}"
            )
        return converted


def _has_stable_text(value: object, text: str) -> bool:
    if value is None or isinstance(value, (str, bytes, int, float)):
        return True
    if isinstance(value, (tuple, list)):
        return all(_has_stable_text(part, repr(part)) for part in value)
    # Without `__str__`, the text is one for debugging. It can show an address, or the order of a set.
    return type(value).__str__ is not object.__str__ and not re.search(r" at 0x[0-9a-f]+>", text)


def _check_function(function: Callable[..., object]) -> None:
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise Invalid(
            f"{name_of(function)} is a generator, which would run without the lock; take the lock in its body, "
            "or, if FastAPI streams it, in a dependency"
        )
    if isinstance(function, (classmethod, staticmethod)):
        raise Invalid(f"write `@{type(function).__name__}` above this decorator")


def _own_name(function: Callable[..., object]) -> str:
    if not hasattr(function, "__qualname__"):
        raise Invalid(f"{type(function).__name__} objects have no name of their own; give the lock a name")
    if getattr(function, "__name__", None) == "<lambda>":
        raise Invalid("all lambdas would share one lock; give the lock a name")
    name = name_of(function)
    # uWSGI and mod_wsgi name the module of a WSGI script after its path, which often differs between releases.
    if name.startswith(("uwsgi_file_", "_mod_wsgi_")) or _is_script(function.__module__):
        raise Invalid(
            f"{function.__qualname__} is defined in a script, so its lock would be named after the way the program "
            f'was started, and another process could get another name; pass `name="{name}"`'
        )
    return name


def is_success(error: BaseException) -> bool:
    """Return whether the exception ends the program with the exit code 0."""
    return isinstance(error, SystemExit) and isinstance(error.code, (int, type(None))) and not error.code


def finished(function: Callable[..., object], result: Result) -> Result:
    """Return the result of a decorated function. Raise `Invalid` if its body runs only later."""
    body = inspect.unwrap(function)
    if inspect.isgeneratorfunction(body) or inspect.isasyncgenfunction(body):
        is_pending = inspect.isawaitable(result) or isinstance(result, (Iterator, AsyncIterator, *_MANAGERS))
    elif inspect.isgenerator(result):
        is_pending = getattr(body, "__name__", None) == "<lambda>"  # a `def` may have done its work before
    elif inspect.iscoroutinefunction(body):
        is_pending = inspect.isawaitable(result)
    else:
        is_pending = inspect.iscoroutine(result) or inspect.isasyncgen(result)
    if is_pending or is_observable(result):
        if inspect.iscoroutine(result):
            result.close()
        raise Invalid(
            f"{name_of(function)} returns a coroutine, a generator or an Observable, which would run without the lock; "
            "take the lock in its body"
        )
    return result


async def awaited(work: Awaitable[Result]) -> Result:
    """Await the work, and also a coroutine that it returns, which would otherwise count as done without having run."""
    result: Any = await work
    while inspect.iscoroutine(result):
        result = await result
    if is_observable(result):
        raise Invalid("the work returns an Observable, which would run without the lock; await it there")
    return cast("Result", result)


def is_observable(result: object) -> bool:
    """Return whether the result is one of ReactiveX, whose work begins only when somebody subscribes."""
    # A program's own class for the observer pattern can have the same name and `subscribe`, but has no `pipe`.
    bases = (kind for kind in type(result).__mro__ if kind.__name__ == "Observable")
    return any(hasattr(kind, "subscribe") and hasattr(kind, "pipe") for kind in bases)


def name_of(function: Callable[..., object]) -> str:
    """Return the name of a function with that of its module, or of its file if that was run as a script."""
    module = function.__module__
    if module in _MAIN:
        main = sys.modules[module]
        spec = getattr(main, "__spec__", None)
        module = spec.name if spec else Path(getattr(main, "__file__", module)).stem
    return f"{module}.{function.__qualname__}"


def _is_script(module: str) -> bool:
    """Return whether Python doesn't know the name by which others import this module, as it does with `python -m`."""
    return module in _MAIN and getattr(getattr(sys.modules[module], "__spec__", None), "name", module) in _MAIN

"""Notices that an unnamed `once_per` or `on_schedule` skips one object because it was called for another.

All objects of a method, and all closures of a function, share the function's name. That is right for a single object,
also if the program builds it anew for each tick, so we cannot refuse the decorator. We refuse the skipped call instead,
if this process has just had one for a different object. If the two differ only in members that cannot be compared, such
as their connections, they may stand for the same thing, so we only warn.
"""

from __future__ import annotations

import contextlib
import enum
import inspect
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple

from fencepost import _native
from fencepost._runtime.user_warnings import warn
from fencepost.errors import Invalid


class _Call(NamedTuple):
    client: _native.Client
    subject: Subject
    ended: float


_latest: dict[str, _Call] = {}


class Subject:
    """The object, class or closure that one call is for."""

    def __init__(self, name: str, function: Callable[..., object], arguments: Sequence[object]) -> None:
        self._name = name
        self._body: Any = inspect.unwrap(function)
        self._owner = next(iter(arguments), getattr(function, "__self__", None))
        # Copies, since the work may change them.
        self._attributes = dict(getattr(self._owner, "__dict__", {}))
        self._variables: dict[str, object] = {}
        for place, cell in enumerate(getattr(self._body, "__closure__", None) or ()):
            with contextlib.suppress(ValueError):  # it has no value yet
                self._variables[self._body.__code__.co_freevars[place]] = cell.cell_contents

    @contextlib.contextmanager
    def calling(self, client: _native.Client, same_tick: float) -> Iterator[Callable[[], None]]:
        """Yield a function to call at a skip. Calls that are less than `same_tick` seconds apart belong together."""
        before = _latest.get(self._name)
        is_recent = before and before.client.has_same_store(client) and time.monotonic() - before.ended < same_tick
        earlier = before.subject if before and is_recent else self
        _latest[self._name] = _Call(client, self, float("inf"))
        remembered = self

        def refuse_skip() -> None:
            nonlocal remembered
            name = self._name
            if problem := self._difference(earlier, _may_be_same):
                remembered = earlier
                raise Invalid(f'{name} {problem}, and to run it once for all, `name="{name}"`', lock=name)
            if self._difference(earlier, _is_same):
                warn(
                    f"{name} is skipped after a call for an object that differs only in what cannot be compared, such "
                    f'as a connection; if one run is enough, pass `name="{name}"`, and otherwise a name for each object'
                )

        try:
            yield refuse_skip
        finally:
            _latest[self._name] = _Call(client, remembered, time.monotonic())

    def _difference(self, other: Subject, is_same: Callable[[object, object], bool]) -> str | None:
        name, owner = self._name, self._owner
        is_alike = type(owner) is type(other._owner) and hasattr(owner, "__dict__") and not isinstance(owner, type)
        own, others = self._attributes, other._attributes
        has_same_members = own.keys() == others.keys() and all(is_same(own[key], others[key]) for key in own)
        if not (_is_same(owner, other._owner) or (is_alike and has_same_members)):
            first = "cls" if isinstance(owner, type) else "self"
            field = "cls.__name__" if first == "cls" else "self.id" if is_alike else "self.__class__.__name__"
            return (
                f"has not run, because the call for another `{first}` has used its turn; to run it for each, pass a "
                f'name such as `name_from="{name}/{{{field}}}"`'
            )
        for variable, value in self._variables.items() if self._body is not other._body else ():
            if not is_same(value, other._variables.get(variable)):
                return (
                    f"has not run, because the closure for another `{variable}` has used its turn; to run it for each, "
                    f'pass a name such as `name=f"{name}/{{{variable}}}"`'
                )
        return None


def has_subject(function: Callable[..., object]) -> bool:
    """Return whether the function is a bound method or a closure."""
    return inspect.ismethod(function) or bool(getattr(inspect.unwrap(function), "__closure__", None))


def _may_be_same(one: object, other: object) -> bool:
    kind: Any = type(one)
    has_only_identity = kind.__eq__ is object.__eq__ and not isinstance(one, (type, enum.Enum))
    return _is_same(one, other) or (has_only_identity and kind is type(other))


def _is_same(one: object, other: object) -> bool:
    try:
        return bool(one is other or one == other)
    except Exception:  # an array, for example
        return False

"""Compares the values of columns by their contents. The `==` and `repr` of a plain class ignore its attributes."""

from __future__ import annotations

import contextlib
import dataclasses
import enum
import functools
import inspect
import logging
import marshal
import types
from collections import deque
from collections.abc import Mapping
from numbers import Number
from typing import Any

import sqlalchemy as sa
from sqlalchemy.orm import InstanceState

SQL_EXPRESSIONS = (sa.ClauseElement, sa.SQLColumnExpression)
"""A program can assign these to a column, as in `item.sold = Item.sold + 1`."""

# A value can refer to these, but their attributes are not its data.
_OPAQUE = (type, enum.Enum, types.ModuleType, logging.Logger, InstanceState, *SQL_EXPRESSIONS)


def is_mutable(value: Any) -> bool:
    """Return whether a program can change the value in place."""
    kind: Any = type(value)
    return kind.__hash__ is None or (kind.__hash__ is object.__hash__ and _has_attributes(value))


def fingerprint(value: Any) -> str:
    """Return a text that changes with the value's contents at any depth. Only a nested array counts by its `repr`."""
    return repr(_contents(_as_list_if_array(value), set()))


def are_equal(old: Any, new: Any) -> bool:
    """Return whether both values have the same contents."""
    try:
        return bool(_contents(old, set()) == _contents(new, set()))
    except (AttributeError, TypeError, ValueError):  # such as for an array of NumPy, which compares each element
        return False


def is_same_data(old: Any, new: Any) -> bool:
    """Like `are_equal`, but NaN equals NaN, and arrays are compared by their elements."""
    return are_equal(old, new) or _have_same_elements(_contents(old, set()), _contents(new, set()))


def _have_same_elements(old: Any, new: Any) -> bool:
    old, new = _as_list_if_array(old), _as_list_if_array(new)
    if isinstance(old, dict) and isinstance(new, dict):
        return old.keys() == new.keys() and all(_have_same_elements(old[key], new[key]) for key in old)
    if isinstance(old, (list, tuple)) and type(old) is type(new):
        return len(old) == len(new) and all(map(_have_same_elements, old, new))
    return are_equal(old, new) or all(isinstance(each, Number) and each != each for each in (old, new))


def _as_list_if_array(value: Any) -> Any:
    """A NumPy array has no plain `==`, and its `repr` rounds the elements and omits some."""
    return value.tolist() if hasattr(type(value), "tolist") else value


def _contents(value: Any, seen: set[int]) -> Any:
    """Return the value with each plain object replaced by its attributes. `seen` ends cycles."""
    with contextlib.suppress(ValueError):
        marshal.dumps(value)  # a quick test that all parts have built-in types, as in JSON
        return value
    if id(value) in seen:
        return ...

    if isinstance(value, (Mapping, list, tuple, deque, set, frozenset)):
        seen.add(id(value))
        members = _members(value, seen)
        seen.remove(id(value))
        return members

    if (attributes := _attributes(value)) is None:
        return value
    seen.add(id(value))
    data = {name: member for name, member in attributes.items() if not _is_mere_cache(value, name, member, seen)}
    return type(value), _members(data, seen)


def _is_mere_cache(value: Any, name: str, member: Any, seen: set[int]) -> bool:
    """Return whether a `cached_property` holds what it would compute now. A program can also assign or change it."""
    declared = inspect.getattr_static(type(value), name, None)
    if not isinstance(declared, functools.cached_property):
        return False
    try:
        return repr(_contents(declared.func(value), set(seen))) == repr(_contents(member, set(seen)))
    except Exception:
        return False


def _members(container: Any, seen: set[int]) -> Any:
    if isinstance(container, Mapping):
        return {key: _contents(member, seen) for key, member in container.items()}
    members = [_contents(member, seen) for member in container]
    return sorted(members, key=repr) if isinstance(container, (set, frozenset)) else members


def _attributes(value: Any) -> dict[str, Any] | None:
    """Return None if the value's own `==` and `repr` will do."""
    kind: Any = type(value)
    if isinstance(value, _OPAQUE) or not _has_attributes(value):
        return None
    is_plain = kind.__eq__ is object.__eq__ or kind.__repr__ is object.__repr__
    if not is_plain and dataclasses.is_dataclass(value):
        return {field.name: getattr(value, field.name, None) for field in dataclasses.fields(value)}
    if not (is_plain or " object at 0x" in repr(value)):
        return None

    slots = (name for base in kind.__mro__ for name, each in vars(base).items() if inspect.ismemberdescriptor(each))
    names = slots if hasattr(kind, "__slots__") else ()
    return {**{name: getattr(value, name, None) for name in names}, **getattr(value, "__dict__", {})}


def _has_attributes(value: Any) -> bool:
    return hasattr(value, "__dict__") or hasattr(type(value), "__slots__")

"""Calls us back when the program imports a library, so that we can watch it without ever importing it ourselves."""

from __future__ import annotations

import importlib
import sys
from collections.abc import Callable
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any


def after_import(name: str, callback: Callable[[Any], object]) -> None:
    """Pass the module to `callback` once it is imported, which may be now."""
    if sys.modules.get(name):
        callback(importlib.import_module(name))  # this waits if another thread is still importing it
    else:
        sys.meta_path.insert(0, _Finder(name, callback))


class _Finder:
    def __init__(self, name: str, callback: Callable[[Any], object]) -> None:
        self._name = name
        self._callback = callback

    def find_spec(self, name: str, path: Any = None, target: ModuleType | None = None) -> ModuleSpec | None:
        if name == self._name:
            for finder in sys.meta_path[sys.meta_path.index(self) + 1 :]:
                if hasattr(finder, "find_spec") and (spec := finder.find_spec(name, path, target)):
                    loader: Any = spec.loader and _Loader(spec.loader, self._callback)
                    spec.loader = loader
                    return spec
        return None


class _Loader:
    def __init__(self, loader: Any, callback: Callable[[Any], object]) -> None:
        self._loader = loader
        self._callback = callback

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loader, name)

    def exec_module(self, module: Any) -> None:
        module.__loader__ = module.__spec__.loader = self._loader  # tools choose by its type how to read resources
        self._loader.exec_module(module)
        self._callback(module)

"""The packages form layers, as ARCHITECTURE.md describes."""

from __future__ import annotations

import ast
from collections.abc import Iterator
from pathlib import Path

import pytest

pytestmark = pytest.mark.quick

PACKAGE = Path(__file__).parents[1] / "fencepost"
# Each may import only those before it, so there is no cycle.
LAYERS = """
    _native _os _masking states errors _runtime _checks _frameworks _locking _once _jobs _sql
    aio locks __init__ __main__ fenced rates filelock redis sql testing django sqlalchemy
""".split()  # noqa: SIM905
# The only folders that may import each framework, or look it up in `sys.modules`.
HOMES = {
    "asgiref": {"_frameworks", "django"},
    "django": {"_frameworks", "django"},
    "fastapi": {"_frameworks"},
    "sqlalchemy": {"_frameworks", "sqlalchemy"},
    "starlette": {"_frameworks"},
}


def layer(file: Path) -> str:
    return Path(file.relative_to(PACKAGE).parts[0]).stem


def running_nodes(node: ast.AST) -> Iterator[ast.AST]:
    """Leaves out what only type checkers see."""
    is_for_types = isinstance(node, ast.If) and ast.unparse(node.test) == "TYPE_CHECKING"
    for child in () if is_for_types else ast.iter_child_nodes(node):
        yield child
        yield from running_nodes(child)


def used_modules(file: Path) -> Iterator[list[str]]:
    for node in running_nodes(ast.parse(file.read_text())):
        if isinstance(node, ast.Import):
            yield from (each.name.split(".") for each in node.names)
        elif isinstance(node, ast.ImportFrom):
            assert node.level == 0, f"{file} has a relative import"
            yield from (f"{node.module}.{each.name}".split(".") for each in node.names)
        elif isinstance(node, (ast.Call, ast.Compare, ast.Subscript)) and "sys.modules" in ast.unparse(node):
            yield from (str(each.value).split(".") for each in ast.walk(node) if isinstance(each, ast.Constant))


def test_each_package_imports_only_lower_ones() -> None:
    upward = []
    for file in PACKAGE.rglob("*.py"):
        for library, *parts in used_modules(file):
            used = parts[0] if parts and parts[0] in LAYERS else "__init__"
            if library == "fencepost" and LAYERS.index(used) > LAYERS.index(layer(file)):
                upward.append(f"{file.relative_to(PACKAGE)} imports {used}")
    assert upward == []


def test_the_core_uses_no_framework() -> None:
    uses = {(file, module[0]) for file in PACKAGE.rglob("*.py") for module in used_modules(file) if module[0] in HOMES}
    assert {library for _, library in uses} >= {"django", "sqlalchemy", "starlette"}
    assert [f"{file} uses {library}" for file, library in uses if layer(file) not in HOMES[library]] == []

"""The manual's table of supported versions names what the tests install."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
from conftest import PAGES

TESTS = Path(__file__).parent
SECTION = (PAGES / "languages/python-databases.md").read_text().partition("## Supported versions")[2]
ROWS = re.findall(r"^\| (\w+) \| ([\d.]+) \| ([\d.]+) \|$", SECTION, re.MULTILINE)
OLDEST = {name.lower(): version for name, version, _ in ROWS}
NEWEST = {name.lower(): version for name, _, version in ROWS}

pytestmark = pytest.mark.quick


def pinned(path: Path) -> dict[str, str]:
    return dict(re.findall(r"^(\w+)\S*==(\S+)", path.read_text(), re.MULTILINE))


@pytest.mark.parametrize(("age", "named"), [("old", OLDEST), ("new", NEWEST)], ids=["oldest", "newest"])
def test_the_manual_names_the_tested_versions(age: str, named: dict[str, str]) -> None:
    tools = (TESTS.parents[1] / "scripts/testing/install-test-tools").read_text()
    (python,) = re.findall(rf"\b{age}/python=([\d.]+)", tools)
    assert named == {"python": python, **pinned(TESTS / f"{age}est/requirements.txt")}


def test_the_package_requires_the_oldest_python() -> None:
    assert f'requires-python = ">={OLDEST["python"]}"' in (TESTS.parent / "pyproject.toml").read_text()

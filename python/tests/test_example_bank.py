"""The FastAPI bank in examples/bank: its own tests, and the recipes that quote it."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

from conftest import Servers, examples
from shops import Shop

BANK = Path(__file__).parents[2] / "examples/bank"


def test_the_tests_of_the_example_bank_pass(servers: Servers) -> None:
    with Shop(servers["postgres"].url).connect(autocommit=True) as connection:
        connection.execute("CREATE DATABASE bank")
    variables = {**os.environ, "DATABASE_URL": servers["postgres"].url.rpartition("/")[0] + "/bank"}
    words = [sys.executable, "-m", "pytest", "-q", "-p", "fencepost_pytest", "-p", "no:cacheprovider"]
    ended = subprocess.run(words, cwd=BANK, env=variables, capture_output=True, text=True, timeout=400)
    assert ended.returncode == 0, ended.stdout + ended.stderr


def test_the_recipes_quote_the_example_bank() -> None:
    headings, code = zip(*examples("languages/python-recipes.md"))
    quotes = code[headings.index("Lock a transaction") : headings.index("A lease as a dependency")]
    source = "".join(file.read_text() for file in BANK.rglob("*.py"))
    assert quotes
    assert [quote for quote in quotes if quote not in source] == []

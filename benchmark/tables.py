"""Formats figures as Markdown tables."""

from __future__ import annotations

from collections.abc import Iterable
from statistics import median
from typing import Any


def table(columns: list[str], rows: Iterable[list[Any]]) -> str:
    """Return a table, with empty lines around it. Columns with numbers are aligned to the right."""
    rows = list(rows)
    rule = ["---" if all(isinstance(value, str) for value in column) else "---:" for column in zip(*rows)]
    return "\n\n" + "".join(f"| {' | '.join(map(cell, row))} |\n" for row in [columns, rule, *rows]) + "\n"


def cell(value: str | float) -> str:
    """Round a number to three digits, or to two below 1."""
    if isinstance(value, str):
        return value
    return f"{value:.2g}" if value < 1 else f"{float(f'{value:.3g}'):,.10g}"


def span(values: Iterable[float]) -> str:
    """Return the lowest and the highest value, for a sentence."""
    ordered = sorted(values)
    return f"{cell(ordered[0])} to {cell(ordered[-1])}"


def spread(values: Iterable[float]) -> str:
    """Return the median of several runs with their range, or nothing if there was no run."""
    values = list(values)
    return f"{cell(median(values))} ({cell(min(values))} to {cell(max(values))})" if values else ""

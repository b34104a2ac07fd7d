"""Draws throughput by the number of processes, as a grid of panels with one logarithmic scale for each row."""

from __future__ import annotations

import math
from collections.abc import Iterator

PROCESSES = (1, 4, 16, 64)
WIDTH, HEIGHT = 170, 110  # of a panel
LEFT, GAP, ROW = 60, 35, 190

# The dashes tell the lines apart without colours.
STYLE = """
svg { --text: #1f2328; --grid: #d0d7de; --paper: #fff; background: var(--paper); font: 12px sans-serif }
@media (prefers-color-scheme: dark) { svg { --text: #e6edf3; --grid: #3d444d; --paper: #0d1117 } }
text { fill: var(--text) } path { fill: none; stroke: var(--grid) } .title { font-weight: 600 }
.line0 { stroke: #2f81f7; stroke-width: 3 }
.line1 { stroke: #db6d28; stroke-width: 2; stroke-dasharray: 7 3 }
.line2 { stroke: #848d97; stroke-width: 2; stroke-dasharray: 2 3 }
"""

Panel = dict[str, list[float]]  # a line for each contender, with a value for each of PROCESSES


def draw(rows: dict[str, dict[str, Panel]]) -> str:
    """Return an SVG file. The keys are the titles of rows and panels."""
    width = LEFT + max(map(len, rows.values())) * (WIDTH + GAP)
    lines = [f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {ROW * len(rows)}">']
    lines.append(f"<style>{STYLE}</style>")
    for number, (title, panels) in enumerate(rows.items()):
        lines += [f'<g transform="translate({LEFT} {number * ROW + 52})">', *_row(title, panels), "</g>"]
    return "\n".join([*lines, "</svg>\n"])


def _row(title: str, panels: dict[str, Panel]) -> Iterator[str]:
    logs = [_log(value) for panel in panels.values() for line in panel.values() for value in line]
    powers = range(math.floor(min(logs)), math.floor(max(logs)) + 2)

    def y(log: float) -> int:
        return round(HEIGHT * (powers[-1] - log) / (len(powers) - 1))

    yield f'<text y="-32" class="title">{title}, turns a second</text>'
    for number, contender in enumerate(next(iter(panels.values()))):
        x = 2 * (WIDTH + GAP) + 135 * number
        yield f'<path class="line{number}" d="M{x} -36h27"/><text x="{x + 33}" y="-32">{contender}</text>'
    yield from (f'<text x="-8" y="{y(power) + 4}" text-anchor="end">{10**power:,}</text>' for power in powers)
    for column, (heading, panel) in enumerate(panels.items()):
        xs = [column * (WIDTH + GAP) + WIDTH * step // (len(PROCESSES) - 1) for step in range(len(PROCESSES))]
        yield f'<text x="{xs[0]}" y="-10">{heading}</text>'
        yield from (f'<path d="M{xs[0]} {y(power)}h{WIDTH}"/>' for power in powers)
        yield from (f'<text x="{x}" y="{HEIGHT + 16}" text-anchor="middle">{n}</text>' for x, n in zip(xs, PROCESSES))
        for number, line in enumerate(panel.values()):
            points = " ".join(f"{x},{y(_log(value))}" for x, value in zip(xs, line))
            yield f'<path class="line{number}" d="M{points}"/>'


def _log(value: float) -> float:
    return math.log10(max(value, 1))

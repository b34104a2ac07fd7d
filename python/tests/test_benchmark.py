"""How `scripts/measure` evaluates its runs, and writes the figures into the manual."""

from pathlib import Path
from typing import Any

import pytest

from benchmark import languages, page
from benchmark.release import Rate, compare


def test_a_release_is_compared_within_each_round() -> None:
    # The machine slows down from round to round.
    old = [{"load": Rate(per_second, 0.8)} for per_second in (400, 200, 100)]
    today = [{"load": Rate(per_second, 0.4)} for per_second in (200, 80, 60)]
    rows = [["load", "old", 200, 0.8, "0.5 (0.4 to 0.6)"], ["load", "today", 80, 0.4, ""]]
    assert list(compare({"old": old, "today": today})) == rows


def test_two_libraries_warm_up_and_are_then_compared_within_each_round() -> None:
    class Library:
        def __init__(self, *seconds: float) -> None:
            self.seconds = iter(seconds)

        def ask(self, *_: object) -> str:
            return str(next(self.seconds))

    workers: list[Any] = [Library(100, 1, 4), Library(100, 2, 2)]
    ours, theirs = languages.measure_rates(workers, languages.Load("free", 8, 10), rounds=2).values()
    assert (ours, theirs) == ([80, 20], [40, 40])
    assert languages.divide(ours, theirs) == [2, 0.5]


def test_only_a_run_of_all_sections_changes_the_stated_version(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PROGRAMS", str(tmp_path))
    Path("fencepost").write_text("#!/bin/sh\necho fencepost 7.8.9\n")
    Path("fencepost").chmod(0o700)
    page.PERFORMANCE.parent.mkdir(parents=True)
    text = "<!-- measured: version -->{}<!-- end --> <!-- measured: figure -->{}<!-- end -->"
    page.PERFORMANCE.write_text(text.format("Fencepost 7.8.8", "old"))

    with pytest.raises(SystemExit, match="leave out --only"):
        page.state_version(["hot"])
    page.state_version(["languages"])  # whose table has a mark for its own version

    page.state_version(page.SECTIONS)
    page.state_version(["hot"])
    page.write({"figure": "2"})
    assert page.PERFORMANCE.read_text() == text.format("Fencepost 7.8.9", "2")

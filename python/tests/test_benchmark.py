"""How `scripts/measure` evaluates its runs, and writes the figures into the manual."""

import itertools
from pathlib import Path

import pytest

from benchmark import free, page
from benchmark.release import Rate, compare
from benchmark.servers import Server


def test_a_release_is_compared_within_each_round() -> None:
    # The machine slows down from round to round.
    old = [{"load": Rate(per_second, 0.8)} for per_second in (400, 200, 100)]
    today = [{"load": Rate(per_second, 0.4)} for per_second in (200, 80, 60)]
    rows = [["load", "old", 200, 0.8, "0.5 (0.4 to 0.6)"], ["load", "today", 80, 0.4, ""]]
    assert list(compare({"old": old, "today": today})) == rows


def test_two_libraries_warm_up_and_then_take_turns_at_going_first(monkeypatch: pytest.MonkeyPatch) -> None:
    server_seconds = itertools.count()
    monkeypatch.setattr(free, "processor_seconds", lambda _: next(server_seconds))
    order: list[str] = []

    def library(name: str, warm: free.Spent) -> free.Load:
        def load() -> free.Spent:
            order.append(name)
            return warm if order.count(name) > 1 else free.Spent(100, 100)

        return load

    ours, theirs = library("ours", free.Spent(1, 1)), library("theirs", free.Spent(2, 4))
    assert free.compare(Server("redis:"), ours, theirs, rounds=2) == [2, 0.25, 1]
    assert order == ["ours", "theirs", "theirs", "ours", "ours", "theirs"]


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

    exception = text.format("Fencepost 7.8.8", "old") + " The hot locks are those of Fencepost 7.8.9."
    page.PERFORMANCE.write_text(exception)
    page.state_version(["hot"])
    assert page.PERFORMANCE.read_text() == exception

    page.PERFORMANCE.write_text(text.format("Fencepost 7.8.8", "old"))
    page.state_version(page.SECTIONS)
    page.state_version(["hot"])
    page.write({"figure": "2"})
    assert page.PERFORMANCE.read_text() == text.format("Fencepost 7.8.9", "2")

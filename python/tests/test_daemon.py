"""A daemon forks, closes all its descriptors, and reuses their numbers.

The tests share one build of Tokio with the laboratory, so their module has Tokio's signal socket, which the wheel must
not have. They therefore spare that socket, and check the wheel's features instead. installed.py spares nothing.
"""

from __future__ import annotations

import runpy
import subprocess
import sys
from pathlib import Path

import pytest

PACKAGE = Path(__file__).parents[1]


def test_a_daemon_takes_locks_and_keeps_its_own_sockets(url: str) -> None:
    words = [sys.executable, str(PACKAGE / "tests/daemonized.py"), url, "--spare-signal-socket"]
    ended = subprocess.run(words, capture_output=True, text=True, timeout=90)
    assert (ended.stdout, ended.stderr) == ("disturbed: []\n", "")


def test_the_module_of_the_wheel_has_no_signal_socket(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(PACKAGE)
    of_wheel = runpy.run_path("backend/with_command.py")["_features"]({})
    tree = ["cargo", "tree", "--locked", "--no-default-features", of_wheel, "--edges=normal", "--invert=tokio"]
    features = set(subprocess.check_output([*tree, "--depth=0", "--format={f}"], text=True).strip().split(","))
    assert "rt" in features
    assert features.isdisjoint({"signal", "process"})

"""What an installed wheel can do alone. scripts/packaging/build-wheel runs this."""

from __future__ import annotations

import shutil
import subprocess
import sys
from importlib import metadata
from pathlib import Path

import pytest

import fencepost
from fencepost.testing import MemoryStore


@pytest.mark.parametrize("command", [["fencepost"], [sys.executable, "-m", "fencepost"]])
def test_the_command_shares_locks_with_the_package(command: list[str], tmp_path: Path) -> None:
    assert shutil.which("cargo") is None
    job = [*command, "--store", f"file:{tmp_path}", "run", "--wait", "0s", "a", "--", "/bin/sh", "-c", "exit 7"]
    assert subprocess.run(job).returncode == 7
    with fencepost.open(f"file:{tmp_path}").lock("a"):
        assert subprocess.run(job).returncode == 75


def test_pytest_finds_the_fixture(fencepost_store: MemoryStore) -> None:
    with pytest.raises(fencepost.Lost), fencepost_store.locks.lock("a"):
        fencepost_store.end_lease("a")


def test_a_daemon_takes_locks_and_keeps_its_own_sockets(tmp_path: Path) -> None:
    words = [sys.executable, str(Path(__file__).with_name("daemonized.py")), f"file:{tmp_path}"]
    ended = subprocess.run(words, capture_output=True, text=True, timeout=90)
    assert (ended.stdout, ended.stderr) == ("disturbed: []\n", "")


def test_the_package_is_complete() -> None:
    assert fencepost.__version__ == metadata.version("fencepost")
    files = {file.name for file in metadata.files("fencepost") or ()}
    assert {"py.typed", "_native.pyi", "LICENSES-OF-OTHERS"} <= files
    assert Path(sys.prefix, "share/doc/fencepost/docs/reference/strict-tables.md").is_file()

"""What a package with `features=redis` can do, and what it says of the rest. scripts/trials/try-install runs this."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest

import fencepost
from fencepost import sql


def test_the_chosen_store_and_the_directory_are_built(tmp_path: Path) -> None:
    with pytest.raises(fencepost.Unavailable):
        fencepost.open(f"unix://{tmp_path}/no-server")
    job = [sys.executable, "-m", "fencepost", "--store", f"file:{tmp_path}", "run", "--wait", "0s", "a", "--", "true"]
    with fencepost.open(f"file:{tmp_path}").lock("a"):
        assert subprocess.run(job).returncode == 75


def test_an_error_names_the_missing_feature() -> None:
    advice = "`postgres`.*--config-settings"
    with pytest.raises(fencepost.Invalid, match=advice):
        fencepost.open("postgres://127.0.0.1:1/shop")
    with pytest.raises(fencepost.Invalid, match=advice):
        fencepost.migrate("postgres://127.0.0.1:1/shop")
    with pytest.raises(fencepost.Unsupported, match=advice):
        sql.install_statements("postgresql", "orders")
    command = subprocess.run([sys.executable, "-m", "fencepost", "migrate"], capture_output=True, text=True)
    assert re.search(advice, command.stderr), command.stderr

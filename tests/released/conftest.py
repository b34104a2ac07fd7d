"""The fixtures of the released Python tests, on a directory and on the Redis server in FENCEPOST_STORE."""

from __future__ import annotations

import os
import subprocess
import sys
import textwrap
import time
import uuid
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest

import fencepost


@pytest.fixture
def redis_url() -> str:
    return os.environ["FENCEPOST_STORE"]


@pytest.fixture
def namespace() -> str:
    return uuid.uuid4().hex


@pytest.fixture
def url(tmp_path: Path) -> str:
    return f"file:{tmp_path}/locks"


@pytest.fixture
def locks(url: str, namespace: str) -> Iterator[fencepost.Locks]:
    with closing(fencepost.open(url, namespace=namespace)) as opened:
        yield opened


@pytest.fixture
def redis_locks(redis_url: str, namespace: str) -> Iterator[fencepost.Locks]:
    with closing(fencepost.open(redis_url, namespace=namespace)) as opened:
        yield opened


def python(text: str) -> None:
    """Runs a program, which must succeed."""
    words = [sys.executable, "-c", textwrap.dedent(text)]
    # In this folder, so that it can import this file.
    ended = subprocess.run(words, cwd=Path(__file__).parent, capture_output=True, text=True, timeout=60)
    assert ended.returncode == 0, ended.stderr


def until(holds: Callable[[], object]) -> None:
    deadline = time.monotonic() + 30
    while not holds():
        assert time.monotonic() < deadline, "the event has not come"
        time.sleep(0.01)

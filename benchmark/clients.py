"""Starts a worker that uses one library of one language, on Redis.

The workers are in the folder `workers`, and Rust's is `rslock` in benchmark/rust. They serve these requests:

- `free TASKS TURNS`: each task or thread takes and releases its own lock TURNS times. The reply is the time in seconds.
- `contend WORK PAUSE DURATION` (Python and Node, in milliseconds): until the duration is over, it pauses for a random
  time whose mean is PAUSE, and then sleeps for WORK under one lock. The reply is the number of turns that ended in
  time, followed by each wait.
- `hold TASKS EACH` (Node and Java): each task takes EACH locks and keeps them. The reply is the number of locks that
  the worker has lost so far.
- `compiled` (Java): the reply is the seconds that the JIT compiler has worked so far.
"""

from __future__ import annotations

import contextlib
import functools
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

from benchmark.worker import Worker, program

WORKERS = Path(__file__).parent / "workers"
GSON = "/usr/share/java/gson.jar"

# Takes the library and the URL of Redis.
Start = Callable[[str, str], contextlib.AbstractContextManager[Worker]]


def rust(library: str, url: str, threads: int = 2) -> contextlib.closing[Worker]:
    """Start `fencepost` or `rslock`."""
    return contextlib.closing(Worker([program("rslock"), library, url, str(threads)]))


def python(library: str, url: str) -> contextlib.closing[Worker]:
    """Start `fencepost`, `redis-py`, or `tuned`, which is redis-py polling every millisecond."""
    return contextlib.closing(Worker([sys.executable, str(WORKERS / "python_worker.py"), library, url]))


def node(library: str, url: str) -> contextlib.closing[Worker]:
    """Start `fencepost` with its private service, or `redis-semaphore`."""
    script = f"{_node_project().name}/worker.mjs"
    return contextlib.closing(Worker(["node", script, library, url, program("fencepost")]))


def java(library: str, url: str) -> contextlib.closing[Worker]:
    """Start `fencepost` with its private service, or `bare` commands."""
    folder = _java_project().name
    command = ["java", "-cp", f"{folder}:{folder}/*:{GSON}", "Worker", library, url, program("fencepost")]
    return contextlib.closing(Worker(command))


@functools.cache
def _node_project() -> tempfile.TemporaryDirectory[str]:
    """Install the packed client beside its peer."""
    folder = tempfile.TemporaryDirectory()
    shutil.copytree(WORKERS, folder.name, dirs_exist_ok=True)
    _run("scripts/packaging/pack-npm", folder.name)
    flags = ["--no-save", "--prefer-offline", "--ignore-scripts", "--no-audit", "--no-fund"]
    _run("npm", "install", "--prefix", folder.name, *flags, *Path(folder.name).glob("*.tgz"))
    return folder


@functools.cache
def _java_project() -> tempfile.TemporaryDirectory[str]:
    """Pack the client, and compile the worker."""
    folder = tempfile.TemporaryDirectory()
    _run("scripts/packaging/pack-jar", folder.name)
    _run("javac", "-cp", f"{folder.name}/*:{GSON}", "-d", folder.name, WORKERS / "Worker.java")
    return folder


def _run(*command: str | Path) -> None:
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)

"""Starts a worker that uses one library of one language.

The workers are in the folder `workers`, and Rust's is `rslock` in benchmark/rust. They serve these requests:

- `free TASKS TURNS`: each task or thread takes and releases its own lock TURNS times. The reply is the time in seconds.
- `hot TASKS TURNS` (Java): the same, but all threads take one lock.
- `contend WORK PAUSE DURATION` (Python and Node, in milliseconds): until the duration is over, it pauses for a random
  time whose mean is PAUSE, and then sleeps for WORK under one lock. The reply is the number of turns that ended in
  time, followed by each wait.
- `hold TASKS EACH` (Node): each task takes EACH locks and keeps them. The reply is the number of locks that
  the worker has lost so far.
- `compiled` (Java): the reply is the seconds that the JIT compiler has worked so far.
"""

from __future__ import annotations

import contextlib
import functools
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

from benchmark.worker import Worker, program

WORKERS = Path(__file__).parent / "workers"
CURATOR = ["curator-client", "curator-framework", "curator-recipes", "guava"]
ZOOKEEPER = ["zookeeper", "zookeeper-jute", "netty-all", "slf4j-api", "slf4j-nop"]

# Takes the library and the URL of the server.
Start = Callable[[str, str], contextlib.AbstractContextManager[Worker]]


def rust(library: str, url: str, threads: int | None = None) -> contextlib.closing[Worker]:
    """Start `fencepost` or `rslock`. Like `#[tokio::main]`, it has a thread for each core by default."""
    threads = threads or len(os.sched_getaffinity(0))
    return contextlib.closing(Worker([program("rslock"), library, url, str(threads)]))


def python(library: str, url: str, style: str = "threads") -> contextlib.closing[Worker]:
    """Start `fencepost`, `redis-py`, or `tuned`, which is redis-py polling every millisecond.

    The other `style` is `asyncio`, which serves only `free`.
    """
    return contextlib.closing(Worker([sys.executable, str(WORKERS / "python_worker.py"), library, url, style]))


def node(library: str, url: str) -> contextlib.closing[Worker]:
    """Start `fencepost` with its private service, or `redis-semaphore`."""
    script = f"{node_project().name}/worker.mjs"
    return contextlib.closing(Worker(["node", script, library, url, program("fencepost")]))


def java(library: str, url: str) -> contextlib.closing[Worker]:
    """Start `fencepost` or `reentrant` with its private service, `bare` commands on Redis, or `curator`."""
    class_path = java_class_path("Worker", CURATOR + ZOOKEEPER)
    return contextlib.closing(Worker(["java", "-cp", class_path, "Worker", library, url, program("fencepost")]))


@functools.cache
def node_project(source: str = ".") -> tempfile.TemporaryDirectory[str]:
    """Install the packed client of this source tree beside the workers and their libraries."""
    folder = tempfile.TemporaryDirectory()
    shutil.copytree(WORKERS, folder.name, dirs_exist_ok=True)
    _run(f"{source}/scripts/packaging/pack-npm", folder.name)
    flags = ["--no-save", "--prefer-offline", "--ignore-scripts", "--no-audit", "--no-fund"]
    _run("npm", "install", "--prefix", folder.name, *flags, *Path(folder.name).glob("*.tgz"))
    return folder


def java_class_path(worker: str, libraries: list[str], source: str = ".") -> str:
    """Return the class path of a worker with the client of this source tree, and these libraries from Debian."""
    jars = [f"/usr/share/java/{name}.jar" for name in ["gson", *libraries]]
    if missing := [jar for jar in jars if not os.path.exists(jar)]:
        packages = "libcurator-recipes-java libgoogle-gson-java libhikaricp-java libpostgresql-jdbc-java"
        raise RuntimeError(f"{missing[0]} is missing: on Debian, the workers for Java need {packages}")
    folder = _java_project(worker, ":".join(jars), source).name
    return ":".join([folder, f"{folder}/*", *jars])


@functools.cache
def _java_project(worker: str, jars: str, source: str) -> tempfile.TemporaryDirectory[str]:
    """Pack the client, and compile the worker."""
    folder = tempfile.TemporaryDirectory()
    _run(f"{source}/scripts/packaging/pack-jar", folder.name)
    _run("javac", "-cp", f"{folder.name}/*:{jars}", "-d", folder.name, WORKERS / f"{worker}.java")
    return folder


def _run(*command: str | Path) -> None:
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)

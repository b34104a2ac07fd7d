"""What an installed wheel does on each operating system. The workflow and scripts/packaging/build-wheel run this."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
from pathlib import Path

import pytest

import fencepost

COMMAND = [sys.executable, "-m", "fencepost"]


def test_tasks_take_turns_on_the_default_event_loop() -> None:
    locks = fencepost.open("memory:turns")
    steps: list[str] = []

    async def work() -> None:
        async with locks.aio.lock("a", wait=30):
            steps.append("in")
            await asyncio.sleep(0.01)
            steps.append("out")

    async def main() -> None:
        await asyncio.gather(*(work() for _ in range(10)))

    asyncio.run(main())
    assert steps == ["in", "out"] * 10


if sys.platform == "win32":

    def test_the_directory_store_says_that_it_is_not_available() -> None:
        with pytest.raises(fencepost.Unsupported, match="not available on Windows"):
            fencepost.open("file:/locks")

    def test_the_command_says_that_it_is_not_available() -> None:
        assert "not available on Windows" in subprocess.run(COMMAND, capture_output=True, text=True).stderr

else:

    def test_c3_names_that_differ_in_case_are_two_locks(tmp_path: Path) -> None:
        locks = fencepost.open(f"file:{tmp_path}")
        with locks.lock("a"), locks.lock("A", wait=0):
            assert len(locks.states()) == 2

    @pytest.mark.parametrize(("end", "code"), [("terminate", 143), ("kill", -9)])
    def test_the_children_of_a_job_end_with_the_command(end: str, code: int, tmp_path: Path) -> None:
        words = [*COMMAND, "--store", f"file:{tmp_path}", "run", "a", "--", "/bin/sh", "-c"]
        job = subprocess.Popen([*words, "/bin/sleep 100 & echo; wait"], stdout=subprocess.PIPE)
        assert job.stdout is not None
        job.stdout.readline()
        with pytest.raises(fencepost.Busy):
            fencepost.open(f"file:{tmp_path}").lock("a", wait=0).acquire()
        getattr(job, end)()
        job.communicate(timeout=30)  # the pipe closes with the last child
        assert job.returncode == code

    def test_a_keeper_holds_the_lock_until_its_script_ends(tmp_path: Path) -> None:
        twice = '"$@" acquire --for-pid $$ a && "$@" acquire --for-pid $$ --wait 0s a; exit $?'
        script = ["/bin/sh", "-c", twice, "sh", *COMMAND]
        assert subprocess.run(script, env={**os.environ, "FENCEPOST_STORE": f"file:{tmp_path}"}).returncode == 75
        fencepost.open(f"file:{tmp_path}").lock("a", wait=30).acquire().release()

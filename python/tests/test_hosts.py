"""What the package needs inside uWSGI, mod_wsgi and a bundle."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest
from conftest import Program, need, python, run, until

import fencepost


def test_a_python_that_ends_inside_cs_exit_can_use_and_release_locks(
    redis_locks: fencepost.Locks, program: Program
) -> None:
    """uWSGI ends Python in this way, after the thread-local values of its main thread are gone."""
    ended = program("""
        import asyncio, atexit, ctypes
        held = locks.lock("a", ttl=60).acquire()
        released = locks.lock("b", ttl=60).acquire()

        @atexit.register
        def last_calls():
            print(released.release(), asyncio.run(locks.aio.once("c", lambda: 1)), flush=True)
            try:
                locks.lock("a", wait=1).acquire()
            except fencepost.Busy:
                print("busy", flush=True)

        libc = ctypes.PyDLL(None)
        libc["__cxa_atexit"](libc.Py_FinalizeEx, None, None)
        libc.exit(0)
    """)
    assert ended.communicate(timeout=20) == ("True 1\nbusy\n", "")
    assert redis_locks.states() == []


@pytest.mark.parametrize("module", ["uwsgi_file__srv_v7_app", "_mod_wsgi_952abfc53d571b868144d03fa4e43e55"])
def test_a_lock_that_would_be_named_after_a_path_is_refused(module: str) -> None:
    names = {"__name__": module, "locks": fencepost.open("memory:hosts")}
    run("@locks.exclusive('ship')\ndef ship(): ...", **names)
    with pytest.raises(fencepost.Invalid, match=f'name="{module}.ship"'):
        run("@locks.exclusive()\ndef ship(): ...", **names)


JOBS = """
import fencepost, sys, threading, time, uwsgi
locks = fencepost.open("memory:uwsgi")

def job():
    def work(lease):
        time.sleep(0.1)  # without threads, this would return only at the next request
        print("has worked", flush=True)
    try:
        locks.CALL
    except fencepost.Invalid as error:
        print(error, flush=True)

if uwsgi.mule_id():
    job()
else:
    threading.Thread(target=job, daemon=True).start()
    time.sleep(0.05)
application = print
"""


@pytest.mark.parametrize("call", ["lead('a', work)", "schedule('a', '* * * * * *', work)"])
@pytest.mark.parametrize("options", ["--wsgi-file=app.py", "--wsgi-file=app.py --enable-threads", "--mule=app.py"])
def test_a_job_works_in_uwsgi_or_is_refused(tmp_path: Path, call: str, options: str) -> None:
    need("uWSGI")
    (tmp_path / "app.py").write_text(JOBS.replace("CALL", call))
    version = [
        int(part) for part in subprocess.check_output(["uwsgi", "--version"], text=True).split("-")[0].split(".")
    ]
    is_starved = options == "--wsgi-file=app.py" and version < [2, 0, 27]  # from then on, threads are the default
    words = f"uwsgi --plugin=python3 --master --lazy-apps --socket=socket --logto=log {options}".split()
    log = tmp_path / "log"
    log.touch()
    with subprocess.Popen(words, cwd=tmp_path, start_new_session=True) as server:
        try:
            until(lambda: ("start uWSGI with `--enable-threads`" if is_starved else "has worked") in log.read_text())
        finally:
            os.killpg(server.pid, 9)
            print(log.read_text())


@pytest.mark.parametrize("group", ["", "localhost|/shop"])
def test_a_sub_interpreter_of_mod_wsgi_gets_a_warning(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, group: str
) -> None:
    monkeypatch.setitem(sys.modules, "mod_wsgi", SimpleNamespace(application_group=group))
    fencepost.open("memory:hosts")
    assert ("WSGIApplicationGroup %{GLOBAL}" in caplog.text) == bool(group)


def test_a_finalizer_can_catch_its_errors_when_python_no_longer_imports(program: Program) -> None:
    ended = program("""
        import contextlib, os
        with contextlib.suppress(fencepost.Invalid):
            locks.lock("").acquire()
        class Last:
            def __del__(self, check=locks.lock("a").acquire().check, Error=fencepost.Error, write=os.write):
                try:
                    check()
                except Error:
                    write(1, b"caught")
        last = Last()
    """)
    assert ended.communicate(timeout=20) == ("caught", "")


def test_each_interpreter_can_catch_its_errors() -> None:
    program = """
import fencepost
try:
    fencepost.open("memory:hosts").lock("").acquire()
except fencepost.Invalid:
    print("caught", flush=True)
"""
    assert python(f"{program}import _testcapi; _testcapi.run_in_subinterp({program!r})").stdout == "caught\n" * 2


def test_the_package_needs_no_data_file(tmp_path: Path) -> None:
    """PyInstaller bundles only modules."""
    shutil.copytree(Path(fencepost.__path__[0]), tmp_path / "fencepost", copy_function=link_module)
    program = f"import sys; sys.path.insert(0, {str(tmp_path)!r}); import fencepost.redis; print(fencepost.__file__)"
    assert python(program).stdout.startswith(str(tmp_path))


def link_module(source: str, target: str) -> None:
    if source.endswith((".py", ".so")):
        Path(target).symlink_to(source)

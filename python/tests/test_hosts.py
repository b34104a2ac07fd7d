"""What the package needs inside uWSGI, mod_wsgi and a bundle, tested without them."""

from __future__ import annotations

import shutil
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest
from conftest import Program, python, run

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
def test_a_lock_that_is_named_after_a_path_gets_a_warning(module: str, caplog: pytest.LogCaptureFixture) -> None:
    names = {"__name__": module, "locks": fencepost.open("memory:hosts")}
    run("@locks.exclusive('ship')\ndef ship(): ...", **names)
    assert not caplog.text
    run("@locks.exclusive()\ndef ship(): ...", **names)
    assert "set `name`" in caplog.text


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

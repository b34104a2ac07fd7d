"""What happens to locks and log records when this process forks or ends.

- A thread passes the Rust runtime's log records and metrics on to Python. The first call to a store starts it.
- The child of a fork closes the lock files that it has inherited, and later starts its own thread. Python's hook
  reports the fork, or else a changed process id does.
- At the end, `_finish` releases all locks. It runs after the handlers of `atexit`, or as a finalizer in a forked child
  of `multiprocessing`, which skips those handlers.
"""

from __future__ import annotations

import _thread
import atexit
import contextlib
import inspect
import logging
import os
import sys
import threading
import traceback
from collections.abc import Callable
from contextvars import Context

from fencepost import _native, _os
from fencepost._masking import masked
from fencepost._runtime import metrics
from fencepost._runtime.logs import logger

_process_id = os.getpid()
_fork_guards_by_process: dict[int, threading.RLock] = {}
_has_called_store = False
_forwarder: threading.Thread | None = None
_has_multiprocessing_hook = False
_lock_directories: set[str] = set()

before_finish: list[Callable[[], None]] = []
"""The last steps that need the stores."""


def opens(client: _native.Client) -> None:
    """Note that this process opens a store."""
    if getattr(sys.modules.get("mod_wsgi"), "application_group", ""):
        logger.warning(
            "mod_wsgi runs this application in a sub-interpreter, where a reload or a stop may leave its locks held "
            "until they expire; set `WSGIApplicationGroup %{GLOBAL}`"
        )
    _lock_directories.update(os.path.realpath(directory) for directory in client.directories())


def forward_log() -> None:
    """Pass on the log records and metrics of the Rust runtime, which cannot call Python without the GIL."""
    global _forwarder, _has_called_store
    if os.getpid() != _process_id:
        _notice_fork()
    _has_called_store = True
    if _forwarder is not None:
        return
    # gevent and eventlet make a greenlet of each thread, and one that waited for records would block all others.
    if inspect.isbuiltin(_thread.start_new_thread):
        # A new thread can inherit the context, and would log every caller's records with the first one's tenant.
        _forwarder = threading.Thread(target=_forward, args=(True,), name="fencepost-log", daemon=True)
        try:
            return Context().run(_forwarder.start)
        except RuntimeError:  # Python starts no thread while it ends
            _forwarder = None
    _forward(wait=False)


def _forward(wait: bool) -> None:
    while any(fetched := _native.next_records(wait)):
        records, samples = fetched
        for series, value in samples:
            metrics.deliver(series, value)
        for level, name, message in records:
            logger = _nearest_logger(name)
            if logger.isEnabledFor(level):
                logger.handle(logger.makeRecord(name, level, __file__, 0, "%s", (masked(message),), None))


def _nearest_logger(name: str) -> logging.Logger:
    """The logger of this name, or of a parent. A new one would disturb a thread that goes through all loggers."""
    while name and not isinstance(logging.root.manager.loggerDict.get(name), logging.Logger):
        name = name.rpartition(".")[0]
    return logging.getLogger(name)


def _finish() -> None:
    """Release everything that this process holds."""
    _notice_fork()
    if not _has_called_store:
        return  # nothing was opened
    for step in before_finish:
        step()
    _native.close_all().wait()
    _native.end_log()
    if _forwarder is None:
        _forward(wait=False)
    else:
        _forwarder.join(1)


class _LastHandler:
    """Finishes when `atexit` drops its handlers. Until then, these may use locks or wait for threads that do."""

    is_due = False  # `atexit._clear()` also drops the handlers, but the process goes on

    def __call__(self) -> None:
        self.is_due = True

    def __del__(self) -> None:
        if self.is_due:
            _finish()


def _finish_after_threads() -> None:
    """Wait for the threads that may still work under a lock. `multiprocessing` does so only after its finalizers."""
    threading._shutdown()  # type: ignore[attr-defined]
    _finish()


def _finish_with_child(finish: Callable[[], None]) -> None:
    # The start method does not show how this process was started, since it can set another one for its own children.
    stack = traceback.walk_stack(sys._current_frames().get(threading.main_thread().ident or 0))
    callers = {frame.f_globals.get("__name__") for frame, _ in stack}
    if callers.isdisjoint({"multiprocessing.popen_fork", "multiprocessing.forkserver"}):
        return  # it was spawned, and ends with `atexit`
    # With a priority below 0, `multiprocessing` first waits for this child's workers. They may still use its locks.
    sys.modules["multiprocessing.util"].Finalize(None, finish, exitpriority=-1)


def _before_fork() -> None:
    global _has_multiprocessing_hook
    # `multiprocessing` ends its children without `atexit`, and has its own list of finalizers.
    util = sys.modules.get("multiprocessing.util")
    if util is not None and not _has_multiprocessing_hook:
        _has_multiprocessing_hook = True
        util.register_after_fork(_finish_after_threads, _finish_with_child)


def _on_import() -> None:
    """A child of `multiprocessing` may be the first to import this package."""
    _before_fork()  # a child of `forkserver` imports the script before it runs these hooks
    if "multiprocessing.util" in sys.modules and sys.modules["multiprocessing"].parent_process() is not None:
        _finish_with_child(_finish_after_threads)


def _in_child() -> None:
    _native.forked()
    _forget_parent()


def _notice_fork() -> None:
    """Detect a fork that has not run Python's hooks, as in uWSGI, and forget the parent's state."""
    if os.getpid() != _process_id:
        # No other thread may open a lock file while this one closes those of the parent.
        with _fork_guards_by_process.setdefault(os.getpid(), threading.RLock()):
            if os.getpid() != _process_id:
                _forget_parent()


def _forget_parent() -> None:
    global _process_id, _forwarder, _has_called_store
    _forwarder, _has_called_store = None, False
    # Otherwise the kernel would keep the parent's locks for this process, too.
    for descriptor in _os.descriptors_below(_lock_directories):
        with contextlib.suppress(OSError):
            os.close(descriptor)
    _process_id = os.getpid()


atexit.register(_LastHandler())
_os.register_at_fork(before=_before_fork, after_in_child=_in_child)
_on_import()

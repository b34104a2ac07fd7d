"""The recipes of docs/languages/python.md, with the packages that they are about."""

from __future__ import annotations

import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from datetime import datetime, timezone
from pathlib import Path

import pytest
from conftest import recipe, run

import fencepost


@pytest.fixture
def closed_port() -> Iterator[int]:
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield reserved.getsockname()[1]


def test_a_celery_task_runs_once_despite_a_kill_and_an_outage(
    redis_url: str, namespace: str, tmp_path: Path, closed_port: int
) -> None:
    (tmp_path / "shop.py").write_text(f"""
import celery.signals, fencepost, os, time
app = celery.Celery("shop", broker={redis_url + "/1"!r}, backend={redis_url + "/1"!r})
locks = reachable = fencepost.open({redis_url!r}, namespace={namespace!r})

def note(what):
    with open({str(tmp_path / "notes")!r}, "a") as notes:
        print(what, file=notes)

def send(order, idempotency_key):
    note(order)
    if order == 13 and not os.path.exists("killed"):
        open("killed", "w").close()
        os.kill(os.getpid(), 9)
    time.sleep(0.5)  # the other worker gets the same order meanwhile
    return {{"order": order, "by": os.getpid()}}

@celery.signals.task_prerun.connect
def cut_off_the_first_attempt(task, args, **_):
    global locks
    is_cut_off = args == [7] and not task.request.retries
    locks = fencepost.open("redis://127.0.0.1:{closed_port}", lazy=True) if is_cut_off else reachable

def remove_old_carts():
    note("carts")

{recipe("Run a Celery task once").replace("wait=10", "wait=3")}""")
    sys.path.insert(0, str(tmp_path))
    import shop  # type: ignore[import-not-found]

    words = [sys.executable, "-m", "celery", "-A", "shop", "worker", "--pool=prefork", "--concurrency=2", "-l", "error"]
    with open(tmp_path / "log", "w") as log:
        worker = subprocess.Popen(
            [*words, "--without-gossip", "--without-mingle"], cwd=tmp_path, stdout=log, stderr=log
        )
    try:
        mails = [shop.mail_invoice.delay(42) for _ in range(6)]
        cleanups = [shop.cleanup.delay() for _ in range(6)]
        first = mails[0].get(timeout=30)
        assert [mail.get(timeout=30) for mail in mails] == [first] * 6
        assert [cleanup.get(timeout=30) for cleanup in cleanups] == [None] * 6
        assert sorted((tmp_path / "notes").read_text().split()) == ["42", "carts"]
        assert first["by"] != worker.pid
        troubled = [shop.mail_invoice.delay(order) for order in (7, 13)]
        assert [mail.get(timeout=60)["order"] for mail in troubled] == [7, 13]
    finally:
        worker.terminate()
        worker.wait()
        shop.locks.close()
        sys.path.remove(str(tmp_path))


def test_an_apscheduler_job_runs_on_one_host(redis_url: str, namespace: str) -> None:
    from apscheduler.schedulers.background import BackgroundScheduler

    runs: list[str] = []
    hosts = [fencepost.open(redis_url, namespace=namespace) for _ in range(3)]
    schedulers = [BackgroundScheduler() for _ in hosts]
    for locks, scheduler in zip(hosts, schedulers):
        scheduler.start(paused=True)
        run(
            recipe("Run an APScheduler job on one host"),
            locks=locks,
            scheduler=scheduler,
            make_report=lambda: runs.append(""),
        )
        (job,) = scheduler.get_jobs()
        job.modify(next_run_time=datetime.now(timezone.utc))
    for scheduler in schedulers:
        scheduler.resume()
    for scheduler in schedulers:
        while scheduler.get_jobs()[0].next_run_time <= datetime.now(timezone.utc):
            time.sleep(0.01)
        scheduler.shutdown()  # waits for its jobs
    assert len(runs) == 1


def test_a_django_command_runs_alone(redis_locks: fencepost.Locks) -> None:
    import django
    from django.conf import settings
    from django.core.management import BaseCommand, CommandError, call_command

    if not settings.configured:
        settings.configure()
        django.setup()

    def reindex() -> None:
        with pytest.raises(CommandError, match="reindex is held by"):
            call_command(command)

    names = {"BaseCommand": BaseCommand, "CommandError": CommandError, "fencepost": fencepost, "locks": redis_locks}
    command = run(recipe("Run a Django command alone"), reindex=reindex, **names)["Command"]()
    call_command(command)

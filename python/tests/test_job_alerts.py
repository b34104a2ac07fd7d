"""A job of `schedule` raises the shipped alerts from its program's metrics, and runs again on request."""

from __future__ import annotations

import json
import os
import re
import select
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime, timedelta, timezone
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
FAILED = 'fencepost_job_failed{name="report"}'

PROGRAM = """
import sys, threading
from prometheus_client import generate_latest

url, schedule, outcome = sys.argv[1:]
exec(HOOK)

def work(_lease):
    if outcome == "fails":
        raise ValueError("no paper \\udc80")
    print(fencepost.current_tick().time.isoformat(), file=sys.stderr)

options = {"time_zone": "UTC", "keep_error": True, "on_error": lambda error: None}
threading.Thread(target=locks.schedule, args=("report", schedule, work), kwargs=options, daemon=True).start()
for _ in sys.stdin:
    print(repr(generate_latest().decode()), flush=True)
"""

Scrape = dict[str, str]


@contextmanager
def program(*arguments: str) -> Iterator[subprocess.Popen[str]]:
    """Start a program that exports its metrics by the manual's hook."""
    blocks = (ROOT / "docs/operations/monitoring.md").read_text().split("```python\n")
    hook = next(block for block in blocks if "on_metric(export)" in block).split("```")[0]
    source = f"HOOK = {hook!r}\n{PROGRAM}"
    pipe = subprocess.PIPE
    with subprocess.Popen(
        [sys.executable, "-c", source, *arguments], stdin=pipe, stdout=pipe, stderr=pipe, text=True
    ) as process:
        try:
            yield process
        finally:
            process.kill()


def scrape_until(host: subprocess.Popen[str], failed: str) -> Scrape:
    assert host.stdin
    assert host.stdout
    end = time.monotonic() + 90  # the client reads the store every 30 s
    while True:
        print(file=host.stdin, flush=True)
        text = host.stdout.readline().replace("\\n", "\n")
        scrape = dict(re.findall(r"^(fencepost_job\S+) (\S+)$", text, re.MULTILINE))
        if scrape.get(FAILED) == failed and any("jobs_readable" in series for series in scrape):
            return scrape
        assert time.monotonic() < end, text
        time.sleep(0.2)


@pytest.mark.skipif(not shutil.which("promtool"), reason="needs Prometheus")
def test_a_failed_job_alerts_across_a_restart_until_its_tick_has_run_again(tmp_path: Path) -> None:
    url = f"file:{tmp_path}/locks"
    tick = (datetime.now(timezone.utc) + timedelta(seconds=15)).replace(microsecond=0)
    schedule = f"{tick.second} {tick.minute} {tick.hour} * * *"

    def cli(*arguments: str) -> str:
        return subprocess.check_output([os.environ["FENCEPOST_COMMAND"], "--store", url, *arguments], text=True)

    with program(url, schedule, "fails") as broken:
        scrapes = [scrape_until(broken, "0.0"), scrape_until(broken, "1.0")]
    run = json.loads(cli("jobs", "--json", "report"))["runs"][0]
    assert (run["reason"], run["stderr"]) == ("the work failed with ValueError", "ValueError: no paper ?")

    with program(url, schedule, "succeeds") as fixed:
        scrapes.append(scrape_until(fixed, "1.0"))
        cli("rerun-job", "report")
        assert fixed.stderr
        assert select.select([fixed.stderr], [], [], 0)[0]
        assert fixed.stderr.readline().strip() == tick.isoformat()
        scrapes.append(scrape_until(fixed, "0.0"))
    assert_alerts(tmp_path, scrapes, [False, True, True, False])


def assert_alerts(folder: Path, scrapes: list[Scrape], fires: list[bool]) -> None:
    """Let each scrape stand for ten minutes, and check whether the shipped rules fire at their end."""
    names = {name for scrape in scrapes for name in scrape}
    series = [
        {"series": name, "values": " ".join(scrape.get(name, "_") for scrape in scrapes for _ in range(10))}
        for name in names
    ]
    alert = {"labels": 'ALERTS{alertname="FencepostJobFailed",alertstate="firing",name="report"}', "value": 1}
    checks = [
        {"expr": "ALERTS", "eval_time": f"{place * 10 + 9}m", "exp_samples": [alert] if does_fire else []}
        for place, does_fire in enumerate(fires)
    ]
    test = {"interval": "1m", "input_series": series, "promql_expr_test": checks}
    file = folder / "alerts.json"
    file.write_text(json.dumps({"rule_files": [str(ROOT / "packaging/prometheus/jobs.yml")], "tests": [test]}))
    tested = subprocess.run(["promtool", "test", "rules", file], capture_output=True, text=True, check=False)
    assert tested.returncode == 0, tested.stderr

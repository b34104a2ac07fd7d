"""The hook for metrics, and the manual's recipe for Prometheus."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from conftest import Program, recipe, run, until
from prometheus_client import REGISTRY

import fencepost


@pytest.fixture(autouse=True)
def no_hook_afterwards() -> Iterator[None]:
    yield
    fencepost.on_metric(None)


def test_the_recipe_shows_prometheus_a_wait_behind_a_holder(redis_url: str, namespace: str) -> None:
    locks = run(recipe("Python", "operations/monitoring.md"), url=redis_url)["locks"]

    def shows(name: str, value: float, **labels: str) -> None:
        until(lambda: REGISTRY.get_sample_value(name, {"store": "Redis", "group": "orders/", **labels}) == value)

    name = f"orders/{namespace}"
    with locks.lock(name):
        shows("fencepost_holders", 1)
        other = fencepost.open(redis_url, metric_groups=["orders/"])
        with pytest.raises(fencepost.Busy):
            other.lock(name, wait=2).acquire()
        other.close()
        shows("fencepost_waits_total", 1, outcome="gave_up")
        shows("fencepost_waiters", 0)
    shows("fencepost_holders", 0)
    shows("fencepost_held_seconds_bucket", 1, le="+Inf")
    assert fencepost.metrics()['fencepost_holders{store="Redis",group="orders/"}'] == 0
    locks.close()


def test_a_failing_hook_is_logged_once_and_gets_later_events(
    redis_locks: fencepost.Locks, caplog: pytest.LogCaptureFixture
) -> None:
    names: list[str] = []

    def fail(event: fencepost.MetricEvent) -> None:
        names.append(event.name)
        raise RuntimeError

    fencepost.on_metric(fail)
    with redis_locks.lock("a"):
        pass
    until(lambda: "fencepost_held_seconds" in names)
    assert caplog.text.count("the hook of `on_metric` has failed") == 1


def test_the_child_of_a_fork_calls_the_hook_with_its_own_gauges(program: Program) -> None:
    text = """
        import os, sys
        def show(event):
            if os.getpid() != parent and event.name == "fencepost_holders":
                print(event.value, flush=True)
        parent = os.getpid()
        fencepost.on_metric(show)
        held = locks.lock("parent").acquire()
        if os.fork() == 0:
            with locks.lock("child"):
                pass
            sys.exit()
        os.wait()
    """
    printed, errors = program(text).communicate(timeout=60)
    assert printed.split() == ["1.0", "0.0"], errors


def test_one_text_is_no_list_of_groups() -> None:
    with pytest.raises(TypeError):
        fencepost.open("memory:groups", metric_groups="orders/")


def test_a_candidate_reports_whether_it_leads(redis_locks: fencepost.Locks) -> None:
    def series(name: str) -> float:
        return fencepost.metrics()[f'fencepost_election_{name}{{election="metered"}}']

    with redis_locks.election("metered").campaign():
        assert series("leading") == 1
        assert series("won_timestamp_seconds") > 0
    until(lambda: series("leading") == 0)

"""The examples of docs/languages/temporal.md, on a development server of Temporal."""

from __future__ import annotations

import asyncio
import os
import shutil
import signal
import socket
import subprocess
import sys
import textwrap
import time
from collections.abc import Awaitable, Callable, Iterator
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
from conftest import examples, recipe
from temporalio import activity, workflow
from temporalio.client import Client, WorkflowFailureError
from temporalio.common import WorkflowIDConflictPolicy
from temporalio.exceptions import WorkflowAlreadyStartedError
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

import fencepost
from lease import Shipping
from mutex import Grant, Lock, Mutex, Request, Visit, ask
from only_one import Report
from orders import Orders

pytestmark = pytest.mark.needs("Temporal")

ROOT = Path(__file__).parents[2]
PAGE = "languages/temporal.md"
EXAMPLES = ROOT / "python/examples/temporal"


@pytest.fixture(scope="module")
def address() -> Iterator[str]:
    program = shutil.which("temporal")
    if program is None:
        pytest.fail("the program `temporal` is missing; docs/languages/temporal.md says how to install it")
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    words = [program, "server", "start-dev", "--headless", "--ip", "127.0.0.1", "--port", str(port)]
    # So that a mutex soon goes on in another run.
    words += ["--log-level", "error", "--dynamic-config-value", "limit.historyCount.suggestContinueAsNew=40"]
    server = subprocess.Popen(words, stdout=subprocess.DEVNULL)
    address = f"127.0.0.1:{port}"
    while subprocess.run(
        [program, "operator", "cluster", "health", "--address", address], capture_output=True
    ).returncode:
        assert server.poll() is None, "the server has ended"
        time.sleep(0.1)
    yield address
    server.terminate()
    server.wait()


def test_the_examples_print_what_the_page_shows(address: str, redis_url: str) -> None:
    shown = [text.removeprefix("$ python ").split("\n", 1) for _, text in examples(PAGE, "text")]
    programs = ["lease.py", "mutex.py", "only_one.py", "pause.py"]
    assert sorted(file for file, _ in shown) == [str((EXAMPLES / name).relative_to(ROOT)) for name in programs]
    settings = {**os.environ, "TEMPORAL_ADDRESS": address, "FENCEPOST_STORE": f"{redis_url}?fence=clock"}
    started = [
        (output, subprocess.Popen([sys.executable, ROOT / file], env=settings, stdout=subprocess.PIPE, text=True))
        for file, output in shown
    ]
    for output, program in started:
        assert program.communicate(timeout=120)[0] == output
        assert program.returncode == 0


def test_the_code_on_the_page_is_that_of_the_examples() -> None:
    source = "".join(file.read_text() for file in EXAMPLES.glob("*.py"))
    for line in "".join(code for _, code in examples(PAGE)).splitlines():
        assert line.strip() in source


def test_what_advise_prints_starts_one_run(address: str, capsys: pytest.CaptureFixture[str]) -> None:
    advice = recipe("Workflow id", "reference/advice.md")

    async def work(client: Client) -> None:
        names: dict[str, Any] = {
            "client": client,
            "Report": Report,
            "day": "Monday",
            "WorkflowAlreadyStartedError": WorkflowAlreadyStartedError,
        }
        exec(f"async def start():\n{textwrap.indent(advice, '    ')}", names)
        for _ in range(2):
            await names["start"]()

    run(address, work, workflows=[Report])
    assert capsys.readouterr().out == "it runs already\n"


def run(address: str, work: Callable[[Client], Awaitable[None]], **worker: Any) -> None:
    """Does some work beside a worker for the task queue `tests`."""

    async def beside() -> None:
        client = await Client.connect(address)
        async with Worker(client, task_queue="tests", workflow_runner=UnsandboxedWorkflowRunner(), **worker):
            await asyncio.wait_for(work(client), 60)

    asyncio.run(beside())


@workflow.defn
class Listener:
    """A workflow that hears of grants."""

    def __init__(self) -> None:
        self.fences: list[int] = []

    @workflow.run
    async def run(self, request: str) -> None:
        workflow.set_signal_handler(request, self.granted)
        await workflow.wait_condition(lambda: False)

    def granted(self, grant: Grant) -> None:
        self.fences.append(grant.fence)

    @workflow.query
    def heard(self) -> int:
        return len(self.fences)


def test_a_repeated_request_is_granted_once(address: str) -> None:
    async def work(client: Client) -> None:
        listener = await client.start_workflow(Listener.run, "once", id="listener", task_queue="tests")
        mutex = await client.start_workflow(Mutex.run, None, id="mutex/repeats", task_queue="tests")
        request = Request("once", "listener", str(listener.first_execution_run_id), limit=60)
        for _ in range(3):
            await mutex.signal(Mutex.request, request)
        assert (await mutex.query(Mutex.state)).workflows() == ["listener"]
        await mutex.signal(Mutex.release, "once")
        await mutex.signal(Mutex.request, request)  # late, by a slow network
        assert (await mutex.query(Mutex.state)).workflows() == []
        assert await listener.query(Listener.heard) == 1

    run(address, work, workflows=[Mutex, Listener])


def test_cancelled_workflows_leave_the_mutex(address: str) -> None:
    async def work(client: Client) -> None:
        anew = WorkflowIDConflictPolicy.TERMINATE_EXISTING  # the example left one
        mutex = await client.start_workflow(
            Mutex.run, None, id="mutex/demo", task_queue="tests", id_conflict_policy=anew
        )

        async def until(workflows: list[str]) -> None:
            while (await mutex.query(Mutex.state)).workflows() != workflows:  # noqa: ASYNC110
                await asyncio.sleep(0.01)

        holder = await client.start_workflow(Visit.run, 60, id="holder", task_queue="tests")
        await until(["holder"])
        waiter = await client.start_workflow(Visit.run, 60, id="waiter", task_queue="tests")
        await until(["holder", "waiter"])
        await waiter.cancel()
        await until(["holder"])
        await holder.cancel()
        await until([])
        assert await client.execute_workflow(Visit.run, 0, id="next", task_queue="tests")

    run(address, work, workflows=[Mutex, Visit], activities=[ask])


@workflow.defn
class Visits:
    """Takes the lock several times. Returns the fence, the start and the end of each visit."""

    @workflow.run
    async def run(self, times: int) -> list[tuple[int, float, float]]:
        visits, lock = [], Lock("visits", limit=timedelta(seconds=30))
        for _ in range(times):
            async with lock as grant:
                start = workflow.time()
                await workflow.sleep(0.5)
                visits.append((grant.fence, start, workflow.time()))
        return visits


def test_a_mutex_goes_on_in_new_runs_with_one_holder_and_rising_fences(address: str) -> None:
    async def work(client: Client) -> None:
        mutex = await client.start_workflow(Mutex.run, None, id="mutex/visits", task_queue="tests")
        visits = (client.execute_workflow(Visits.run, 2, id=f"visits/{n}", task_queue="tests") for n in range(3))
        results = await asyncio.gather(*visits)
        assert all(own == sorted(own) for own in results)
        fences, starts, ends = zip(*sorted(visit for own in results for visit in own))
        assert fences == tuple(range(fences[0], fences[0] + 6))
        assert all(end <= start for end, start in zip(ends, starts[1:])), "two visits overlap"
        assert (await client.get_workflow_handle("mutex/visits").describe()).run_id != mutex.first_execution_run_id

    # Without a cache, each step replays the history.
    run(
        address,
        work,
        workflows=[Mutex, Visits],
        activities=[ask],
        max_cached_workflows=0,
        max_concurrent_workflow_tasks=1,
    )


@workflow.defn
class ShipSoon:
    """Ships an order, and notices soon that its activity has died."""

    @workflow.run
    async def run(self, limit: float) -> str:
        return await workflow.execute_activity_method(
            Shipping.ship,
            1,
            task_queue="shipping",
            start_to_close_timeout=timedelta(seconds=limit),
            heartbeat_timeout=timedelta(seconds=1),
        )


@pytest.mark.parametrize("end", ["cancelled", "timed out"])
def test_an_activity_ends_before_its_lease_passes_on(address: str, redis_url: str, namespace: str, end: str) -> None:
    ends: list[str] = []

    async def buy_label(order: int) -> str:
        ends.append("begins")
        await activity.wait_for_cancelled()
        await asyncio.sleep(0.2)  # `once` lets a purchase finish, so that a retry doesn't repeat it
        ends.append("ends")
        return "a label"

    async def work(client: Client) -> None:
        locks = await fencepost.aio.open(f"{redis_url}?fence=clock", namespace=namespace, fenced=True)
        shipping = Shipping(locks, Orders(":memory:"), buy_label)
        limit = 60 if end == "cancelled" else 2
        ship = await client.start_workflow(ShipSoon.run, limit, id=end, task_queue="tests")
        async with Worker(client, task_queue="shipping", activities=[shipping.ship]):
            while not ends:  # noqa: ASYNC110
                await asyncio.sleep(0.01)
            if end == "cancelled":
                await ship.cancel()
            async with locks.lock("orders/1"):
                ends.append("next holder")
            if end == "cancelled":
                with pytest.raises(WorkflowFailureError):
                    await ship.result()
            else:
                assert await ship.result() == "shipped with a label"

    run(address, work, workflows=[ShipSoon])
    assert ends == ["begins", "ends", "next holder"]


# A worker that dies after it has bought a label, and before it writes that the order is shipped.
DYING = """
import asyncio, os, signal, sys
import fencepost
from lease import Shipping
from only_one import Report
from orders import Orders
from temporalio.client import Client
from temporalio.worker import Worker

class Deadly(Orders):
    def change(self, order, fence, state=None):
        if state:
            os.kill(os.getpid(), signal.SIGKILL)
        return super().change(order, fence)

async def buy_label(order):
    return "the first label"

async def main(address, folder):
    locks = await fencepost.aio.open(f"file:{folder}/locks", fenced=True)
    shipping = Shipping(locks, Deadly(f"{folder}/orders"), buy_label)
    await Worker(await Client.connect(address), task_queue="shipping", activities=[shipping.ship]).run()

asyncio.run(main(*sys.argv[1:]))
"""


def test_a_retry_after_a_killed_worker_buys_no_second_label(address: str, tmp_path: Path) -> None:
    async def buy_label(order: int) -> str:
        return "a second label"

    async def work(client: Client) -> None:
        ship = await client.start_workflow(ShipSoon.run, 60, id="killed", task_queue="tests")
        words = [sys.executable, "-c", DYING, address, str(tmp_path)]
        died = await asyncio.to_thread(
            subprocess.run, words, env={**os.environ, "PYTHONPATH": f"{EXAMPLES}:{ROOT}/python"}
        )
        assert died.returncode == -signal.SIGKILL
        locks = await fencepost.aio.open(f"file:{tmp_path}/locks", fenced=True)
        shipping = Shipping(locks, Orders(f"{tmp_path}/orders"), buy_label)
        async with Worker(client, task_queue="shipping", activities=[shipping.ship]):
            assert await ship.result() == "shipped with the first label"

    run(address, work, workflows=[ShipSoon])


UNDER_MUTEX = recipe("The mutex workflow", PAGE)


@workflow.defn
class ShipUnderMutex:
    """Runs the code of the page, with so many seconds for each of its minutes."""

    @workflow.run
    async def run(self, minute: float) -> None:
        names: dict[str, Any] = {"Lock": Lock, "workflow": workflow, "ship": "ship"}
        names["timedelta"] = lambda minutes: timedelta(seconds=minutes * minute)
        elsewhere = UNDER_MUTEX.replace("args=", "task_queue=workflow.info().workflow_id, args=")
        exec(f"async def run():\n{textwrap.indent(elsewhere, '    ')}", names)
        await names["run"]()


DYING_IN_SHIP = """
import asyncio, os, signal, sys
from temporalio import activity, client, worker

@activity.defn
async def ship(order: int, fence: int) -> None:
    os.kill(os.getpid(), signal.SIGKILL)

async def main():
    await worker.Worker(await client.Client.connect(sys.argv[1]), task_queue="crash", activities=[ship]).run()

asyncio.run(main())
"""


def test_the_holder_of_the_mutex_survives_a_killed_worker(address: str) -> None:
    @activity.defn
    async def ship(order: int, fence: int) -> None:
        assert activity.info().attempt > 1

    async def work(client: Client) -> None:
        holder = await client.start_workflow(ShipUnderMutex.run, 8, id="crash", task_queue="tests")
        died = await asyncio.to_thread(subprocess.run, [sys.executable, "-c", DYING_IN_SHIP, address])
        assert died.returncode == -signal.SIGKILL
        async with Worker(client, task_queue="crash", activities=[ship]):
            await holder.result()

    run(address, work, workflows=[Mutex, ShipUnderMutex], activities=[ask])


def test_a_cancelled_holder_keeps_the_mutex_until_its_activity_ends(address: str) -> None:
    steps: list[str] = []

    async def work(client: Client) -> None:
        @activity.defn
        async def ship(order: int, fence: int) -> None:
            steps.append("begins")
            if len(steps) == 1:
                await client.get_workflow_handle("first").cancel()
                await asyncio.sleep(3)
            steps.append("ends")

        async with (
            Worker(client, task_queue="first", activities=[ship]),
            Worker(client, task_queue="second", activities=[ship]),
        ):
            await client.start_workflow(ShipUnderMutex.run, 60, id="first", task_queue="tests")
            while not steps:  # noqa: ASYNC110
                await asyncio.sleep(0.01)
            await client.execute_workflow(ShipUnderMutex.run, 60, id="second", task_queue="tests")

    run(address, work, workflows=[Mutex, ShipUnderMutex], activities=[ask])
    assert steps == ["begins", "ends"] * 2

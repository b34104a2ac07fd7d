"""Leader election and logins on a real API server."""

from __future__ import annotations

import contextlib
import json
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from conftest import Server

import fencepost

pytestmark = pytest.mark.needs("Kubernetes")


@pytest.fixture(scope="module")
def server() -> Iterator[Server]:
    started = Server("kubernetes")
    yield started
    started.end()


def test_a_second_client_sees_the_leader_and_leads_next(server: Server) -> None:
    with contextlib.ExitStack() as ends:
        first = ends.enter_context(contextlib.closing(fencepost.open(server.url)))
        second = ends.enter_context(contextlib.closing(fencepost.open(server.url)))
        with first.election("importer").campaign("first") as leadership:
            term = leadership.term
            assert [len(state.holders) for state in second.states()] == [1]
            with pytest.raises(fencepost.Busy), second.election("importer").campaign("second", wait=0):
                pass
        with second.election("importer").campaign("second") as leadership:
            assert leadership.term > term


@pytest.mark.parametrize("sigchld", ["SIG_DFL", "SIG_IGN"])
def test_a_plugin_beside_the_kubeconfig_logs_in(server: Server, tmp_path: Path, sigchld: str) -> None:
    [path] = re.findall("kubeconfig=([^&]+)", server.url)
    kubeconfig = Path(path).read_text()
    [token] = re.findall("token: ([^}]+)", kubeconfig)
    (tmp_path / "credential").write_text(json.dumps({"status": {"token": token}}))
    (tmp_path / "plugin").symlink_to("/bin/sh")
    plugin = f"token: '', exec: {{command: ./plugin, args: [-c, 'exec cat {tmp_path}/credential']}}"
    (tmp_path / "config").write_text(kubeconfig.replace(f"token: {token}", plugin))
    program = (
        f"import fencepost, signal, sys; signal.signal(signal.SIGCHLD, signal.{sigchld})\n"
        "with fencepost.open(sys.argv[1]).lock('plugin'): pass"
    )
    url = server.url.replace(path, str(tmp_path / "config")) + "&timeout=20s"
    subprocess.run([sys.executable, "-c", program, url], check=True, timeout=120)

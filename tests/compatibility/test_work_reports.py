"""A busy server reports its work to a client of the other release, and answers all its calls."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from quorumkit import free_ports
from tests.compatibility.busy_counter import CALLS
from tests.compatibility.releases import NEW

PROGRAM = Path(__file__).with_name("busy_counter.py")


@pytest.mark.long
@pytest.mark.parametrize("upgraded", ["server", "client"])
def test_a_busy_server_works_with_a_client_of_the_other_release(old, upgraded, tmp_path):
    server, client = (NEW, old) if upgraded == "server" else (old, NEW)
    command = [sys.executable, str(PROGRAM), f"127.0.0.1:{free_ports(1)[0]}"]
    with subprocess.Popen([*command, tmp_path / "data"], env=server.environment) as process:
        try:
            output = subprocess.check_output(command, env=client.environment, timeout=100)
        finally:
            process.kill()
    assert output.decode().split() == [str(CALLS)] * 2

"""A program that only connects does not pay for an agent."""

from __future__ import annotations

import subprocess
import sys

import pytest

NOT_FOR_CLIENTS = ("catalog._agent", "catalog._cluster.rpc.serving", "rumor._core", "rumor._trio")


@pytest.mark.parametrize("module", ["catalog", "catalog.aio", "catalog.blocking"])
def test_connect_loads_no_agent_no_gossip_and_no_rpc_server(module):
    """The import contracts cannot see what a public module loads on first use."""
    program = f"import sys; from {module} import connect; print(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-c", program], text=True).split()

    assert [] == [name for name in loaded if name.startswith(NOT_FOR_CLIENTS)]

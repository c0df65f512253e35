"""The servers call a server in bootstrap mode that might start a second cluster."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest
import trio

from catalog._cluster.bootstrap import BootstrapState
from catalog._cluster.bootstrap_task import CONTACT_INTERVAL_SECONDS, contact_bootstrap_servers
from catalog._cluster.data_directory import DataDirectory


@pytest.mark.parametrize(
    ("alive", "agreed", "silent", "is_called"),
    [
        (False, True, (), True),
        (True, False, (), True),
        (True, True, ("a",), True),
        (True, True, (), False),
    ],
    ids=["failed", "back with an empty disk", "silent", "in the cluster"],
)
async def test_a_server_in_bootstrap_mode_is_contacted_until_it_joins_raft(
    autojump_clock, alive, agreed, silent, is_called
):
    """A wiped server refutes its failure when one datagram arrives, which names no other member."""
    calls = []

    async def rejoin(members):
        calls.append(members)

    metadata = SimpleNamespace(bootstrap_expect=1, in_raft=agreed)
    initial_voter = SimpleNamespace(address=("a", 1), alive=alive, metadata=metadata)
    gossip: Any = SimpleNamespace(name="b", rejoin=rejoin)
    agents: Any = SimpleNamespace(
        present={"a": initial_voter}, me=SimpleNamespace(alive=True), wait_change=trio.sleep_forever
    )
    agents.known = agents.present
    agents.servers = {"a": initial_voter.address} if alive else {}
    server: Any = SimpleNamespace(
        statistics=lambda: SimpleNamespace(silent=silent, searching=False)
    )
    with trio.move_on_after(1.5 * CONTACT_INTERVAL_SECONDS):
        await contact_bootstrap_servers(
            gossip, agents, DataDirectory(None, BootstrapState("b", "c")), server
        )

    assert ([{"a": ("a", 1)}] * 2 if is_called else []) == calls

"""A forked child does not keep an agent's connections open, which would hide the agent's crash."""

from __future__ import annotations

import multiprocessing
import os
import signal
from typing import Any

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

import rumor
from catalog import AgentConfig, BaseRegistry, open_catalog
from quorumkit._net.addresses import parse_address

AGENTS: dict[str, Any] = {
    "rumor": lambda: rumor.open_agent("ann"),
    "catalog": lambda: open_catalog(AgentConfig.dev(bind="127.0.0.1:0"), BaseRegistry()),
}


@pytest.mark.skipif(not hasattr(os, "fork"), reason="it needs fork")
@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
@pytest.mark.parametrize("kind", AGENTS)
async def test_a_worker_does_not_inherit_a_connection_that_has_sent_nothing_yet(kind):
    """A monitor dials a newcomer just when that is likely to start its workers."""
    worker = multiprocessing.get_context("fork").Process(target=signal.pause, daemon=True)
    async with AGENTS[kind]() as agent:
        address = agent.address if kind == "rumor" else parse_address(agent.address)
        monitor = await trio.open_tcp_stream(*address)
        await wait_all_tasks_blocked(0.01)
        worker.start()
    try:
        async with monitor:
            with trio.fail_after(20):
                assert b"" == await monitor.receive_some()
    finally:
        worker.kill()
        worker.join()

"""The registry drops a crashed embedded agent at once, and lets one with a data_dir restart."""

from __future__ import annotations

import pytest
import trio
from attrs import evolve

import rumor
from catalog import Service
from catalog.testing import open_cluster


@pytest.mark.parametrize("replication", ["raft", "gossip"])
async def test_the_instances_of_a_crashed_agent_leave_within_a_second(autojump_clock, replication):
    """Gossip has its default settings, and the agent has no `data_dir`."""
    async with open_cluster(
        configure=lambda config: evolve(config, gossip=rumor.Config())
    ) as cluster:
        await cluster.nodes["c1"].register(Service("web", replication=replication))
        await trio.sleep(5)
        assert (await cluster.nodes["s1"].lookup("web")).instances
        await cluster.crash("c1")
        await trio.sleep(1)
        assert not (await cluster.nodes["s1"].lookup("web")).instances


@pytest.mark.long
async def test_a_rolling_restart_of_20_agents_loses_no_lock(agents, eventually):
    """Four at a time stay down until their predecessor, which crashed too, is reported."""
    gossip = rumor.Config(suspicion_multiplier=100)  # only crash detection can report a failure
    server = await agents.start_server("s", bootstrap_expect=1, gossip=gossip)
    settings = {"join": [server.address], "gossip": gossip}
    addresses, sessions = {}, {}
    for name in (f"n{number:02}-durable" for number in range(20)):
        agent = await agents.start(name, data_dir=agents.directory / name, **settings)
        await agent.register(Service("db"))
        addresses[name], sessions[name] = agent.address, await agent.create_session(name)
        assert await agent.acquire(name, sessions[name])

    async def is_reported() -> bool:
        return not (await server.lookup("web")).instances

    for first in range(0, 20, 4):
        batch = list(addresses)[first : first + 4]
        neighbour = batch[0].removesuffix("-durable")
        embedded = await agents.start(neighbour, **settings)
        await embedded.register(Service("web"))
        with trio.move_on_after(3):  # wait for its monitors
            while embedded.node.gossip.statistics().streams_served < 3:  # noqa: ASYNC110
                await trio.sleep(0.02)
        for name in (*batch, neighbour):
            await agents.crash(name)
        await eventually(is_reported)
        for name in batch:
            data_dir = agents.directory / name
            await agents.start(name, bind=addresses[name], data_dir=data_dir, **settings)

    assert {name: (await server.get(name)).session for name in sessions} == sessions

"""A newcomer announces itself, and does not repeat what the cluster has just told it."""

from __future__ import annotations

from functools import partial
from random import Random
from typing import Any

import pytest
import trio

from tests.rumor.trio.recording_cluster import open_cluster

META = {"about": "x" * 400}


@pytest.mark.parametrize("seeds", [1, 3, 0])
async def test_a_joining_member_does_not_regossip_its_initial_state(autojump_clock, seeds):
    """The member is restarted, so without seeds the others bring it the list."""
    async with open_cluster() as cluster:
        *members, last = await cluster.boot(12, meta=META)
        for member in members:
            await member.agent.broadcast("deploy", bytes(400))
            await member.agent.publish("shard", b"ready")
        await trio.sleep(15)
        await cluster.kill(last)
        await trio.sleep(5)
        newcomer = await cluster.start(
            11, join=[member.agent.address for member in members[:seeds]]
        )
        await trio.sleep(15)

        assert all(len(member.agent.living()) == 12 for member in (*members, newcomer))
        assert (newcomer.account, len(newcomer.agent.records())) == ((11, 0), 11)
        assert newcomer.agent.statistics().bytes_sent < 5_000


async def test_alive_messages_that_precede_the_initial_sync_are_not_gossiped(
    autojump_clock, tmp_path
):
    """With a snapshot, the first request of a restarted member already refutes its death."""
    snapshot = tmp_path / "members"
    async with open_cluster() as cluster:
        await cluster.boot(11, meta=META)
        last = await cluster.start(11, snapshot=snapshot)
        await trio.sleep(5)
        await cluster.kill(last)
        await trio.sleep(5)

        async def open_slow_port(bind, *, listener):
            port: Any = await cluster.network.open_port(bind, listener=listener)
            dial = port.dial

            async def dial_slow_stream(to):
                stream = await dial(to)
                stream.receive_stream.receive_some_hook = partial(trio.sleep, 0.01)
                return stream

            port.dial = dial_slow_stream
            return port

        newcomer = await cluster.start(
            11, open_port=open_slow_port, random=Random(99), snapshot=snapshot
        )
        await trio.sleep(15)

        assert len(newcomer.agent.living()) == 12
        assert newcomer.agent.statistics().bytes_sent < 5_000


async def test_newcomers_that_met_each_other_first_do_not_gossip_the_list(autojump_clock):
    """All members still learn of each other at once."""
    async with open_cluster() as cluster:
        members = await cluster.boot(12, meta=META)
        group = [await cluster.start(number, join=["10.0.0.13:7946"]) for number in (12, 13, 14)]
        await group[0].agent.join([members[0].agent.address])
        await trio.sleep(0.3)
        assert all(len(member.agent.living()) == 15 for member in (*members, *group))
        await trio.sleep(15)
        assert all(member.agent.statistics().bytes_sent < 5_000 for member in group)


async def test_a_newcomer_merges_the_clusters_of_its_seeds_at_once(autojump_clock):
    """Although it does not gossip its first list, both sides learn of each other."""
    async with open_cluster() as cluster:
        members = await cluster.boot(4)
        members += [await cluster.start(number, join=["10.0.0.5:7946"]) for number in range(4, 8)]
        await trio.sleep(15)
        await cluster.start(8, join=["10.0.0.1:7946", "10.0.0.5:7946"])
        await trio.sleep(0.3)

        assert [len(member.agent.living()) for member in members] == [9] * 8

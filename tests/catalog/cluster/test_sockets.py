"""The port of a server tells whether a former cluster may be calling."""

from __future__ import annotations

import pytest
import trio

import quorum
from catalog import AgentConfig
from catalog._cluster.sockets import open_network
from quorum.net._tcp import MAGIC
from tests.catalog.cluster.test_open_replica import free_address


@pytest.mark.parametrize(("has_disk", "has_port"), [(False, True), (True, False)])
async def test_no_inbound_join_is_expected_without_a_disk_or_a_fixed_port(
    tmp_path, has_disk, has_port
):
    """Such a server starts without any wait."""
    bind, directory = free_address() if has_port else "127.0.0.1:0", tmp_path if has_disk else None
    config = AgentConfig("a", server=True, bootstrap_expect=1, bind=bind, data_dir=directory)
    async with open_network(config, None) as network, network.open_gossip("a"):
        assert not network.awaits_former_cluster


async def test_an_inbound_raft_connection_extends_the_wait_before_bootstrap(tmp_path, eventually):
    """Gossip may need longer to find the caller. A foreign peer causes only a bounded delay."""
    raft = quorum.Config(election_timeout=0.1, heartbeat=0.02)
    config = AgentConfig(
        "a", server=True, bootstrap_expect=1, bind=free_address(), data_dir=tmp_path, raft=raft
    )
    async with open_network(config, None) as network, network.open_gossip("a"):

        async def awaits_former_cluster(expected: bool) -> bool:
            return expected == network.awaits_former_cluster

        await eventually(lambda: awaits_former_cluster(False))
        async with await trio.open_tcp_stream(*network.address) as stream:
            await stream.send_all(MAGIC)
            await eventually(lambda: awaits_former_cluster(True))
            await eventually(lambda: awaits_former_cluster(False))
            assert network.listener.held

"""Tests of the driver on a real disk: a cluster whose servers keep journals."""

from __future__ import annotations

import pytest
import trio

from quorum._config import tuned
from quorum.errors import StorageError
from quorum.lowlevel import JournalStorage, MemoryNetwork, open_server


@pytest.mark.long
@pytest.mark.parametrize("in_thread", [True, False])
async def test_servers_recover_from_their_journals(real_cluster, tmp_path, in_thread):
    """Stop all, start all: what was acknowledged is there, from log and from snapshots."""
    cluster = real_cluster
    cluster.config = tuned(cluster.config, snapshot_entries=20, tail_entries=5)
    cluster.make_storage = lambda name: JournalStorage(
        tmp_path / name,
        name=name,
        cluster="test",
        members=cluster.members,
        in_thread=in_thread,
    )
    expected = []
    with trio.fail_after(30):
        for incarnation in range(3):
            await cluster.start()
            leader = await cluster.leader()
            for number in range(15):
                command = b"%d of incarnation %d" % (number, incarnation)
                await leader.propose(command)
                expected.append(command)
            assert expected == await cluster.agree()
            for name in tuple(cluster.servers):
                await cluster.stop(name)


async def test_a_directory_in_use_stops_the_second_server_only(real_cluster, machine, tmp_path):
    """Its error comes out of `open_server`; the first server continues."""
    cluster = real_cluster
    cluster.make_storage = lambda _: JournalStorage(
        tmp_path, name="ann", cluster="test", members=cluster.members
    )
    await cluster.start("ann")
    links, storage = MemoryNetwork().link("ann"), cluster.make_storage("ann")
    with pytest.raises(StorageError, match="in use"):
        async with open_server("ann", machine, storage=storage, links=links):
            pytest.fail("the server was opened")
    assert {"ann"} == set(cluster.servers)

"""A restore revives no node, and one that is abandoned leaves nothing behind."""

from __future__ import annotations

from hashlib import sha256

import pytest
import trio

from catalog import STANDARD, Indeterminate, Service, Unavailable
from catalog.cluster import backup_file
from catalog.registry.services.checks import Status
from catalog.features.services.commands import RegisterService
from catalog.features.services.table import SERVICE_TABLE
from catalog.store.restore import ABANDONED_SECONDS, PENDING_RESTORE, SNAPSHOT_CHUNK_BYTES
from catalog.store.snapshot_requests import OpenSnapshot, RestoreChunk
from catalog.testing import open_cluster


async def backup_with_a_client() -> bytes:
    """Return the backup of a cluster with the healthy nodes s1 and c1."""
    async with open_cluster(*STANDARD, servers=1) as cluster:
        await trio.sleep(3)
        server = cluster.nodes["s1"].server
        await server.do(RegisterService("c1", Service("web")))
        return b"".join(server.db.backup())


async def test_a_restored_node_is_critical_until_gossip_knows_it(autojump_clock):
    """That holds also in the first minute of a new cluster, in which no node is removed."""
    backup = await backup_with_a_client()
    async with open_cluster(*STANDARD, servers=1, clients=0) as cluster:
        node = cluster.nodes["s1"]

        def health() -> dict[str, Status]:
            views = node.server.db[SERVICE_TABLE].nodes()
            return {view.node.name: view.health.status for view in views}

        assert (await node.ask(RestoreChunk("a", 0, backup, sha256(backup).digest()))).ok
        await trio.sleep(1)
        assert {"s1": Status.PASSING, "c1": Status.CRITICAL} == health()

        await cluster.start("c1")
        await trio.sleep(3)
        assert {"s1": Status.PASSING, "c1": Status.PASSING} == health()


@pytest.mark.long
async def test_an_abandoned_restore_leaves_nothing_behind(autojump_clock):
    """Its chunks are in no backup, and expire on all servers although nothing else is written."""
    backup = await backup_with_a_client()
    async with open_cluster(*STANDARD, clients=0) as cluster:
        node = await cluster.leader()
        await trio.sleep(3)
        before = (await node.ask(OpenSnapshot())).size

        assert (await node.ask(RestoreChunk("a", 0, backup[:-1]))).ok
        assert (await node.ask(OpenSnapshot())).size < before + 20
        await trio.sleep(ABANDONED_SECONDS - 1)
        assert all(server.db[PENDING_RESTORE].chunks for server in cluster.servers)
        await trio.sleep(3)
        assert not any(server.db[PENDING_RESTORE].chunks for server in cluster.servers)


async def test_only_the_last_chunk_leaves_a_restore_in_doubt():
    """If an earlier one gets no answer, the caller learns that nothing has changed."""

    async def ask(_request):
        raise Indeterminate("no answer")

    with pytest.raises(Unavailable, match="was not acknowledged: begin again"):
        await backup_file.restore(ask, bytes(SNAPSHOT_CHUNK_BYTES + 1))
    with pytest.raises(Indeterminate):
        await backup_file.restore(ask, bytes(SNAPSHOT_CHUNK_BYTES))

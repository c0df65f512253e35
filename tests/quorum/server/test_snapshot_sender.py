"""A leader retries the same snapshot while that helps, and closes it when it does not."""

from __future__ import annotations

from contextlib import asynccontextmanager, suppress
from math import inf

import pytest
import trio
from trio.testing import memory_stream_pair

from quorum import Config
from quorum._server import snapshot_sender
from quorum.errors import ProtocolError
from quorum.health import check
from quorum.net import _snapshot_transfer as transfer
from quorum.net._framing import FrameReader
from quorum.testing import open_cluster
from tests.quorum.conftest import Journal
from tests.quorum.disk_cluster import FileJournal, start_cluster, until
from tests.quorum.server.test_catch_up import miss

CONFIG = Config(heartbeat=0.25, election_timeout=1.5, tail_entries=0)
ATTEMPTS_MAX = 30
"""The documented limit."""


class BreakingLink:
    """The real transfer protocol, on connections that break after `limit` bytes.

    Their buffers are unlimited, so the bytes that were sent say nothing about the progress.
    """

    def __init__(self, cluster, sender, limit):
        self.limit, self.snapshots = limit, []
        self._cluster, self._sender, self._cache = cluster, sender, transfer.ResumeCache()

    async def send_snapshot(self, to, message, snapshot):
        self.snapshots.append(snapshot)
        ours, theirs = memory_stream_pair()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._receive, to, theirs)
            try:
                return await transfer.send(ours, FrameReader(), message, snapshot)
            except ProtocolError as error:
                failure = error
        raise failure

    async def _receive(self, to, stream):
        links, left = self._cluster.links, self.limit
        receive_some = stream.receive_stream.receive_some

        async def receive_until_limit(size):
            nonlocal left
            data = await receive_some(min(size, left)) if left else b""
            left -= len(data)
            return data

        stream.receive_stream.receive_some = receive_until_limit
        with suppress(ProtocolError):
            ends, identity = (self._sender, links[to].receiver), links[self._sender].identity
            await transfer.receive(stream, FrameReader(), *ends, self._cache, identity=identity)
        await stream.send_eof()


@asynccontextmanager
async def transferring(cluster, limit):
    """Begin to send 1.2 MB to a follower. After the block, check that it catches up."""
    name, leader = await miss(cluster, [b"x" * 1_200_000]), await cluster.leader()
    link = BreakingLink(cluster, leader.name, limit)
    cluster.links[leader.name].send_snapshot = link.send_snapshot
    await cluster.start(name)
    await until(lambda: link.snapshots)
    follower = cluster.servers[name]
    yield leader, follower, link
    link.limit = inf
    await until(lambda: check(follower.statistics()).ready)
    assert 1 == len({machine.snapshot() for machine in await cluster.settle()})
    assert 1 == follower.counters().snapshots_received


async def check_catch_up_under_writes(cluster, pause):
    async with transferring(cluster, limit=40_000) as (leader, follower, link):
        while not check(follower.statistics()).ready:
            await leader.propose(b"y")
            await leader.take_snapshot()
            await trio.sleep(pause)
            assert link.snapshots[-1] is link.snapshots[0]
        assert len(link.snapshots) > ATTEMPTS_MAX


async def test_a_follower_catches_up_through_many_interruptions_under_writes(autojump_clock):
    """The leader takes newer snapshots meanwhile, and keeps the entries after the one it sends."""
    async with open_cluster(Journal, config=CONFIG) as cluster:
        await check_catch_up_under_writes(cluster, pause=2)


@pytest.mark.long
async def test_an_export_resumes_like_a_snapshot(nursery, tmp_path, monkeypatch):
    """A state machine on disk makes only one export."""
    monkeypatch.setattr(snapshot_sender, "RETRY_SECONDS", 0.01)
    cluster = await start_cluster(nursery, tmp_path, FileJournal, config=CONFIG)
    await check_catch_up_under_writes(cluster, pause=0.2)


async def test_a_transfer_without_progress_closes_its_snapshot(autojump_clock, monkeypatch):
    """An open snapshot occupies disk space even after a newer one has replaced it."""
    async with (
        open_cluster(Journal, config=CONFIG) as cluster,
        transferring(cluster, limit=1000) as (_, _, link),
    ):
        first, closed = link.snapshots[0], []
        monkeypatch.setattr(type(first), "close", lambda self: closed.append(id(self)))
        await trio.sleep(ATTEMPTS_MAX + 2)

        assert id(first) in closed
        assert ATTEMPTS_MAX == sum(snapshot is first for snapshot in link.snapshots)


async def test_a_snapshot_is_abandoned_if_the_entries_after_it_are_gone(autojump_clock):
    """A full disk has this effect. The follower would need a second snapshot."""
    async with (
        open_cluster(Journal, config=CONFIG) as cluster,
        transferring(cluster, limit=40_000) as (leader, _, link),
    ):
        await leader.propose(b"y")
        await leader.take_snapshot(keep_tail=False)
        await trio.sleep(2)

        assert link.snapshots[-1] is not link.snapshots[0]


async def test_an_empty_server_does_not_miss_the_leader_whose_snapshot_it_receives(
    autojump_clock, caplog
):
    """It warns only once that leader is gone."""
    async with open_cluster(Journal, config=CONFIG) as cluster:
        name, leader = await miss(cluster, [b"x"]), await cluster.leader()
        cluster.links[leader.name].send_snapshot = lambda *_: trio.Event().wait()  # type: ignore[method-assign]
        del cluster.storages[name]
        await cluster.start(name)
        await trio.sleep(25)
        assert "has had no leader" not in caplog.text

        await cluster.stop(leader.name)
        await trio.sleep(25)
        assert f"{name} has had no leader" in caplog.text

        await cluster.start(leader.name)
        await until(lambda: check(cluster.servers[name].statistics()).ready)


async def test_a_lost_receipt_causes_no_second_transfer(autojump_clock, monkeypatch):
    """The follower's replies show that it has the snapshot."""
    async with open_cluster(Journal, config=CONFIG) as cluster:
        name = await miss(cluster, [b"x"])
        link = cluster.links[(await cluster.leader()).name]
        send = link.send_snapshot

        async def lose_receipt(*arguments):
            await send(*arguments)
            raise ConnectionError

        monkeypatch.setattr(link, "send_snapshot", lose_receipt)
        await cluster.start(name)
        await trio.sleep(5)

        assert 1 == cluster.servers[name].counters().snapshots_received

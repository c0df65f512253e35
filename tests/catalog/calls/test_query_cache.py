"""Equal blocking queries share their work, and readers leave room for Raft and gossip."""

from __future__ import annotations

from itertools import groupby
from types import SimpleNamespace

import pytest
import trio

from catalog import NoLeader, ReadOptions
from catalog._calls import query_cache as copies
from catalog._calls.servers import REPEAT_SECONDS
from catalog.testing import open_cluster
from tests.catalog.jobs import RUNS, Job, Jobs


def one_server(clients=0):
    return open_cluster(Jobs, servers=1, clients=clients)


async def test_readers_share_one_watch_and_wake_in_batches(autojump_clock):
    """The work between two rounds of the loop stays small."""
    replies = []

    async def wait():
        replies.append(await node.query(ReadOptions(after=index), Jobs.names))
        RUNS.append("reply")

    async with one_server() as cluster, trio.open_nursery() as nursery:
        node = await cluster.leader()
        index = await node.do(Jobs.put, Job("old"))
        for _ in range(500):
            nursery.start_soon(wait)
        await trio.sleep(1)
        assert 500 == node.statistics().waiting
        RUNS.clear()
        await node.do(Jobs.put, Job("new"))
        while len(replies) < 500:
            RUNS.append("round")
            await trio.lowlevel.checkpoint()

    assert {("new", "old")} == {reply.value for reply in replies}
    assert 1 == RUNS.count("run")
    pauses = [len(list(steps)) for idle, steps in groupby(RUNS, "round".__eq__) if not idle]
    assert max(pauses) <= 256


async def test_a_burst_of_distinct_readers_is_queued(autojump_clock, monkeypatch, caplog):
    """Their first reads take longer than a timeout together. None fails, and the server is well."""
    replies = []

    async def wait(token):
        replies.append(await client.with_token(token).query(ReadOptions(after=index), Jobs.names))

    async with one_server(clients=1) as cluster, trio.open_nursery() as nursery:
        client = cluster.nodes["c1"]
        index = await client.do(Jobs.put, Job("old"))
        with monkeypatch.context() as slow:
            runs = SimpleNamespace(append=lambda _: autojump_clock.jump(0.02))
            slow.setattr("tests.catalog.jobs.RUNS", runs)
            for number in range(300):
                nursery.start_soon(wait, str(number))
            await trio.sleep(30)
        await client.do(Jobs.put, Job("new"))

    assert [("new", "old")] * 300 == [reply.value for reply in replies]
    assert "may miss changes" not in caplog.text


async def test_a_process_pause_does_not_mark_a_server_as_lagging(autojump_clock, caplog):
    """It confirms within a second that it is current, so its readers need not move."""
    async with one_server():
        for _ in range(5):
            await trio.sleep(3.1)
            autojump_clock.jump(5)

    assert "may miss changes" not in caplog.text


@pytest.mark.long
async def test_a_reader_confirms_the_leader_before_it_shares_a_watch(autojump_clock):
    """A server that is cut off refuses it, although equal queries are waiting there."""

    async def refused():
        with pytest.raises(NoLeader), trio.fail_after(30):
            await node.query(options, Jobs.names)

    async with open_cluster(Jobs, clients=0) as cluster:
        node = await cluster.leader()
        options = ReadOptions(after=await node.do(Jobs.put, Job("old")))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(refused)
            await trio.sleep(1)
            cluster.partition(node.name)
            await refused()
        cluster.heal()


async def test_each_reader_has_its_own_timeout(autojump_clock):
    """The shared cache entry expires some time after its last reader."""
    ended = []

    async def wait(seconds):
        began = trio.current_time()
        await node.query(ReadOptions(after=index, wait=seconds), Jobs.names)
        ended.append(round(trio.current_time() - began))

    async with one_server() as cluster:
        node = await cluster.leader()
        index = await node.do(Jobs.put, Job("old"))
        async with trio.open_nursery() as waits:
            for seconds in (9, 3, 6):
                waits.start_soon(wait, seconds)
        await trio.sleep(REPEAT_SECONDS + 1)
        assert not node.node.servers.copies._entries

    assert [3, 6, 9] == ended


async def test_unused_cache_entries_are_limited(autojump_clock, monkeypatch):
    """The one that was used least recently ends."""
    monkeypatch.setattr(copies, "UNUSED_MAX", 2)
    cached = ReadOptions(max_age=60)
    async with one_server() as cluster:
        node = await cluster.leader()
        replies = [await node.with_token(token).query(cached, Jobs.names) for token in "abacab"]

    assert [False, False, True, False, True, False] == [reply.cached for reply in replies]


async def test_a_long_queue_of_readers_is_not_reported_as_an_outage(autojump_clock):
    """Readers for which the leader is confirmed get their result, however late their turn is."""
    replies = []

    async def read(node):
        replies.append(await node.read(Jobs.names))
        if len(replies) == 1:
            autojump_clock.jump(node.node.config.timeout + 1)

    async with one_server() as cluster:
        node = await cluster.leader()
        async with trio.open_nursery() as nursery:
            for _ in range(200):
                nursery.start_soon(read, node)

    assert 200 == len(replies)

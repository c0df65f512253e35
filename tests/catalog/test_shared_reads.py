"""Equal blocking queries share their work, and readers leave room for Raft and gossip."""

from __future__ import annotations

from itertools import groupby
from typing import Any

import pytest
import trio

from catalog import NoLeader, Reply
from catalog.features.kv import KV
from catalog.features.kv.commands import PutKey
from catalog.features.kv.queries import Get
from catalog.features.services import SERVICES
from catalog.features.sessions import SESSIONS
from catalog.node.shared_reads import SharedReads
from catalog.store.store import ReplicatedStore
from catalog.store.write import Write
from catalog.testing import open_cluster


def three_servers():
    return open_cluster(SERVICES, SESSIONS, KV, clients=0)


@pytest.fixture
def work(monkeypatch) -> list[str]:
    """Gets an entry for each read of a key."""
    done, find = [], ReplicatedStore.find

    def noting(store, query, **options):
        done.extend(["read"] * isinstance(query, Get))
        return find(store, query, **options)

    monkeypatch.setattr(ReplicatedStore, "find", noting)
    return done


async def wake(node, queries, work) -> list[Reply[Any]]:
    """Let queries wait for the key `a`, and change it; `work` gets what happens from then on."""
    replies = []

    async def wait(query):
        replies.append(await node.ask(query))
        work.append("reply")

    async with trio.open_nursery() as nursery:
        for query in queries:
            nursery.start_soon(wait, query)
        await trio.sleep(1)
        work.clear()
        await node.ask(Write(PutKey("a", b"new")))
        while len(replies) < len(queries):
            work.append("round")
            await trio.lowlevel.checkpoint()
    return replies


@pytest.mark.parametrize(("tokens", "reads"), [(1, 1), (500, 1)])
async def test_readers_share_a_read_and_take_turns(autojump_clock, work, tokens, reads):
    """All share one, whatever their tokens. The work between two rounds of the loop stays small."""
    async with three_servers() as cluster:
        node = await cluster.leader()
        index = (await node.ask(Write(PutKey("a", b"old")))).index
        queries = [Get("a", after=index, acl_token=f"t{one % tokens}") for one in range(500)]
        replies = await wake(node, queries, work)

    assert {b"new"} == {reply.value.value for reply in replies}
    assert reads == work.count("read")
    pauses = [len(list(steps)) for idle, steps in groupby(work, "round".__eq__) if not idle]
    assert max(pauses) <= 256


async def test_a_reader_confirms_the_leader_before_it_joins_others(autojump_clock):
    """A server that is cut off refuses it, although equal queries are waiting there."""
    async with three_servers() as cluster, trio.open_nursery() as nursery:
        node = await cluster.leader()
        query = Get("a", after=(await node.ask(Write(PutKey("a", b"old")))).index)
        for _ in range(3):
            nursery.start_soon(node.ask, query)
        await trio.sleep(1)
        cluster.partition(node.name)
        with pytest.raises(NoLeader), trio.fail_after(30):
            await node.ask(query)
        nursery.cancel_scope.cancel()
        cluster.heal()


async def test_each_reader_has_its_own_timeout(autojump_clock):
    """The shared wait ends with its last reader."""
    ended = []

    async def answer(query):
        await trio.sleep(query.wait_seconds)
        return Reply(None, 7)

    async def wait(seconds):
        await reads.read(Get("a", after=7, wait=seconds))
        ended.append(round(trio.current_time()))

    async with trio.open_nursery() as waits:
        reads = SharedReads(answer, waits)
        for seconds in (30, 10, 20):
            waits.start_soon(wait, seconds)

    assert [10, 20, 30] == ended
    assert trio.current_time() < 31


async def test_a_long_line_of_readers_is_not_reported_as_an_outage(autojump_clock):
    """Readers for which the leader is confirmed get their result, however late their turn is."""
    replies = []

    async def read(node):
        replies.append(await node.ask(Get("a")))
        if len(replies) == 1:
            autojump_clock.jump(node.config.hold + 1)

    async with open_cluster(SERVICES, SESSIONS, KV, servers=1, clients=0) as cluster:
        node = await cluster.leader()
        async with trio.open_nursery() as nursery:
            for _ in range(200):
                nursery.start_soon(read, node)

    assert 200 == len(replies)

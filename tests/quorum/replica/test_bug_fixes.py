"""The rollout of a changed command halts or converges, and some server stays ready."""

from __future__ import annotations

from contextlib import asynccontextmanager, suppress
from random import Random
from typing import Any

import pytest
import trio

from quorum import Config, QuorumError
from quorum._server.server import loop_of
from quorum.core import Forward, ReadIndex, Send
from quorum.lowlevel import JournalStorage, Members, MemoryStorage
from quorum.storage._backup_file import open_backup
from quorumkit._simulation.scheduling import without_threads
from tests.quorum.replica.test_edited_code import (
    HARMLESS,
    NAMES,
    OLD,
    SUFFIXED,
    HandingOver,
    Servers,
    as_in_production,  # noqa: F401 - a fixture
    written,
)
from tests.quorum.server.test_snapshot_sender import BreakingLink
from tests.simulation.stopwatches import without_stopwatches

pytestmark = pytest.mark.usefixtures("as_in_production")


@pytest.fixture
def large_state(monkeypatch):
    """Let a snapshot take four seconds to arrive, and make periodic comparisons rare."""
    receive = MemoryStorage.receive_snapshot

    async def receive_slowly(storage, mark):
        await trio.sleep(4)
        return await receive(storage, mark)

    monkeypatch.setattr(MemoryStorage, "receive_snapshot", receive_slowly)
    monkeypatch.setattr("quorum._server.applying.digest_taker.log2", lambda _: 12)


@asynccontextmanager
async def led_by_a(directory=None, kind=Servers):
    """Yield three idle servers, which have a snapshot and some later calls."""
    with without_threads(), without_stopwatches():
        async with trio.open_nursery() as nursery:
            servers = kind(nursery, OLD, Members(voters=tuple("abc")), Config(heartbeat=0.2))
            if directory is not None:
                servers.make_storage = lambda name: journal(directory / name, servers.members)
            await servers.run(OLD)
            await (await servers.leader()).transfer_leadership("a")
            for server in servers.servers.values():
                await server.take_snapshot()
            await servers.add("a", *NAMES)
            await trio.sleep(2)
            yield servers
            nursery.cancel_scope.cancel()


def journal(path, members):
    return JournalStorage(
        path, name=path.name, cluster="users", members=members, sync=False, in_thread=False
    )


async def upgrade(servers, name, release=SUFFIXED):
    await servers.end(name, kill=False)
    await servers.run(release, name)
    assert await servers.is_ready_soon(name)


@pytest.mark.parametrize("reason", ["killed", "diverged"])
async def test_a_copy_of_the_leaders_state_does_not_make_a_server_ready(
    autojump_clock, large_state, reason
):
    """The calls that arrive during the transfer are the first that its own code applies."""
    async with led_by_a() as servers:
        if reason == "diverged":
            await upgrade(servers, "b")
            await servers.add("a", "dan")
            await trio.sleep(2)
        await servers.end("b", kill=True)
        await servers.add("a", "fay")
        await servers.run(SUFFIXED, "b")
        await trio.sleep(2.5)
        for _ in range(25):
            await servers.add("a", "gus")
            await trio.sleep(0.2)
            assert not await servers.replicas["b"].is_ready()

        assert 1 == servers.servers["b"].counters().snapshots_received
        assert servers.servers["b"].statistics().divergence


@pytest.mark.parametrize(
    ("leader", "loser", "release", "won"),
    [("a", "b", OLD, "dan"), ("b", "a", SUFFIXED, "dan!")],
    ids=["old leader", "new leader"],
)
async def test_the_leader_wins_if_the_first_call_comes_during_the_second_restart(
    autojump_clock, tmp_path, leader, loser, release, won
):
    """The other state is saved. The third server was killed, so it needs the leader's snapshot."""
    async with led_by_a(tmp_path) as servers:
        await upgrade(servers, "b")
        await servers.servers["a"].transfer_leadership(leader)
        await servers.end("c", kill=True)
        await servers.add(loser, "dan")
        await trio.sleep(5)
        assert await servers.replicas[leader].is_ready()
        assert not await servers.replicas[loser].is_ready()

        await servers.run(SUFFIXED, "c")
        assert await servers.is_ready_soon("c")
        await upgrade(servers, loser, release)
        assert [[*NAMES, won]] * 3 == [await servers.names(name) for name in "abc"]

    with open_backup(*(tmp_path / loser).glob("before-repair-*")) as (_, chunks):
        saved = b"".join(chunks)
    assert b"dan" in saved
    assert (b"dan!" in saved) != (won == "dan!")


@pytest.mark.parametrize("release", [HARMLESS, OLD], ids=["finished", "rolled back"])
async def test_a_damaged_leader_does_not_win_once_the_rollout_is_over(autojump_clock, release):
    async with led_by_a() as servers:
        await upgrade(servers, "b", HARMLESS)
        for name in "ba" if release is OLD else "ca":
            await upgrade(servers, name, release)
        await (await servers.leader()).transfer_leadership(leader := "b")
        await trio.sleep(1)
        await servers.end("a", kill=False)
        sessions: Any = loop_of(servers.servers[leader]).host.machine
        sessions.machine.state.names.append("damage")
        await trio.sleep(8)
        assert not await servers.replicas[leader].is_ready()

        await servers.run(release, "a")
        assert await servers.is_ready_soon(leader)
        assert NAMES == await servers.names(leader)


@pytest.mark.parametrize(("pause", "snapshots"), [(0, 1), (0.1, 0)], ids=["busy", "idle"])
@pytest.mark.usefixtures("without_offers")
async def test_a_follower_that_stops_with_an_unapplied_call_needs_the_leaders_state(
    autojump_clock, pause, snapshots
):
    """It has not heard of the commit, but the leader has already answered with the old code."""
    async with led_by_a() as servers:
        await servers.add("a", "dan")
        await trio.sleep(pause)
        await upgrade(servers, "b")

        assert snapshots == servers.servers["b"].counters().snapshots_received
        assert [*NAMES, "dan"] == await servers.names("b")


async def test_an_edit_of_a_call_whose_commit_the_leader_has_missed_is_reported(
    autojump_clock, caplog
):
    """The follower has answered the call, but its acknowledgement is lost. See limits.md."""
    async with led_by_a(kind=HandingOver) as servers:
        await servers.add("b", "dan")
        await servers.end("c", kill=False)
        send = servers.links["b"].send
        servers.links["b"].send = lambda orders: send(
            [order for order in orders if isinstance(order.message, Forward)]
        )
        await servers.add("b", "eve")
        await servers.end("a", "b", kill=False)
        servers.links["b"].send = send

        await servers.run(SUFFIXED)

        for name in "abc":
            assert await servers.is_ready_soon(name)
        assert 1 == len({tuple(await servers.names(name)) for name in "abc"})
        assert "its state differs" in caplog.text


async def assert_edit_spares(servers, *users):
    """Start the edited release on b last, so that the others would outvote its state."""
    await servers.run(SUFFIXED, "a", "c")
    await trio.sleep(3)
    await servers.run(SUFFIXED, "b")
    for name in "abc":
        assert await servers.is_ready_soon(name)
        assert [*NAMES, *users] == await servers.names(name)


async def test_a_leader_that_stops_without_a_transfer_distrusts_its_offers(autojump_clock):
    """The follower answers a call whose acknowledgement is still on its way."""
    async with led_by_a() as servers:
        await servers.add("b", "dan")
        await servers.end("c", kill=False)
        servers.network.delay = 0.01
        await servers.add("b", "eve")
        await servers.end("a", "b", kill=False)

        await assert_edit_spares(servers, "dan", "eve")


async def test_a_deposed_leader_distrusts_its_offers(autojump_clock):
    """It learns of a new term instead of the acknowledgement, so it has nothing to transfer."""
    async with led_by_a(kind=HandingOver) as servers:
        await servers.add("b", "dan")
        await servers.end("c", kill=False)
        send, leader = servers.links["b"].send, servers.servers["a"]
        servers.links["b"].send = lambda orders: send(
            [order for order in orders if isinstance(order.message, Forward)]
        )
        await servers.add("b", "eve")
        send([Send("a", ReadIndex(leader.statistics().term + 1, 0))])
        await trio.sleep(0.01)
        assert not leader.is_leader
        await servers.end("a", "b", kill=False)
        servers.links["b"].send = send

        await assert_edit_spares(servers, "dan", "eve")


@pytest.mark.parametrize("order", [["abc"], "abc", "cba"], ids=["together", "first", "last"])
async def test_a_cluster_that_stops_under_writes_starts_with_an_edit(
    autojump_clock, monkeypatch, order
):
    """The leader stops with the others, first or last. Answered calls keep their effect."""
    persist, answered = MemoryStorage.persist, set()

    async def persist_slowly(storage, batch):
        await persist(storage, batch)
        await trio.sleep(0.003)

    async def write(name, writer):
        await trio.sleep(writer / 1000)
        with suppress(QuorumError):
            while name in servers.servers:
                await servers.add(name, user := f"{writer}-{len(answered)}")
                answered.add(user)

    monkeypatch.setattr(MemoryStorage, "persist", persist_slowly)
    monkeypatch.setattr(MemoryStorage, "persist_nowait", lambda *_: False)
    async with written("abc", kind=HandingOver) as servers:
        await (await servers.leader()).transfer_leadership("a")
        servers.network.delay = 0.002
        async with trio.open_nursery() as writers:
            for writer, name in enumerate("abcabc"):
                writers.start_soon(write, name, writer)
            await trio.sleep(0.05)
            for names in order:
                await servers.end(*names, kill=False)
                await trio.sleep(0.05)

        await servers.run(SUFFIXED)

        for name in "abc":
            assert await servers.is_ready_soon(name)
            assert set() < answered <= set(await servers.names(name))


async def test_an_interrupted_repair_resumes_under_writes(autojump_clock):
    """The follower has the whole log, so it needs none of the entries that the leader drops."""
    async with led_by_a() as servers:
        await servers.add("a", Random(0).randbytes(100_000).hex())
        await trio.sleep(1)
        await upgrade(servers, "b")
        await servers.add("a", "dan")
        await trio.sleep(3)
        link = BreakingLink(servers, "a", limit=40_000)
        servers.links["a"].send_snapshot = link.send_snapshot
        await servers.end("b", kill=False)
        await servers.run(OLD, "b")
        for _ in range(12):
            await servers.add("a", "fay")
            await servers.servers["a"].take_snapshot(keep_tail=False)
            await trio.sleep(1)

        assert await servers.replicas["b"].is_ready()
        assert link.snapshots[1] is link.snapshots[-1]

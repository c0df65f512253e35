"""All servers stop cleanly while followers commit offered writes, and a command is then edited."""

from __future__ import annotations

from contextlib import asynccontextmanager, suppress

import pytest
import trio

from quorum import QuorumError
from quorum._server.server import loop_of
from quorum.lowlevel import Members, MemoryStorage
from quorumkit._simulation.scheduling import without_threads
from tests.quorum.replica.test_edited_code import OLD, SUFFIXED, HandingOver
from tests.simulation.stopwatches import without_stopwatches


class SlowDisk(MemoryStorage):
    """Each sync takes `seconds`, and completes even if its server stops meanwhile."""

    seconds = 0.0

    def persist_nowait(self, order):
        return not self.seconds and super().persist_nowait(order)

    async def persist(self, batch):
        with trio.CancelScope(shield=True):
            await trio.sleep(self.seconds)
            await super().persist(batch)


@asynccontextmanager
async def led_by_a():
    with without_threads(), without_stopwatches():
        async with trio.open_nursery() as nursery:
            servers = HandingOver(nursery, OLD, Members(voters=tuple("abc")))
            servers.storages |= {name: SlowDisk(members=servers.members) for name in "abc"}
            await servers.run(OLD)
            leader = await servers.leader()
            await trio.sleep(1)
            await leader.transfer_leadership("a")
            await servers.add("b", "first")
            await trio.sleep(3)
            yield servers, nursery
            nursery.cancel_scope.cancel()


async def keep_writing(servers, name):
    with suppress(QuorumError):
        while name in servers.replicas:
            await servers.add(name, "eve")


@pytest.mark.parametrize("obstacle", ["a live learner", "a short timeout"])
async def test_a_leader_that_has_waited_for_its_voters_starts_after_an_edit(
    autojump_clock, obstacle
):
    """The followers stop first, under their own writes, and leave offers unanswered."""
    async with led_by_a() as (servers, nursery):
        if obstacle == "a live learner":
            servers.storages["d"] = SlowDisk(members=Members())
            await servers.start("d", members=Members())
            await servers.servers["a"].change_members(Members(tuple("abc"), learners=("d",)))
            await trio.sleep(1)
        else:
            loop_of(servers.servers["a"]).pending.timeout = 0.2
        servers.network.delay = 0.002
        for number, disk in enumerate(servers.storages.values(), 1):
            disk.seconds = number / 1000
        for name in "bcbc":
            nursery.start_soon(keep_writing, servers, name)
            await trio.sleep(0.003)
        await trio.sleep(0.05)
        await servers.end("b", "c", kill=False)
        await trio.sleep(0.01)
        await servers.end("a", kill=False)
        await servers.end(kill=False)

        await servers.run(SUFFIXED)
        with trio.fail_after(4):
            await servers.leader()


async def test_a_slow_exit_does_not_make_a_follower_look_silent(autojump_clock):
    """The leader hears nothing while it waits for a thread, such as one that saves a snapshot."""

    async def save_snapshot():
        with trio.CancelScope(shield=True):
            await trio.sleep(1.5)

    async with led_by_a() as (servers, _):
        await servers.end("c", kill=False)
        servers.storages["b"].seconds = 0.8
        async with trio.open_nursery() as writers:
            loop_of(servers.servers["a"]).nursery.start_soon(save_snapshot)
            writers.start_soon(servers.add, "b", "eve")
            await trio.sleep(0.1)
            await servers.end("a", kill=False)
        await servers.end("b", kill=False)

        servers.storages["b"].seconds = 0
        for names in ("ac", "b"):
            await servers.run(SUFFIXED, *names)
            await trio.sleep(3)
        assert ["first", "eve"] == await servers.names("b")

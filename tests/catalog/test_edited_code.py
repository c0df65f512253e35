"""An edited registry never rewrites what was acknowledged; see also `tests/quorum/replica`."""

from __future__ import annotations

import pytest
import trio
from attrs import Factory, define

import quorum
from catalog import BaseRegistry, KeptTable, QuorumError
from catalog.testing import Cluster, open_cluster
from quorum._server.server import loop_of
from quorum.batteries import Table
from quorumkit._errors import first_error

NAMES = ("al", "bo", "eva")


def release(letters):
    """Return a registry that ignores shorter names, so that its results never show an edit."""

    @define
    class Users(BaseRegistry):
        __release__ = letters  # all these releases have the same file
        users: Table[str, bool] = Factory(Table)

        @quorum.command
        def add(self, name: str) -> None:
            if len(name) >= letters:
                self.users.put(name, True)

        def names(self) -> tuple[str, ...]:
            return tuple(self.users.scan())

    return Users


async def names_at(agent):
    """Return the rows of an agent's own replica."""
    return await agent.node.server.replica.read_stale(lambda it: it.names())


OLD, HARMLESS, CHECKED = release(0), release(1), release(3)


async def write(cluster):
    """Store the names with the old release."""
    for name in NAMES:
        await cluster.nodes["s1"].do(OLD.add, name)


async def stop_cleanly(cluster, name):
    """End a node's block."""
    machine = cluster._machines[name]
    machine.scope.cancel()
    await machine.ended.wait()


@pytest.mark.long
@pytest.mark.parametrize(
    ("stop", "feature"),
    [(stop_cleanly, CHECKED), (lambda cluster, name: cluster.crash(name), HARMLESS)],
    ids=["a clean stop", "a harmless edit after a crash"],
)
async def test_the_only_server_keeps_its_data(autojump_clock, stop, feature):
    """It has its rows before it has a leader."""
    async with open_cluster(OLD, servers=1, clients=0) as cluster:
        await write(cluster)
        await stop(cluster, "s1")
        node = await cluster.start("s1", feature)
        assert NAMES == await names_at(node)
        assert NAMES == await node.read(feature.names)


async def test_the_only_server_refuses_an_edit_after_a_crash(autojump_clock):
    """The digest of the state shows what the results do not."""

    async def edit():
        async with open_cluster(OLD, servers=1, clients=0) as cluster:
            await write(cluster)
            await cluster.crash("s1")
            await cluster.start("s1", CHECKED)

    with pytest.raises((QuorumError, ExceptionGroup)) as raised:
        await edit()
    assert "The old code must run once" in str(first_error(raised.value))


@pytest.mark.long
async def test_a_rollout_with_crashes_takes_the_state_from_the_leader(autojump_clock):
    """Each server is ready only after a comparison."""
    async with open_cluster(OLD, clients=0) as cluster:
        await write(cluster)
        await cluster.settle()
        for name in ("s1", "s2", "s3"):
            await cluster.crash(name)
            node = await cluster.start(name, CHECKED)
            with trio.fail_after(60):
                while not await node.is_ready():  # noqa: ASYNC110
                    await trio.sleep(0.05)
            assert node.raft.statistics().compared
            assert NAMES == await names_at(node)


@pytest.mark.long
async def test_the_last_server_with_the_right_state_completes_a_rollout(
    autojump_clock, monkeypatch
):
    """It hands over to no diverged server, and stops with a commit that it has not applied."""
    monkeypatch.setattr(Cluster, "compare", lambda _: None)  # the states differ on purpose
    async with open_cluster(OLD, clients=0) as cluster:
        await cluster.settle()
        last = next(node for node in cluster.nodes.values() if node.raft.is_leader)
        raft, add = last.raft, OLD.add
        assert raft is not None
        others = sorted(cluster.nodes.keys() - {raft.name})
        for name in others:
            await stop_cleanly(cluster, name)
            await last.do(add, name)
            await cluster.start(name, CHECKED)
            await trio.sleep(10)
            assert name in raft.statistics().diverged
        async with loop_of(raft).applier.paused():
            with trio.move_on_after(0.1):
                await last.do(add, "unanswered")
            await last.hand_over()
            await stop_cleanly(cluster, raft.name)
        await cluster.start(raft.name, CHECKED)
        await trio.sleep(30)
        for node in cluster.nodes.values():
            assert await node.is_ready()
            assert (*others, "unanswered") == await names_at(node)


@pytest.mark.long
async def test_an_edited_reaction_to_an_expiry_is_refused_after_a_crash(autojump_clock):
    """The entries since the snapshot call only the library, which calls the application."""

    def with_note(note):
        @define
        class Guests(BaseRegistry):
            __release__ = note
            present: KeptTable[str] = Factory(KeptTable)
            gone: Table[str, str] = Factory(Table)

            @quorum.command
            def enter(self, name: str) -> None:
                self.present.put(name, name, ttl=10)

            def _on_row_removed(self, _table, row):
                self.gone.put(row, note)

        return Guests

    async def edit(old, new):
        async with open_cluster(old, servers=1, clients=0) as cluster:
            await cluster.nodes["s1"].do(old.enter, "eva")
            await cluster.nodes["s1"].raft.take_snapshot()
            await trio.sleep(30)
            await cluster.crash("s1")
            await cluster.start("s1", new)

    with pytest.raises((QuorumError, ExceptionGroup)) as raised:
        await edit(with_note("expired"), with_note("has left"))
    assert "The old code must run once" in str(first_error(raised.value))

"""A learner becomes a voter only if its release can apply the log."""

from __future__ import annotations

from contextlib import asynccontextmanager

import pytest
import trio
from attrs import define

from quorum import command, migration
from quorum.errors import ChangeRefused, MachineTooOld
from quorum.lowlevel import Members
from quorumkit._tasks.nursery import background_tasks
from tests.quorum.replica.test_edited_code import Servers


@define
class Old:
    names: tuple[str, ...] = ()

    @command
    def add(self, name: str) -> None:
        self.names += (name,)


@define
class Migrated(Old):
    @migration(2)
    def sort(self) -> None:
        self.names = tuple(sorted(self.names))


@define
class WithField(Old):
    last: str = ""

    @command
    def add(self, name: str) -> None:
        self.names, self.last = (*self.names, name), name


@define
class WithCommand(Old):
    @command
    def clear(self) -> None:
        self.names = ()


@asynccontextmanager
async def joined(running, joining):
    """Yield a cluster of ann, which has added bob half a minute ago."""
    async with background_tasks() as nursery:
        cluster = Servers(nursery, running, Members(voters=("ann",)))
        await cluster.start()
        await cluster.add("ann", "eva")
        await cluster.servers["ann"].take_snapshot(keep_tail=False)
        cluster.make_machine = joining
        await cluster.start("bob", members=Members())
        await cluster.servers["ann"].add_member("bob")
        await trio.sleep(30)
        yield cluster


@pytest.mark.parametrize(("new", "why"), [(Migrated, "needs version 2"), (WithField, "not shown")])
async def test_an_outdated_learner_votes_only_after_its_upgrade(autojump_clock, caplog, new, why):
    """Neither the leader nor an operator can promote it earlier."""
    async with joined(new, Old) as cluster:
        leader = cluster.servers["ann"]
        assert isinstance(cluster.errors["bob"], MachineTooOld)
        assert ("ann",) == leader.statistics().members.voters
        assert why in caplog.text
        await cluster.add("ann", "al")
        with pytest.raises(ChangeRefused, match=f"bob stays a learner.*{why}"):
            await leader.change_members(Members(voters=("ann", "bob")))

        await cluster.run(new, "bob")
        assert await cluster.is_ready_soon("bob")
        assert ("eva", "al") == await cluster.names("bob")


@pytest.mark.parametrize(("running", "joining"), [(Old, Migrated), (WithCommand, Old)])
async def test_another_release_that_applies_the_log_votes(autojump_clock, caplog, running, joining):
    """A machine can be replaced in the middle of a rollout."""
    async with joined(running, joining) as cluster:
        assert ("ann", "bob") == cluster.servers["ann"].statistics().members.voters
        assert "no vote" not in caplog.text

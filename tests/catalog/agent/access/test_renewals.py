"""Renewing a kept row needs the permission of the command that wrote it."""

from __future__ import annotations

import enum
from functools import partial
from uuid import uuid4

import pytest
import trio
from attrs import Factory, define, evolve

import quorum
from catalog import WRITE, BaseRegistry, Holder, KeptTable, Need, RowLost, needs
from catalog._registry.access.part import Tokens
from catalog.testing import open_cluster
from quorum.batteries import Table
from tests.catalog.agent.access.test_custom_features import DENY, ROOT, grant

TTL = 10


class Model(enum.StrEnum):
    H100 = "h100"


@define
class Gpus(BaseRegistry):
    workers: KeptTable[str] = Factory(KeptTable)
    invitations: Table[str, str] = Factory(Table)

    @needs(lambda _self, model: Need("gpus", WRITE, model))
    @quorum.command
    def offer(self, model: Model, holder: Holder) -> None:
        self.workers.hold(model.value, "idle", holder, ttl=TTL)

    @quorum.command
    def undeclared(self, model: Model, holder: Holder) -> None:
        self.offer(model, holder)

    @quorum.command
    def invite(self, code: str) -> None:
        self.invitations.put(code, "h100")

    @needs(lambda self, code: Need("gpus", WRITE, self.invitations[code]))
    @quorum.command
    def accept(self, code: str, holder: Holder) -> None:
        self.offer(Model(self.invitations.pop(code) or ""), holder)

    @needs()
    def listed(self) -> list[str]:
        return list(self.workers.scan())


def protected(acl=DENY):
    return open_cluster(Gpus, servers=1, configure=partial(evolve, acl=acl))


async def test_a_worker_loses_its_row_with_its_permission(autojump_clock):
    """Its other permissions do not help, and a successor gets the exclusive row."""
    async with protected() as cluster:
        agent, policy = cluster.nodes["c1"], str(uuid4())
        worker = await grant(agent, {"gpus/h100": "write"}, policy)
        with trio.fail_after(10 * TTL), pytest.raises(RowLost, match="gpus:write"):  # noqa: PT012
            async with worker.keep(Gpus.offer, Model.H100, exclusive=True):
                await trio.sleep(3 * TTL)
                assert await agent.read(Gpus.listed) == ["h100"]
                await grant(agent, {"gpus/a100": "write"}, policy)
                await trio.sleep_forever()

        with trio.fail_after(2 * TTL):
            async with agent.with_token(ROOT).keep(Gpus.offer, Model.H100, exclusive=True):
                pass


async def test_a_shared_row_returns_with_its_permission(autojump_clock):
    """The block goes on meanwhile."""
    async with protected() as cluster:
        agent, policy = cluster.nodes["c1"], str(uuid4())
        worker = await grant(agent, {"gpus": "write"}, policy)
        async with worker.keep(Gpus.offer, Model.H100):
            for level, expected in (("read", []), ("write", ["h100"])):
                await grant(agent, {"gpus": level}, policy)
                await trio.sleep(2 * TTL)
                assert await agent.read(Gpus.listed) == expected


async def test_report_only_mode_renews_a_row_without_declared_permissions(autojump_clock):
    """The stored permission is only reported, like that of the command."""
    async with (
        protected(evolve(DENY, report_only=True)) as cluster,
        cluster.nodes["c1"].keep(Gpus.undeclared, Model.H100, exclusive=True),
    ):
        await trio.sleep(3 * TTL)


async def test_required_permissions_may_depend_on_a_row_that_the_command_removes(autojump_clock):
    """They cannot be computed again, so any write permission renews the hold."""
    async with protected() as cluster:
        agent = cluster.nodes["c1"]
        await agent.with_token(ROOT).do(Gpus.invite, "code")
        worker = await grant(agent, {"gpus": "write"})
        async with worker.keep(Gpus.accept, "code", exclusive=True):
            await trio.sleep(3 * TTL)


@pytest.mark.parametrize("exclusive", [False, True])
async def test_a_block_removes_its_row_even_with_a_deleted_token(exclusive, autojump_clock):
    """The holder's secret is enough, as for a `registered` block."""
    async with protected() as cluster:
        agent = cluster.nodes["c1"]
        worker = await grant(agent, {"gpus": "write"})
        token = await worker.read(Tokens.resolve)
        async with worker.keep(Gpus.offer, Model.H100, exclusive=exclusive):
            await agent.with_token(ROOT).do(Tokens.delete_token, token.accessor)
        assert await agent.read(Gpus.listed) == []

"""The servers turn access control on and off together, and decide alike."""

from __future__ import annotations

import pytest
import trio
from attrs import evolve

from catalog import AccessConfig, PermissionDenied
from catalog._node.access.server import AccessServer
from catalog._registry.access.part import Tokens
from catalog.errors import AccessDisabled, Unavailable
from catalog.testing import open_cluster
from tests.catalog.node.access.conftest import ROOT, create


@pytest.mark.long
async def test_one_server_turns_it_on_and_only_the_last_one_turns_it_off(autojump_clock, acl):
    """So no server of a rolling change answers everybody."""
    enabled: set[str] = set()

    async def restart(name: str) -> None:
        await cluster.crash(name)
        machine = cluster._machines[name]
        machine.config = evolve(machine.config, acl=acl if name in enabled else AccessConfig())
        await cluster.start(name)
        await trio.sleep(5)

    async def denying() -> set[str]:
        found = set()
        for name, agent in cluster.nodes.items():
            try:
                await agent.get("a")
            except PermissionDenied:
                found.add(name)
        return found

    async with open_cluster(clients=0) as cluster:
        assert await denying() == set()
        for name, change in (("s1", enabled.add), ("s2", enabled.add), ("s1", enabled.remove)):
            change(name)
            await restart(name)
            assert await denying() == {"s1", "s2", "s3"}
        enabled.remove("s2")
        await restart("s2")
        assert await denying() == set()
        with pytest.raises(AccessDisabled):
            await cluster.nodes["s1"].with_token(ROOT).read(Tokens.tokens)


async def test_the_configured_management_token_works_from_the_start(agents, acl, monkeypatch):
    """Calls may arrive after the election, and before the mode and the token are written."""
    write = AccessServer._write_mode

    async def late(self: AccessServer, tokens) -> None:
        await elected.wait()
        await trio.sleep(0.1)
        await write(self, tokens)

    async def intrude() -> None:
        with pytest.raises((PermissionDenied, Unavailable)):
            await server.put("a", b"")

    elected = trio.Event()
    monkeypatch.setattr(AccessServer, "_write_mode", late)
    server = await agents.start("s1", server=True, bootstrap_expect=1, acl=acl)
    await server.wait_leader()
    elected.set()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(intrude)
        await server.with_token(ROOT).read(Tokens.tokens)


async def test_a_server_is_not_ready_before_access_control_is_on(agents, acl, monkeypatch):
    """Until then it refuses all clients, so a load balancer must not send it any."""
    write, may_write = AccessServer._write_mode, trio.Event()

    async def late(self: AccessServer, tokens) -> None:
        await may_write.wait()
        await write(self, tokens)

    monkeypatch.setattr(AccessServer, "_write_mode", late)
    server = await agents.start("s1", server=True, bootstrap_expect=1, acl=acl)
    await server.wait_leader()
    await server.node.server.replica.read(lambda _: None)
    assert "access control" in server.node.membership.status.why_not_ready()
    assert not await server.is_ready()

    may_write.set()
    await server.with_token(ROOT).read(Tokens.tokens)
    assert await server.is_ready()


@pytest.mark.long
async def test_a_reload_of_report_only_reaches_all_servers(autojump_clock, acl):
    """No server writes its own settings back."""
    async with open_cluster(clients=0, configure=lambda one: evolve(one, acl=acl)) as cluster:
        await trio.sleep(2)  # each server compares its settings once
        cluster.nodes["s2"].node.access_server.set_report_only(enabled=True)
        await trio.sleep(2)
        for agent in cluster.nodes.values():
            await agent.put("a", b"")


@pytest.mark.long
async def test_the_leader_deletes_a_token_when_it_expires(autojump_clock, acl):
    """That ends its watches."""
    async with open_cluster(servers=1, configure=lambda one: evolve(one, acl=acl)) as cluster:
        root = cluster.nodes["s1"].with_token(ROOT)
        late, early = [await create(root, {}, expires=root.node.wall_clock() + x) for x in (9, 2)]

        async def accessors() -> set[str]:
            return {one.accessor for one in (await root.read(Tokens.tokens)).value}

        before = await accessors()
        await trio.sleep(3)
        assert before - await accessors() == {early.accessor}
        await trio.sleep(7)
        assert before - await accessors() == {early.accessor, late.accessor}

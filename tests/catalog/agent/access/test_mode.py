"""The replicated state alone decides whether tokens are enforced, and all agents follow it."""

from __future__ import annotations

import shutil
import sys
from contextlib import suppress
from unittest.mock import AsyncMock

import pytest
import trio
from attrs import evolve

from catalog import AccessConfig, Denied, Service
from catalog._agent.lookups import Lookups
from catalog._calls.read_options import ReadOptions
from catalog._calls.servers import Servers
from catalog.errors import AccessDisabled, Unavailable
from catalog.operator import AccessServer, AgentStatus
from catalog.parts import Enforcement, Tokens
from catalog.testing import open_cluster
from tests.catalog.agent.access.conftest import QUICK, ROOT, create

ENFORCED = Enforcement(enabled=True, default_policy="deny")
WEAKER = {
    "no table": AccessConfig(),
    "default allow": AccessConfig(enabled=True),
    "report-only": AccessConfig(enabled=True, default_policy="deny", report_only=True),
}


def only(name: str, acl: AccessConfig, others: AccessConfig = WEAKER["no table"]):
    """Return a function that gives one agent its own `[acl]` table."""
    return lambda config: evolve(config, acl=acl if config.name == name else others)


async def restart(cluster, name: str, acl: AccessConfig) -> None:
    await cluster.crash(name)
    machine = cluster._machines[name]
    machine.config = evolve(machine.config, acl=acl)
    await cluster.start(name)


async def serves_strangers(agent) -> bool:
    """Return whether a call without a token works, of the servers or of the agent itself."""
    answered = 0
    for call in (lambda: agent.get("a"), lambda: agent.call(AgentStatus.inspect)):
        with suppress(Denied):
            await call()
            answered += 1
    assert answered != 1, f"{agent.name} disagrees with its servers"
    return bool(answered)


async def open_agents(cluster) -> set[str]:
    await trio.sleep(3)
    return {name for name, agent in cluster.nodes.items() if await serves_strangers(agent)}


@pytest.mark.long
async def test_the_first_acl_config_enables_acls_and_no_restart_disables_them(autojump_clock, acl):
    """Agents without a table follow."""
    async with open_cluster(servers=1) as cluster:
        assert {"s1", "c1"} == await open_agents(cluster)
        with pytest.raises(AccessDisabled):
            await cluster.nodes["c1"].do(Tokens.set_enforcement, ENFORCED)
        for table in (acl, *WEAKER.values()):
            await restart(cluster, "s1", table)
            assert set() == await open_agents(cluster)


@pytest.mark.long
@pytest.mark.parametrize("name", ["s2", "c1"])
@pytest.mark.parametrize("table", WEAKER)
async def test_a_new_agent_with_weaker_settings_follows_the_cluster(
    autojump_clock, acl, caplog, name, table
):
    """It serves no unauthorized caller at any moment, and its warning names the command."""
    async with open_cluster(
        servers=1, clients=0, configure=only("s1", acl, WEAKER[table])
    ) as cluster:
        await cluster.nodes["s1"].with_token(ROOT).put("a", b"")
        new = await cluster.start(name)
        with pytest.raises(Denied):
            await new.register(Service("web"))
        assert set() == await open_agents(cluster)
        assert (await new.call(AgentStatus.info)).needs_token
        await new.with_token(ROOT).register(Service("web"))
    assert "Change the cluster with `catalog acl mode`" in caplog.text


@pytest.mark.long
async def test_a_management_call_changes_the_mode_of_all_agents(autojump_clock, acl):
    """A server whose table says otherwise changes nothing when it restarts. Tokens are kept."""
    async with open_cluster(servers=1, configure=lambda config: evolve(config, acl=acl)) as cluster:
        client = cluster.nodes["c1"]
        for change in ({"report_only": True}, {"default_policy": "allow"}, {"enabled": False}):
            weaker = evolve(ENFORCED, **change)
            with pytest.raises(Denied):
                await client.do(Tokens.set_enforcement, weaker)
            await client.with_token(ROOT).do(Tokens.set_enforcement, weaker)
            if not weaker.enabled:  # the agent may not have heard of it yet
                await client.register(Service("web"))
            await restart(cluster, "s1", acl)
            assert {"s1", "c1"} == await open_agents(cluster)
            assert weaker == await client.read(Tokens.enforcement)

            await client.with_token(ROOT).do(Tokens.set_enforcement, ENFORCED)
            assert set() == await open_agents(cluster)


async def test_a_wrong_primary_is_corrected_in_the_file_until_a_token_is_copied(
    autojump_clock, acl
):
    """The command needs a management token, which such a data centre would never get."""
    wrong = evolve(acl, primary_datacenter="misspelt")
    async with open_cluster(servers=1, clients=0, configure=only("s1", wrong)) as cluster:
        await trio.sleep(3)
        for named, primary in (("", "misspelt"), ("west", "west"), ("dc1", ""), ("west", "")):
            await restart(cluster, "s1", evolve(acl, primary_datacenter=named))
            assert set() == await open_agents(cluster)
            found = await cluster.nodes["s1"].read(Tokens.enforcement)
            assert evolve(ENFORCED, primary_datacenter=primary) == found
        await cluster.nodes["s1"].with_token(ROOT).put("a", b"")


async def test_an_agent_with_an_acl_config_works_in_a_cluster_without_acls(autojump_clock, acl):

    async with open_cluster(servers=1, configure=only("c1", acl)) as cluster:
        await cluster.nodes["c1"].register(Service("web"))
        assert {"s1", "c1"} == await open_agents(cluster)


async def test_an_agent_that_cannot_ask_the_servers_serves_nobody(autojump_clock, acl, monkeypatch):
    """Gossip has told it that the cluster has access control, but not which."""
    async with open_cluster(servers=1, clients=0, configure=only("s1", acl)) as cluster:
        monkeypatch.setattr(Servers, "_call", AsyncMock(side_effect=Unavailable("no leader")))
        monkeypatch.setattr(Servers, "watch", lambda *_: AsyncMock())
        client = await cluster.start("c1")
        with pytest.raises(Unavailable):
            await client.call(AgentStatus.inspect)


@pytest.mark.long
async def test_an_agent_that_joins_during_an_outage_serves_nobody(agent, agents, eventually):
    """It has no table and has never met a server, but could change the others' gossip keys."""
    client = await agents.start("c1", join=[agent.address])
    assert not await serves_strangers(client)

    async def has_no_server() -> bool:
        return not client.node.agents.servers

    await agents.crash("n1")
    await eventually(has_no_server)
    new = await agents.start("c2", join=[client.address], timeout=0.1)
    with pytest.raises(Unavailable):
        await new.call(AgentStatus.inspect)


@pytest.mark.long
async def test_an_agent_remembers_the_mode_through_an_outage_and_a_restart(
    agent, agents, tmp_path, eventually
):
    """It has no table, and no server is left to tell it."""
    settings = {"join": [agent.address], "data_dir": tmp_path / "c1"}
    client = await agents.start("c1", **settings)
    assert not await serves_strangers(client)

    async def is_saved() -> bool:
        files = ("enforcement.json", "permissions.json", "members.json")
        return all((tmp_path / "c1" / name).exists() for name in files)

    await eventually(is_saved)
    for name in ("n1", "c1"):
        await agents.crash(name)
    client = await agents.start("c1", **settings)
    with pytest.raises(Denied):
        await client.call(AgentStatus.inspect)


async def test_gossip_services_are_restricted_once_tokens_are_enforced(autojump_clock, acl):
    """Report-only mode leaves an agent alone until it has its table."""
    report_only = evolve(acl, report_only=True)
    async with open_cluster(servers=1, configure=only("s1", report_only)) as cluster:
        root = cluster.nodes["c1"].with_token(ROOT)
        await root.register(Service("web", replication="gossip"))
        assert (await root.lookup("web")).instances
        await root.do(Tokens.set_enforcement, ENFORCED)
        await trio.sleep(1)
        assert not (await root.lookup("web")).instances


@pytest.mark.long
async def test_a_cluster_from_an_older_backup_takes_the_stricter_mode_once(agents, acl, tmp_path):
    """The backup is from report-only mode. Later restarts change nothing again."""

    async def start(table: AccessConfig):
        server = await agents.start_server("s1", bootstrap_expect=1, raft=QUICK, acl=table)
        await server.with_token(ROOT).put("a", b"")
        return server.with_token(ROOT)

    await (await start(evolve(acl, report_only=True))).backup(tmp_path / "backup")
    await agents.crash("s1")
    shutil.rmtree(tmp_path / "s1")
    restore = ["backup", "restore", "--replace", tmp_path / "backup", tmp_path / "s1"]
    options = ["--name", "s1", "--cluster", "default"]
    await trio.run_process([sys.executable, "-m", "quorum", *restore, *options])

    root = await start(acl)
    assert ENFORCED == await root.read(Tokens.enforcement)
    await root.do(Tokens.set_enforcement, weaker := evolve(ENFORCED, report_only=True))
    await agents.crash("s1")
    assert weaker == await (await start(acl)).read(Tokens.enforcement)


async def test_the_configured_management_token_works_from_the_start(agents, acl, monkeypatch):
    """Calls may arrive after the election, and before the mode and the token are written."""
    write = AccessServer._set_up

    async def late(self: AccessServer, tokens) -> None:
        await elected.wait()
        await trio.sleep(0.1)
        await write(self, tokens)

    async def intrude() -> None:
        with pytest.raises((Denied, Unavailable)):
            await server.put("a", b"")

    elected = trio.Event()
    monkeypatch.setattr(AccessServer, "_set_up", late)
    server = await agents.start("s1", server=True, bootstrap_expect=1, acl=acl)
    await server.wait_leader()
    elected.set()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(intrude)
        await server.with_token(ROOT).read(Tokens.tokens)


async def test_a_server_is_not_ready_before_access_control_is_on(agents, acl, monkeypatch):
    """Until then it refuses all clients, so a load balancer must not send it any."""
    write, may_write = AccessServer._set_up, trio.Event()

    async def late(self: AccessServer, tokens) -> None:
        await may_write.wait()
        await write(self, tokens)

    monkeypatch.setattr(AccessServer, "_set_up", late)
    server = await agents.start("s1", server=True, bootstrap_expect=1, acl=acl)
    await server.wait_leader()
    await server.node.server.replica.read(lambda _: None)
    assert "access control" in server.node.membership.status.why_not_ready()
    assert not await server.is_ready()

    may_write.set()
    await server.with_token(ROOT).read(Tokens.tokens)
    assert await server.is_ready()


@pytest.mark.long
async def test_the_leader_deletes_a_token_when_it_expires(autojump_clock, acl):
    """Deleting the token ends its watches."""
    async with open_cluster(servers=1, configure=lambda config: evolve(config, acl=acl)) as cluster:
        root = cluster.nodes["s1"].with_token(ROOT)
        late, early = [await create(root, {}, expires=root.node.wall_clock() + x) for x in (9, 2)]

        async def accessors() -> set[str]:
            return {token.accessor for token in (await root.read(Tokens.tokens)).value}

        before = await accessors()
        await trio.sleep(3)
        assert before - await accessors() == {early.accessor}
        await trio.sleep(7)
        assert before - await accessors() == {early.accessor, late.accessor}


@pytest.mark.long
@pytest.mark.parametrize("before", [{"enabled": False}, {"report_only": True}], ids=str)
async def test_a_waiting_read_follows_a_change_of_the_mode(autojump_clock, acl, before):
    """Only the agent can hide a gossip instance, because it never passes through a server."""
    acl, seen = evolve(acl, gossip_services=["web"]), []
    async with open_cluster(servers=1, configure=lambda config: evolve(config, acl=acl)) as cluster:
        unauthorized = cluster.nodes["c1"]
        root = unauthorized.with_token(ROOT)
        await root.do(Tokens.set_enforcement, evolve(ENFORCED, **before))
        await root.register(Service("web", "old", replication="gossip"))
        await trio.sleep(3)

        async def wait() -> None:
            index = (await unauthorized.call(Lookups.lookup, "web")).index
            reply = await unauthorized.call(
                Lookups.lookup, "web", ReadOptions(after=index, wait=20.0)
            )
            seen.extend(instance.service.id for instance in reply.value.instances)

        async with unauthorized.subscribe("web") as web, trio.open_nursery() as nursery:
            nursery.start_soon(wait)
            await trio.sleep(3)
            assert 1 == len(web.view.instances)
            await root.do(Tokens.set_enforcement, ENFORCED)
            await trio.sleep(3)
            assert not web.connected
            await root.register(Service("web", "new", replication="gossip"))
        assert [] == seen

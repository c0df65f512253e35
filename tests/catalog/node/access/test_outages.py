"""Access control neither hides an outage nor causes one."""

from __future__ import annotations

import json
from math import inf
from unittest.mock import AsyncMock
from uuid import uuid4

import pytest
import trio
from attrs import evolve

from catalog import STANDARD, AccessConfig, PermissionDenied, Service, Status, TtlCheck
from catalog.api import ScopedCatalog
from catalog.errors import TokenNotFound, Unavailable
from catalog.features.acl import resolver, server
from catalog.node.access.control import AccessControl
from catalog.features.acl.requests import AgentToken, ChangeAccess, ResolveToken, SetAgentToken
from catalog.features.acl.tables import DeleteToken, SetPolicy, SetToken
from catalog.registry.access.values import Policy, Token
from catalog.node.local.registrar import Registrar
from catalog.node.local.registrations import LocalState
from catalog.features.local.requests import Deregister, Hold, LocalServices, Register
from catalog.node.local.tokens import TokenWriter
from catalog.store.replica import StoreReplica
from catalog.testing import open_cluster

ROOT, AGENT = "root", "agent"
WRITE_WEB = {"service": {"web": {"policy": "write"}}}
READ_NODES = {"node_prefix": {"": {"policy": "read"}}}
OWN_NODE = {"node_prefix": {"": {"policy": "write"}}, "service_prefix": {"": {"policy": "read"}}}
MORTAL = Service("web", checks=[TtlCheck(5.0, status=Status.PASSING)])


@pytest.fixture
def acl() -> AccessConfig:
    """The service `web` may use gossip."""
    return AccessConfig(
        enabled=True, default_policy="deny", initial_management=ROOT, gossip_services=["web"]
    )


@pytest.fixture
async def cluster(acl, autojump_clock, added_features):
    """A server, and a client agent whose own token may write nodes, but no services."""

    def configure(config):
        return evolve(config, acl=evolve(acl, agent=ROOT if config.server else AGENT))

    async with open_cluster(*STANDARD, *added_features, servers=1, configure=configure) as cluster:
        await trio.sleep(2)
        await create(cluster, OWN_NODE, AGENT)
        yield cluster


def user(cluster, node: str, secret: str):
    """Return the catalog of a node for the holder of a token."""
    return ScopedCatalog(cluster.nodes[node].with_token(secret))


async def create(cluster, rules, secret: str, expires: float | None = None) -> Token:
    """Create a token with these rules."""
    policy = Policy(str(uuid4()), f"for-{secret}", json.dumps(rules))
    token = Token(str(uuid4()), secret, policies=[policy.id], expires=expires)
    for command in (SetPolicy(policy), SetToken(token)):
        assert (await user(cluster, "s1", ROOT).ask(ChangeAccess(command))).ok
    return token


async def delete(cluster, token: Token) -> None:
    """Delete a token."""
    assert (await user(cluster, "s1", ROOT).ask(ChangeAccess(DeleteToken(token.accessor)))).ok


async def is_healthy(cluster) -> bool:
    """Return true if `web` has a healthy instance."""
    return bool((await user(cluster, "s1", ROOT).lookup("web")).instances)


async def test_a_dead_instance_goes_out_of_use_after_its_token(cluster, autojump_clock):
    """The agent removes it, and a heartbeat with a new token brings it back."""
    token = await create(cluster, WRITE_WEB, "first")
    await create(cluster, WRITE_WEB, "second")
    await user(cluster, "c1", "first").register(MORTAL)
    await delete(cluster, token)
    assert await is_healthy(cluster)
    await trio.sleep(6)
    assert not await is_healthy(cluster)
    await user(cluster, "c1", "second").heartbeat("web")
    await trio.sleep(1)
    assert await is_healthy(cluster)
    await user(cluster, "c1", ROOT).maintain("web")
    assert not await is_healthy(cluster)


async def test_the_token_of_the_agent_may_end_too(cluster, autojump_clock):
    """The tokens of the service and of its deregistration are enough."""
    await create(cluster, WRITE_WEB | READ_NODES, "web")
    web = user(cluster, "c1", "web")
    await web.register(Service("web"))
    await delete(cluster, (await user(cluster, "s1", AGENT).ask(ResolveToken())).token)
    cluster.nodes["c1"].part(Registrar).anti_entropy.compare_soon()
    await trio.sleep(5)
    await web.deregister("web")
    assert not await is_healthy(cluster)


async def test_a_deleted_token_registers_nothing_new(cluster, autojump_clock):
    """The client agent still has it in its cache, and must not use another token instead."""
    token = await create(cluster, WRITE_WEB, "old")
    await user(cluster, "c1", ROOT).register(Service("web"))
    await user(cluster, "c1", ROOT).drain("web")
    await user(cluster, "c1", "old").ask(LocalServices())
    await delete(cluster, token)
    with pytest.raises(TokenNotFound):
        await user(cluster, "c1", "old").register(Service("web", port=1))
    await trio.sleep(5)
    assert not await is_healthy(cluster)


async def test_a_deleted_token_registers_nothing_after_a_failed_write(
    autojump_clock, cluster, monkeypatch
):
    """The agent keeps the registration, but never writes it with its own, stronger token."""
    await cluster.nodes["c1"].part(AccessControl).tokens.set(SetAgentToken(AgentToken.AGENT, ROOT))
    token = await create(cluster, WRITE_WEB, "old")
    await user(cluster, "c1", "old").ask(LocalServices())
    await delete(cluster, token)
    with monkeypatch.context() as patch:
        patch.setattr(TokenWriter, "write", AsyncMock(side_effect=Unavailable("no server")))
        with pytest.raises(Unavailable):
            await user(cluster, "c1", "old").register(Service("web"))
    cluster.nodes["c1"].part(Registrar).anti_entropy.compare_soon()
    await trio.sleep(10)
    assert not await is_healthy(cluster)


async def test_an_agent_remembers_what_the_servers_have_accepted(autojump_clock, cluster):
    """So it may write that service with its own token also after a restart."""
    await create(cluster, WRITE_WEB, "web")
    await user(cluster, "c1", "web").register(Service("web"), keep=True)
    local = cluster.nodes["c1"].part(Registrar).local
    restarted = LocalState(local.node)
    restarted.restore(local.saved(), {}, now=0.0)
    assert restarted.registrations["web"].accepted


async def test_a_block_deregisters_after_its_token_has_ended(autojump_clock, cluster):
    """The token can remove nothing else."""
    token = await create(cluster, WRITE_WEB, "old")
    old = user(cluster, "s1", "old")
    async with old.registered(Service("web")):
        await delete(cluster, token)
        with pytest.raises(TokenNotFound):
            await old.deregister("web")
        assert await is_healthy(cluster)
    assert not await is_healthy(cluster)


@pytest.mark.parametrize("idle", [1.0, 600.0], ids=["idle", "in-use"])
async def test_a_client_agent_refuses_a_deleted_token_at_its_next_use(
    cluster, monkeypatch, idle, autojump_clock
):
    """It asks first, or it has noticed the deletion in the background."""
    monkeypatch.setattr(resolver, "IDLE_SECONDS", idle)
    monkeypatch.setattr(resolver, "KNOWN_SECONDS", 4.0)
    token = await create(cluster, WRITE_WEB, "old")
    await user(cluster, "c1", "old").ask(LocalServices())
    await delete(cluster, token)
    await trio.sleep(5)
    with pytest.raises(TokenNotFound):
        await user(cluster, "c1", "old").ask(LocalServices())


@pytest.mark.parametrize("pushed", [False, True], ids=["polled", "pushed"])
@pytest.mark.parametrize("end", ["deleted", "expired", "expired but not yet deleted"])
async def test_a_stream_from_a_server_ends_with_its_token(
    cluster, autojump_clock, monkeypatch, end, pushed
):
    """The client agent still has the token in its cache, so the server has to notice the end."""
    monkeypatch.setattr(resolver, "time", trio.current_time)
    monkeypatch.setattr(server, "time", trio.current_time if end == "expired" else lambda: 0.0)
    rules = READ_NODES | {"service": {"db": {"policy": "read"}}}
    expires = None if end == "deleted" else trio.current_time() + 1
    token, root = await create(cluster, rules, "reader", expires), user(cluster, "s1", ROOT)
    reader = cluster.nodes["c1"].with_token("reader")
    reader.multiplexed = pushed
    async with ScopedCatalog(reader).subscribe("db") as db:
        await anext(db)
        await root.register(Service("db", port=1))
        assert 1 == (await anext(db)).instance.service.port
        await trio.sleep(1)
        if end == "deleted":
            await delete(cluster, token)
        await root.register(Service("db", port=2))
        with trio.fail_after(5), pytest.raises(TokenNotFound):
            await anext(db)


async def test_a_server_that_has_not_caught_up_reports_no_permissions(
    autojump_clock, cluster, monkeypatch
):
    """An agent would replace those that it knows by the ones of an empty replica."""
    monkeypatch.setattr(StoreReplica, "age", inf)
    with pytest.raises(Unavailable):
        await cluster.nodes["s1"].ask(ResolveToken())


async def test_holding_a_service_needs_the_permission_to_write_it(cluster, autojump_clock):
    """Its end could give the service the definition of another owner."""
    await user(cluster, "c1", ROOT).register(Service("web"))
    with pytest.raises(PermissionDenied):
        await cluster.nodes["c1"].ask(Hold("web", "1"))


@pytest.mark.parametrize("end", ["deregistered", "killed"])
async def test_an_owner_whose_token_has_ended_gets_its_service_back(autojump_clock, cluster, end):
    """After a rollback the catalog has the port of the old release, and not the dead one."""
    token = await create(cluster, WRITE_WEB, "old")
    await create(cluster, WRITE_WEB, "new")
    old, new = user(cluster, "c1", "old"), user(cluster, "c1", "new")
    async with old.registered(Service("web", port=1)):
        await new.ask(Register(Service("web", port=2), owner="9"))
        await delete(cluster, token)
        with trio.move_on_after(1):
            await new.ask(Hold("web", "9") if end == "killed" else Deregister("web", owner="9"))
        await trio.sleep(5)
        found = await user(cluster, "s1", ROOT).lookup("web")
        assert [1] == [one.service.port for one in found.instances]


async def test_permissions_survive_a_restart_without_servers(
    agents, acl, eventually, tmp_path, autojump_clock
):
    """The agent starts although its seed is down, and its file has no secret."""
    secret = str(uuid4())
    acl = evolve(acl, initial_management=secret, agent=secret)
    server = await agents.start_server("s", bootstrap_expect=1, acl=acl)
    await server.wait_leader()
    settings = {"join": [server.address], "acl": acl, "data_dir": tmp_path / "c"}
    client = await agents.start("c", **settings)
    await client.with_token(secret).register(Service("web", replication="gossip"), keep=True)
    path = tmp_path / "c" / "permissions"

    async def is_saved() -> bool:
        return path.exists() and b"global-management" in path.read_bytes()

    await eventually(is_saved)
    for name in "sc":
        await agents.crash(name)
    client = await agents.start("c", **settings)

    assert (await client.with_token(secret).lookup("web")).instances
    assert secret.encode() not in path.read_bytes()

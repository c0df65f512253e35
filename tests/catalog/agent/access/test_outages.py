"""Access control neither hides an outage nor causes one."""

from __future__ import annotations

from math import inf
from unittest.mock import AsyncMock
from uuid import uuid4

import pytest
import trio
from attrs import evolve

from catalog import AccessConfig, Denied, Service, Status, TtlCheck
from catalog._agent.access import known_tokens
from catalog._agent.access.agent_tokens import AgentToken, AgentTokens
from catalog._agent.access.server import AccessServer
from catalog._agent.local.registrar import Registrar
from catalog._agent.local.registrations import LocalState
from catalog._calls.servers import Servers
from catalog._cluster.status import AgentStatus
from catalog._registry.access.part import Tokens
from catalog._registry.access.values import Token
from catalog.errors import TokenNotFound, Unavailable
from catalog.testing import open_cluster
from quorum import Stopped
from tests.catalog.agent.access import conftest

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
async def cluster(acl, autojump_clock):
    """A server, and a client agent whose own token may write nodes, but no services."""

    def configure(config):
        return evolve(config, acl=evolve(acl, agent=ROOT if config.server else AGENT))

    async with open_cluster(servers=1, configure=configure) as cluster:
        await trio.sleep(2)
        await create(cluster, OWN_NODE, AGENT)
        yield cluster


def user(cluster, node: str, secret: str):
    """Return the catalog of a node for the holder of a token."""
    return cluster.nodes[node].with_token(secret)


async def create(cluster, rules, secret: str, expires: float | None = None) -> Token:
    """Create a token with these rules."""
    return await conftest.create(cluster.nodes["s1"], rules, secret, expires=expires)


async def delete(cluster, token: Token) -> None:
    """Delete a token."""
    await user(cluster, "s1", ROOT).do(Tokens.delete_token, token.accessor)


async def is_healthy(cluster) -> bool:
    """Return true if `web` has a healthy instance."""
    return bool((await user(cluster, "s1", ROOT).lookup("web")).instances)


@pytest.mark.long
async def test_a_dead_instance_is_removed_even_after_its_token_is_deleted(cluster, autojump_clock):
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


@pytest.mark.long
async def test_deregistration_works_after_the_agent_token_is_deleted(cluster, autojump_clock):
    """The tokens of the service and of its deregistration are enough."""
    await create(cluster, WRITE_WEB | READ_NODES, "web")
    web = user(cluster, "c1", "web")
    await web.register(Service("web"))
    await delete(cluster, (await user(cluster, "s1", AGENT).read(Tokens.inspect)).token)
    cluster.nodes["c1"].node.registrar.anti_entropy.full_sync_soon()
    await trio.sleep(5)
    await web.deregister("web")
    assert not await is_healthy(cluster)


@pytest.mark.long
async def test_a_deleted_token_registers_nothing_new(cluster, autojump_clock):
    """The client agent still has it in its cache, and must not use another token instead."""
    token = await create(cluster, WRITE_WEB, "old")
    await user(cluster, "c1", ROOT).register(Service("web"))
    await user(cluster, "c1", ROOT).drain("web")
    await user(cluster, "c1", "old").call(Registrar.services)
    await delete(cluster, token)
    with pytest.raises(TokenNotFound):
        await user(cluster, "c1", "old").register(Service("web", port=1))
    await trio.sleep(5)
    assert not await is_healthy(cluster)


@pytest.mark.long
async def test_a_deleted_token_registers_nothing_after_a_failed_write(
    autojump_clock, cluster, monkeypatch
):
    """The agent keeps the registration, but never writes it with its own, stronger token."""
    await user(cluster, "c1", ROOT).call(AgentTokens.set, AgentToken.AGENT, ROOT)
    token = await create(cluster, WRITE_WEB, "old")
    await user(cluster, "c1", "old").call(Registrar.services)
    await delete(cluster, token)
    with monkeypatch.context() as patch:
        patch.setattr(Servers, "do", AsyncMock(side_effect=Unavailable("no server")))
        with pytest.raises(Unavailable):
            await user(cluster, "c1", "old").register(Service("web"))
    cluster.nodes["c1"].node.registrar.anti_entropy.full_sync_soon()
    await trio.sleep(10)
    assert not await is_healthy(cluster)


@pytest.mark.long
async def test_an_agent_remembers_what_the_servers_have_accepted(autojump_clock, cluster):
    """The agent may write an accepted service with its own token even after a restart."""
    await create(cluster, WRITE_WEB, "web")
    await user(cluster, "c1", "web").register(Service("web"), keep=True)
    local = cluster.nodes["c1"].node.registrar.local
    restarted = LocalState(local.node)
    restarted.restore(local.saved(), {}, {}, now=0.0)
    assert restarted.registrations["web"].source.accepted


@pytest.mark.long
async def test_a_service_is_deregistered_on_exit_even_with_an_invalid_token(
    autojump_clock, cluster
):
    """The token can remove nothing else."""
    token = await create(cluster, WRITE_WEB, "old")
    old = user(cluster, "s1", "old")
    async with old.registered(Service("web")):
        await delete(cluster, token)
        with pytest.raises(TokenNotFound):
            await old.deregister("web")
        assert await is_healthy(cluster)
    assert not await is_healthy(cluster)


@pytest.mark.long
@pytest.mark.parametrize("idle", [1.0, 600.0], ids=["idle", "in-use"])
async def test_a_client_agent_refuses_a_deleted_token_at_its_next_use(
    cluster, monkeypatch, idle, autojump_clock
):
    """It asks first, or it has noticed the deletion in the background."""
    monkeypatch.setattr(known_tokens, "IDLE_SECONDS", idle)
    token = await create(cluster, WRITE_WEB, "old")
    await user(cluster, "c1", "old").call(Registrar.services)
    await trio.sleep(3)
    await delete(cluster, token)
    await trio.sleep(1)
    with pytest.raises(TokenNotFound):
        await user(cluster, "c1", "old").call(Registrar.services)


@pytest.mark.long
@pytest.mark.parametrize("end", ["deleted", "expired", "expired but not yet deleted"])
async def test_a_stream_from_a_server_ends_with_its_token(
    cluster, autojump_clock, monkeypatch, end
):
    """No change arrives after the end."""
    if end == "expired but not yet deleted":
        monkeypatch.setattr(
            AccessServer, "_delete_expired", AsyncMock(side_effect=Stopped("a test"))
        )
        await cluster.crash("s1")
        await cluster.start("s1")
        await trio.sleep(5)
    rules = READ_NODES | {"service": {"db": {"policy": "read"}}}
    expires = None if end == "deleted" else cluster.nodes["s1"].node.wall_clock() + 1
    token, root = await create(cluster, rules, "reader", expires), user(cluster, "s1", ROOT)
    async with user(cluster, "c1", "reader").subscribe("db") as db:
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
    await create(cluster, READ_NODES, "new")
    look = Servers.read_stale_with_age

    async def of_unknown_age(*args):
        return (await look(*args))[0], inf

    monkeypatch.setattr(Servers, "read_stale_with_age", of_unknown_age)
    monkeypatch.setattr(Servers, "read", AsyncMock(side_effect=Unavailable("no leader")))
    for agent in cluster.nodes.values():
        with pytest.raises(Unavailable):
            await agent.node.access.caller("new")


@pytest.mark.long
async def test_cached_tokens_keep_working_while_no_server_answers(autojump_clock, cluster):
    """All others are refused, but not as unknown."""
    for secret in ("seen", "unseen"):
        await create(cluster, {"agent": {"c1": {"policy": "read"}}}, secret)
    await user(cluster, "c1", "seen").call(AgentStatus.inspect)
    await cluster.crash("s1")
    await trio.sleep(5)

    await user(cluster, "c1", "seen").call(AgentStatus.inspect)
    with pytest.raises(Denied, match="service:write"):
        await user(cluster, "c1", "seen").register(Service("web"))
    with pytest.raises(Unavailable):
        await user(cluster, "c1", "unseen").call(AgentStatus.inspect)


@pytest.mark.long
@pytest.mark.parametrize(
    "acl", [AccessConfig(enabled=True, initial_management=ROOT, agent_recovery="mend")]
)
async def test_the_recovery_token_operates_its_agent_without_servers(autojump_clock, cluster):
    """It may do nothing else."""
    await cluster.crash("s1")
    await user(cluster, "c1", "mend").call(AgentStatus.inspect)
    with pytest.raises(Denied, match="agent-recovery"):
        await user(cluster, "c1", "mend").register(Service("web"))


async def test_holding_a_service_needs_the_permission_to_write_it(cluster, autojump_clock):
    """Its end could give the service the definition of another owner."""
    await user(cluster, "c1", ROOT).register(Service("web"))
    with pytest.raises(Denied):
        await cluster.nodes["c1"].call(Registrar.hold, "web", "1")


@pytest.mark.long
@pytest.mark.parametrize("end", ["deregistered", "killed"])
async def test_an_owner_with_an_invalid_token_gets_its_service_back(autojump_clock, cluster, end):
    """After a rollback the catalog has the port of the old release, and not the dead one."""
    token = await create(cluster, WRITE_WEB, "old")
    await create(cluster, WRITE_WEB, "new")
    old, new = user(cluster, "c1", "old"), user(cluster, "c1", "new")
    async with old.registered(Service("web", port=1)):
        await new.call(Registrar.register, Service("web", port=2), owner="9")
        await delete(cluster, token)
        with trio.move_on_after(1):
            await new.call(
                Registrar.hold if end == "killed" else Registrar.deregister, "web", owner="9"
            )
        await trio.sleep(5)
        found = await user(cluster, "s1", ROOT).lookup("web")
        assert [1] == [instance.service.port for instance in found.instances]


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
    path = tmp_path / "c" / "permissions.json"

    async def is_saved() -> bool:
        return path.exists() and b"global-management" in path.read_bytes()

    await eventually(is_saved)
    for name in "sc":
        await agents.crash(name)
    client = await agents.start("c", **settings)

    assert (await client.with_token(secret).lookup("web")).instances
    assert secret.encode() not in path.read_bytes()

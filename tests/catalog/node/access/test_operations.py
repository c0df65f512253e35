"""Access control over time and across agents: revocation, forwarding, restarts, the audit log."""

from __future__ import annotations

import json
import re
from pathlib import Path
from uuid import uuid4

import pytest
import trio
from attrs import evolve

import rumor
from catalog import AccessConfig, PermissionDenied, Service, TokenNotFound, connect
from catalog.cluster.operator import Health
from catalog.members import InspectAgent
from catalog.registry.access.audit import open_audit
from catalog.features.acl.requests import (
    AgentToken,
    Bootstrap,
    ChangeAccess,
    ResolveToken,
    SetAgentToken,
    Tokens,
)
from catalog.features.acl.server import AccessServer
from catalog.features.acl.tables import DeletePolicy, SetPolicy, SetToken
from catalog.registry.access.values import Policy, Token
from catalog.features.kv.queries import Get
from catalog.features.services.queries import GetNode
from catalog.rpc.request import Consistency
from catalog.store.write import encode
from catalog.wan.requests import Datacenters, JoinWan
from tests.catalog.stores import decode

READ_A = {"key_prefix": {"a/": {"policy": "read"}}}


async def revoke(agent, secret: str) -> None:
    """Delete a token's policy."""
    (policy,) = (await agent.ask(ResolveToken(acl_token=secret))).policies
    await agent.ask(ChangeAccess(DeletePolicy(policy.id), acl_token="root"))


@pytest.mark.parametrize("multiplexed", [True, False])
async def test_a_subscription_gets_nothing_after_a_revocation(agent, make_token, multiplexed):
    """Its request was permitted when it arrived."""
    secret = await make_token(agent, READ_A)
    async with connect(agent.address, token=secret) as client:
        user = client if multiplexed else agent.with_token(secret)
        async with user.subscribe_keys("a/") as keys:
            await anext(keys)
            await trio.sleep(0.05)
            await revoke(agent, secret)
            await agent.with_token("root").put("a/1", b"")
            with pytest.raises(PermissionDenied):
                await anext(keys)


async def test_a_denied_subscription_does_not_disturb_the_others(agent, make_token):
    """They share one request."""
    async with (
        connect(agent.address, token=await make_token(agent, READ_A)) as client,
        client.subscribe_keys("a/") as permitted,
        client.subscribe("web") as denied,
    ):
        with pytest.raises(PermissionDenied, match="service:read"):
            await anext(denied)
        assert () == await anext(permitted)


async def test_a_client_agent_sees_new_tokens_and_permissions_at_once(agent, agents, acl):
    """It remembers neither an unknown token nor a denial."""
    client = await agents.start("c1", join=[agent.address], acl=acl)
    token = Token(str(uuid4()), "new")
    for error, policies in ((TokenNotFound, []), (PermissionDenied, ["global-management"])):
        with pytest.raises(error):
            await client.ask(InspectAgent(acl_token="new"))
        change = SetToken(evolve(token, policies=policies))
        await agent.ask(ChangeAccess(change, acl_token="root"))
    await client.ask(InspectAgent(acl_token="new"))


async def test_the_agents_token_survives_a_restart(agent, agents, acl, tmp_path, eventually):
    """Without a token the agent cannot remove a service, and the caller gets an error."""
    settings = {"join": [agent.address], "acl": acl, "data_dir": tmp_path / "c1"}
    client = await agents.start("c1", **settings)
    await eventually(lambda: has_node(agent, "c1"))
    await client.with_token("root").register(Service("web"))
    with pytest.raises(Exception, match="anonymous token lacks permission 'node:write'"):
        await client.with_token("root").deregister("web")
    await client.ask(SetAgentToken(AgentToken.AGENT, "root", acl_token="root"))
    await agents.crash("c1")

    client = await agents.start("c1", bind=client.address, **settings)
    await client.with_token("root").register(Service("web"))
    await client.with_token("root").deregister("web")
    assert () == (await agent.with_token("root").lookup("web", healthy=False)).instances
    assert 0o600 == (tmp_path / "c1" / "tokens.json").stat().st_mode & 0o777


async def has_node(agent, name: str) -> bool:
    try:
        return (await agent.ask(GetNode(name, acl_token="root"))).value is not None
    except TokenNotFound:
        return False


async def test_a_bootstrap_is_reset_by_a_file_of_the_leader(agents, tmp_path):
    """The reset works once, and only with the right index."""
    server = await agents.start_server("s1", bootstrap_expect=1, acl=AccessConfig(enabled=True))
    file = tmp_path / "s1" / "acl-bootstrap-reset"
    await server.ask(Bootstrap())
    file.write_text("999")
    with pytest.raises(PermissionDenied) as refused:
        await server.ask(Bootstrap())
    file.write_text(re.findall(r"\d+", str(refused.value))[0])
    await server.ask(Tokens(acl_token=(await server.ask(Bootstrap())).secret))
    assert not file.exists()


async def test_the_health_of_servers_can_be_read_without_a_leader(agents, acl, eventually):
    """Operators need it most then."""
    first = await agents.start_server("s1", bootstrap_expect=2, acl=acl)
    second = await agents.start_server("s2", bootstrap_expect=2, acl=acl, join=[first.address])
    leader = await second.wait_leader()
    follower = first if leader == "s2" else second
    await eventually(lambda: has_node(follower, leader))
    await agents.crash(leader)
    assert (await follower.ask(Health(Consistency.STALE, acl_token="root"))).servers


@pytest.mark.long
async def test_another_data_centre_uses_the_primarys_tokens(agents, acl, make_token, eventually):
    """Local tokens are excluded."""
    acl = evolve(acl, primary_datacenter="dc1")
    wan = {"bind_wan": "127.0.0.1:0", "gossip_wan": rumor.Config.local(), "acl": acl}
    here = await agents.start_server("s1", bootstrap_expect=1, **wan)
    await eventually(lambda: has_node(here, "s1"))
    there = await agents.start_server("s2", bootstrap_expect=1, datacenter="dc2", **wan)
    await here.ask(JoinWan((there.address_wan,), acl_token="root"))

    async def joined() -> bool:
        return all([len(await one.ask(Datacenters())) == 2 for one in (here, there)])

    await eventually(joined)
    remote = here.at("dc2").with_token(await make_token(there, READ_A))
    assert await remote.get("a/1") is None
    with pytest.raises(PermissionDenied, match="key:read"):
        await remote.get("b")
    with pytest.raises(TokenNotFound):
        await there.with_token(await make_token(here, READ_A, local=True)).get("a/1")


async def test_the_audit_log_says_who_asked_for_what(agents, acl, make_token, eventually, tmp_path):
    """A line has the whole path of a forwarded request, but no secrets or values."""
    logs = [evolve(acl, audit_log=tmp_path / name) for name in ("s1.log", "c1.log")]
    server = await agents.start_server("s1", bootstrap_expect=1, acl=logs[0])
    await eventually(lambda: has_node(server, "s1"))
    client = await agents.start("c1", join=[server.address], acl=logs[1])
    secret = await make_token(server, READ_A)
    async with connect(client.address, token=secret) as user:
        accessor = (await user.ask(ResolveToken())).token.accessor
        await user.get("a/1")
        with pytest.raises(PermissionDenied):
            await user.put("a/1", b"precious")
    await agents.crash("s1")

    text = (tmp_path / "s1.log").read_text()
    lines = [one for one in map(json.loads, text.splitlines()) if one["about"] == {"key": "a/1"}]
    assert [("Get", "allowed"), ("PutKey", "denied")] == [
        (one["request"], one["decision"]) for one in lines
    ]
    assert (accessor, ["127.0.0.1"] * 2) == (lines[1]["accessor"], lines[1]["from"])
    assert 'denied by key_prefix "a/"' in lines[1]["reasons"][0]
    assert not re.search(f"{secret}|precious|root", text)


@pytest.mark.skipif(not Path("/dev/full").exists(), reason="macOS has no /dev/full")
def test_the_audit_log_is_rotated_and_reports_a_failure_once(acl, tmp_path, caplog):
    """Callers notice neither."""
    small = evolve(acl, audit_log_bytes_max=4096, audit_log_files_max=2)
    for path in (tmp_path / "log", "/dev/full"):
        with open_audit(evolve(small, audit_log=path)) as audit:
            for _ in range(100):
                audit.write(Get("a"), None, (), "denied")
    assert ["log", "log.1", "log.2"] == sorted(one.name for one in tmp_path.iterdir())
    assert 1 == caplog.text.count("the audit log cannot be written")


def test_replicas_do_not_parse_a_policy(monkeypatch):
    """One with another version of the parser would get another state."""
    command = SetPolicy(Policy(str(uuid4()), "p", 'operator = "read"'))
    monkeypatch.delattr("catalog.registry.access.values.parse_rules")
    assert command.policy.rules
    assert command == decode(encode(command))


async def test_a_slow_command_is_logged_without_its_secret(agent, make_token, monkeypatch, caplog):
    """JSON logs contain all fields of a record."""
    monkeypatch.setattr("quorum.trio.applier.SLOW_SECONDS", -1)
    secret = await make_token(agent, READ_A)
    assert "the state machine took" in caplog.text
    assert secret not in repr([vars(record) for record in caplog.records])


async def test_the_configured_management_token_works_from_the_start(agents, acl, monkeypatch):
    """A request may arrive after the election, and before the leader has created the token."""
    run = AccessServer.run

    async def late(self: AccessServer) -> None:
        await elected.wait()
        await trio.sleep(0.1)
        await run(self)

    elected = trio.Event()
    monkeypatch.setattr(AccessServer, "run", late)
    server = await agents.start("s1", server=True, bootstrap_expect=1, acl=acl)
    await server.wait_leader()
    elected.set()
    await server.ask(Tokens(acl_token="root"))

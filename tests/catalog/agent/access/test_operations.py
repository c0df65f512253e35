"""Access control over time and across agents: revocation, restarts, data centres, the audit log."""

from __future__ import annotations

import base64
import json
import re
from contextlib import suppress
from logging import LogRecord
from pathlib import Path
from queue import Queue
from time import time
from uuid import uuid4

import pytest
import trio
from attrs import evolve

import rumor
from catalog import (
    AccessConfig,
    Denied,
    Node,
    Service,
    TokenNotFound,
    TtlCheck,
    Unavailable,
    connect,
)
from catalog._agent.access.agent_tokens import AgentToken, AgentTokens
from catalog._agent.access.audit_files import open_audit
from catalog._agent.access.known_tokens import KnownTokens
from catalog._agent.access.server import AccessServer
from catalog._agent.lookups import Lookups
from catalog._agent.wan.route import Wan
from catalog._cluster.operator import Operator
from catalog._cluster.status import AgentStatus
from catalog._registry.access.audit import Audit, Request
from catalog._registry.access.part import Tokens
from catalog._registry.access.values import Token
from catalog._registry.keys.part import Keys
from catalog.operator import KeyAction, Membership
from catalog.parts import Services
from tests.catalog.agent.access.conftest import QUICK, ROOT, create

READ_A = {"key_prefix": {"a/": {"policy": "read"}}}


@pytest.mark.long
@pytest.mark.parametrize("remote", [True, False])
async def test_a_subscription_gets_nothing_after_a_revocation(agent, remote):
    """Its call was permitted when it arrived."""
    token = await create(agent, READ_A)
    async with connect(agent.address, token=token.secret) as client:
        user = client if remote else agent.with_token(token.secret)
        async with user.subscribe_keys("a/") as keys:
            await anext(keys)
            await trio.sleep(0.05)
            await agent.with_token(ROOT).do(Tokens.delete_policy, token.policies[0])
            await agent.with_token(ROOT).put("a/1", b"")
            with pytest.raises(Denied):
                await anext(keys)


async def test_a_denied_subscription_does_not_disturb_the_others(agent, make_token):
    """They share one client."""
    async with (
        connect(agent.address, token=await make_token(agent, READ_A)) as client,
        client.subscribe_keys("a/") as permitted,
        client.subscribe("web") as denied,
    ):
        with pytest.raises(Denied, match="service:read"):
            await anext(denied)
        assert () == await anext(permitted)


async def test_a_client_agent_sees_new_tokens_and_permissions_at_once(
    agent, agents, acl, monkeypatch
):
    """It remembers neither an unknown token nor a denial, and does not wait for its watch."""
    monkeypatch.setattr(KnownTokens, "_watch", lambda *_: trio.Event().wait())
    client = (await agents.start("c1", join=[agent.address], acl=acl)).with_token("new")
    token = Token(str(uuid4()), "new")
    for error, policies in ((TokenNotFound, []), (Denied, ["global-management"])):
        with pytest.raises(error):
            await client.call(AgentStatus.inspect)
        await agent.with_token(ROOT).do(Tokens.set_token, evolve(token, policies=policies))
    await client.call(AgentStatus.inspect)


@pytest.fixture
async def resolved(agent, monkeypatch):
    """A token that the server has resolved. No watch tells the server of its changes."""
    monkeypatch.setattr(KnownTokens, "_watch", lambda *_: trio.Event().wait())
    while not agent.node.server.was_current:  # noqa: ASYNC110 - there is no event
        await trio.sleep(0.02)
    token = await create(agent, {"agent_prefix": {"": {"policy": "read"}}}, expires=time() + 3600)
    await agent.with_token(token.secret).call(AgentStatus.inspect)
    return token


async def test_a_server_resolves_a_token_once_for_each_entry(agent, resolved, monkeypatch):
    """Each request checks its token twice."""
    ask, secrets = KnownTokens._resolve, []

    async def counted(known, secret, *, fresh):
        secrets.append(secret)
        return await ask(known, secret, fresh=fresh)

    monkeypatch.setattr(KnownTokens, "_resolve", counted)
    raft = agent.node.server.raft
    before = raft.applied_index
    for _ in range(20):
        await agent.with_token(resolved.secret).call(AgentStatus.inspect)
    assert secrets.count(resolved.secret) <= 2 * (raft.applied_index - before)


async def test_a_server_denies_the_first_request_after_a_revocation(agent, resolved):
    user, root = agent.with_token(resolved.secret), agent.with_token(ROOT)
    await root.do(Tokens.delete_policy, resolved.policies[0])
    with pytest.raises(Denied, match="agent:read"):
        await user.call(AgentStatus.inspect)
    await root.do(Tokens.delete_token, resolved.accessor)
    with pytest.raises(TokenNotFound):
        await user.call(AgentStatus.inspect)


async def test_a_resolved_token_expires_without_an_entry(agent, resolved, monkeypatch):
    """The leader deletes it only later."""
    monkeypatch.setattr(agent.node.access._authorizer, "wall_clock", lambda: resolved.expires)
    with pytest.raises(TokenNotFound):
        await agent.with_token(resolved.secret).call(AgentStatus.inspect)


async def test_each_request_with_a_resolved_token_is_audited(agent, resolved, monkeypatch):
    """Only the token is remembered, and not the decision."""
    lines: Queue[LogRecord] = Queue()
    monkeypatch.setattr(agent.node.access._authorizer, "_audit", Audit(lines))
    for _ in range(3):
        await agent.with_token(resolved.secret).call(AgentStatus.inspect)
    assert 3 == sum(resolved.accessor in line.msg for line in lines.queue)


async def test_the_agents_token_survives_a_restart(agent, agents, acl, tmp_path, eventually):
    """Without a token the agent cannot write its own node."""
    settings = {"join": [agent.address], "acl": acl, "data_dir": tmp_path / "c1"}
    client = await agents.start("c1", **settings)
    await eventually(lambda: has_node(agent, "c1"))
    with pytest.raises(Denied, match="anonymous token lacks permission 'node:write'"):
        await client.node.registrar._writer.add_node()
    await client.with_token(ROOT).call(AgentTokens.set, AgentToken.AGENT, ROOT)
    await agents.crash("c1")

    client = await agents.start("c1", bind=client.address, **settings)
    await client.node.registrar._writer.add_node()
    await client.with_token(ROOT).register(Service("web"))
    await client.with_token(ROOT).deregister("web")
    assert () == (await agent.with_token(ROOT).lookup("web", healthy=False)).instances
    assert 0o600 == (tmp_path / "c1" / "tokens.json").stat().st_mode & 0o777


async def has_node(agent, name: str) -> bool:
    try:
        return (await agent.with_token(ROOT).call(Lookups.node, name)).value is not None
    except TokenNotFound:
        return False


async def test_a_bootstrap_is_reset_by_a_file_of_the_leader(agents, tmp_path):
    """The reset works once, and only with the right index. Any agent passes the call on."""
    acl = AccessConfig(enabled=True)
    server = await agents.start_server("s1", bootstrap_expect=1, raft=QUICK, acl=acl)
    client = await agents.start("c1", join=[server.address], acl=acl)
    file = tmp_path / "s1" / "acl-bootstrap-reset"
    with pytest.raises(TokenNotFound, match="must be bootstrapped"):
        await client.with_token("x").keys()
    await server.call(AccessServer.bootstrap)
    file.write_text("999")
    with pytest.raises(Denied) as refused:
        await client.call(AccessServer.bootstrap)
    file.write_text(re.findall(r"\d+", str(refused.value))[0])
    await server.with_token((await client.call(AccessServer.bootstrap)).secret).read(Tokens.tokens)
    assert not file.exists()


@pytest.mark.long
async def test_the_health_of_servers_can_be_read_without_a_leader(agents, acl, eventually):
    """Operators need it most then."""
    first = await agents.start_server("s1", bootstrap_expect=2, acl=acl)
    second = await agents.start_server("s2", bootstrap_expect=2, acl=acl, join=[first.address])
    leader = await second.wait_leader()
    follower = first if leader == "s2" else second
    await eventually(lambda: has_node(follower, leader))
    await agents.crash(leader)
    assert (await follower.with_token(ROOT).call(Operator.health, stale=True)).servers


@pytest.mark.long
async def test_another_data_centre_uses_the_primarys_tokens(agents, acl, eventually):
    """Local tokens are excluded. Its copy has no secrets, and outlives the primary one."""
    acl = evolve(acl, primary_datacenter="dc1")
    wan = {"bind_wan": "127.0.0.1:0", "gossip_wan": rumor.Config.local(), "acl": acl, "raft": QUICK}
    here = await agents.start_server("s1", bootstrap_expect=1, **wan)
    there = await agents.start_server("s2", bootstrap_expect=1, datacenter="dc2", **wan)
    await here.with_token(ROOT).call(Wan.join, (there.address_wan,))

    async def joined() -> bool:
        return all([len(await agent.call(Wan.datacenters)) == 2 for agent in (here, there)])

    async def knows(token: Token) -> bool:
        with suppress(TokenNotFound):
            return bool(await there.with_token(token.secret).read(Tokens.resolve))
        return False

    await eventually(joined)
    local, ended = await create(here, READ_A, local=True), await create(here, READ_A)
    await eventually(lambda: knows(ended))
    await there.with_token(ROOT).do(Tokens.delete_token, ended.accessor)
    token = await create(there, READ_A)
    with pytest.raises(Denied, match="local tokens exist only in dc1"):
        await create(there, READ_A, local=True)
    await eventually(lambda: knows(token))
    remote = here.at("dc2").with_token(token.secret)
    assert await remote.get("a/1") is None
    with pytest.raises(Denied, match="key:read"):
        await remote.get("b")
    assert ROOT in {
        row.secret for row in (await anext(there.with_token(ROOT).watch(Tokens.tokens))).value
    }

    await agents.crash("s1")
    assert [await knows(candidate) for candidate in (token, local, ended)] == [True, False, False]
    copied = await there.node.server.servers.read(Tokens.tokens)
    assert {"<hidden>", "anonymous"} == {row.secret for row in copied.value}


async def test_the_audit_log_says_who_asked_for_what(agents, acl, tmp_path):
    """The server logs the calls of the class, and the agent its own. No secrets or values."""
    logs = [evolve(acl, audit_log=tmp_path / name) for name in ("s1.log", "c1.log")]
    server = await agents.start_server("s1", bootstrap_expect=1, raft=QUICK, acl=logs[0])
    client = await agents.start("c1", join=[server.address], acl=logs[1])
    token = await create(server, READ_A)
    async with connect(client.address, token=token.secret) as user:
        await user.read(Keys.get, "a/1")
        for call in (
            lambda: user.put("a/1", b"precious"),
            lambda: user.register(Service("web")),
            lambda: user.backup(tmp_path / "backup"),
        ):
            with pytest.raises(Denied):
                await call()
    for name in ("c1", "s1"):
        await agents.crash(name)

    texts = [config.audit_log.read_text() for config in logs]
    at_server, at_agent = (
        [line for line in map(json.loads, text.splitlines()) if line["accessor"] == token.accessor]
        for text in texts
    )
    assert [
        ("Keys.get", "allowed", {"key": "a/1"}),
        ("Keys.put", "denied", {"key": "a/1"}),
        ("backup or management", "denied", {}),
        ("Registrar.claim", "denied", {"name": "web"}),
    ] == [(line["request"], line["decision"], line["about"]) for line in at_server + at_agent]
    assert all(["127.0.0.1"] == line["from"] for line in at_server + at_agent)
    assert 'denied by key_prefix "a/"' in at_server[1]["reasons"][0]
    assert not re.search(f"{token.secret}|precious|root", "".join(texts))


@pytest.mark.skipif(not Path("/dev/full").exists(), reason="macOS has no /dev/full")
async def test_the_audit_log_has_the_address_of_a_provider_without_an_agent(agents, acl, tmp_path):
    """The server writes its first claim and its new status for it."""
    audited = evolve(acl, audit_log=tmp_path / "audit.log")
    server = await agents.start_server("s1", bootstrap_expect=1, raft=QUICK, acl=audited)
    token = await create(server, {"service": {"web": {"policy": "write"}}})
    service = Service("web", address="192.0.2.7", checks=[TtlCheck(60)])
    async with connect(server.address, token=token.secret) as user, user.registered(service):
        await user.heartbeat("web")
        await user.heartbeat("web")
    await agents.crash("s1")

    lines = map(json.loads, audited.audit_log.read_text().splitlines())
    assert [
        ("KeptServices.begin", ["127.0.0.1"]),
        ("KeptServices.heartbeat", ["127.0.0.1"]),
        ("KeptServices.renew_all", []),
    ] == [(line["request"], line["from"]) for line in lines if "KeptServices" in line["request"]]


def test_the_audit_log_is_rotated_and_reports_a_failure_once(acl, tmp_path, caplog):
    """Callers notice neither."""
    small = evolve(acl, audit_log_bytes_max=4096, audit_log_files_max=2)
    for path in (tmp_path / "log", "/dev/full"):
        with open_audit(evolve(small, audit_log=path)) as audit:
            for _ in range(100):
                audit.write(Request("Keys.get", {"key": "a"}), None, "denied", ())
    assert ["log", "log.1", "log.2"] == sorted(path.name for path in tmp_path.iterdir())
    assert 1 == caplog.text.count("the audit log cannot be written")


async def test_a_slow_command_is_logged_without_its_secret(agent, make_token, monkeypatch, caplog):
    """JSON logs contain all fields of a record."""
    monkeypatch.setattr("quorum._server.applying.applier.SLOW_SECONDS", -1)
    secret = await make_token(agent, READ_A)
    assert "the state machine took" in caplog.text
    assert secret not in repr([vars(record) for record in caplog.records])


async def test_a_resolver_does_not_show_secrets(agent, make_token):
    """Error reporters print the local variables of a traceback."""
    secret = await make_token(agent, READ_A)
    await agent.node.access.caller(secret)
    known = agent.node.access._token_cache
    assert secret not in repr(
        [known, *known._watched_tokens.values(), known._servers.with_token(secret)]
    )


async def test_hidden_agents_prevent_a_key_change_that_would_lock_them_out(agents, acl, make_token):
    """The token may change the gossip keys, but may not read any node."""
    key = base64.b64encode(bytes(32)).decode()
    agent = await agents.start_server("s1", bootstrap_expect=1, acl=acl, encrypt=key)
    await agent.with_token(ROOT).do(Services.register_agent, Node("away", "10.0.0.9"))
    user = agent.with_token(await make_token(agent, {"keyring": "write"}))

    with pytest.raises(Unavailable, match="would be locked out"):
        await user.call(Membership.change_keys, KeyAction.ROTATE, b"k" * 32)

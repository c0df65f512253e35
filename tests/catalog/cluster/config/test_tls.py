"""Admission to the agent's port: certificates, roles, gossip keys and connection limits."""

from __future__ import annotations

import base64
import logging
from contextlib import suppress

import pytest
import trio
from attrs import evolve

import quorum
import rumor
from catalog import AgentConfig, NoPath, NoServers, Service, connect
from catalog._cluster.config.addresses import parse_address
from catalog._cluster.config.autopilot import AutopilotConfig
from catalog._cluster.rpc.connections import Connections
from catalog._cluster.rpc.errors import Unreachable
from catalog._cluster.rpc.handshake import MAGIC, Handshake
from catalog._cluster.unique_name import UniqueName
from catalog.errors import ConfigError, StartError
from catalog.operator import Operator, Wan
from quorum.net._tcp import MAGIC as QUORUM_MAGIC
from quorumkit._tls.certificates import certificate_names, start_tls

RULES = AutopilotConfig(interval=0.1, stable_seconds=0.3)
ENCRYPT = base64.b64encode(bytes(range(32))).decode()
ROLE, CLIENT, USER = "server.dc1.catalog", "client.dc1.catalog", "user.dc1.catalog"


@pytest.fixture
def unchecked(monkeypatch):
    """An intruder does not check its own certificate."""
    monkeypatch.setattr("catalog._cluster.config.agent.check_own_certificate", lambda *_: None)
    monkeypatch.setattr("quorum.net._tcp.check_own_role", lambda _tls: None)


def tls_of(settings) -> quorum.Tls:
    """Return the TLS settings of a user with such a certificate."""
    tls: quorum.Tls = settings["tls"]
    return tls


@pytest.mark.long
async def test_a_cluster_by_tls_serves_those_with_a_certificate(agents, issue):
    """Servers, a client agent and a user connect."""
    servers = {}
    for name in ("s1", "s2", "s3"):
        join = [servers["s1"].address] if servers else []
        servers[name] = await agents.start_server(
            name, bootstrap_expect=3, join=join, **issue(name, ROLE)
        )
    client = await agents.start("c1", join=[servers["s2"].address], **issue("c1", CLIENT))
    await client.register(Service("web"))
    async with connect(client.address, tls=tls_of(issue(USER))) as user:
        assert ["web"] == [instance.service.id for instance in (await user.lookup("web")).instances]
        await user.put("large", value := bytes(range(256)) * 2000)
        assert value == (await user.get("large")).value


async def test_an_early_disconnect_is_not_reported_as_missing_tls(agents, issue, caplog):
    """It ends after its first four bytes, as one does that has reached another server sooner."""
    caplog.set_level(logging.INFO, logger="catalog")
    server = await agents.start_server("s1", bootstrap_expect=1, **issue("s1", ROLE))
    async with await trio.open_tcp_stream(*parse_address(server.address)) as stream:
        await stream.send_all(MAGIC)
    with trio.fail_after(60):
        while "was closed" not in caplog.text:  # noqa: ASYNC110 - a log has no event
            await trio.sleep(0.01)

    assert "the peer disconnected during the handshake" in caplog.text
    assert "does not use TLS" not in caplog.text


@pytest.mark.long
async def test_unauthenticated_callers_are_refused_with_a_reason(agents, issue, caplog):
    """This covers missing TLS, unexpected TLS, and a foreign certificate."""
    caplog.set_level(logging.INFO, logger="catalog")
    server = await agents.start_server("s1", bootstrap_expect=1, **issue("s1", ROLE))
    plain = await agents.start("p1", server=True, bootstrap_expect=1)
    for address, tls, says in (
        (server.address, None, "the caller does not use TLS, this agent does"),
        (server.address, None, "the agent requires TLS"),
        (plain.address, tls_of(issue(USER)), "the caller uses TLS, this agent does not"),
        (server.address, tls_of(issue("x", authority="theirs")), "not accepted"),
    ):
        caplog.clear()
        with pytest.raises(NoServers) as refused:
            async with connect(address, tls=tls):
                pass
        assert says in caplog.text + str(refused.value)


@pytest.mark.long
@pytest.mark.parametrize(
    ("certificate", "says"),
    [(("s2", CLIENT), "lacks the name server."), (("s9", ROLE), "lacks the name s2")],
)
async def test_a_client_certificate_cannot_act_as_a_server(
    agents, issue, eventually, caplog, unchecked, certificate, says
):
    """With a client's or another server's certificate an agent gets no vote and no log."""
    caplog.set_level(logging.INFO)
    first = await agents.start_server(
        "s1", bootstrap_expect=1, autopilot=RULES, **issue("s1", ROLE)
    )
    with trio.fail_after(40):
        await first.wait_leader()
        await agents.start_server("s2", join=[first.address], **issue(*certificate))

    async def is_said() -> bool:
        return says in caplog.text

    await eventually(is_said)
    await trio.sleep(1.0)  # three times what a healthy server needs to become a voter
    report = await first.call(Operator.peers)
    assert ["s1"] == [peer.name for peer in report.peers]


@pytest.mark.parametrize(
    ("names", "authority", "says"),
    [
        (("s1",), "ours", "lacks the names server.dc1.catalog"),
        (("c1",), "ours", "lacks the names s1 and server.dc1.catalog"),
        (("s1", ROLE), "theirs", "other agents will not accept"),
    ],
)
def test_a_server_checks_its_own_certificate(issue, names, authority, says):
    """Otherwise only the logs of other servers would say what is wrong with it."""
    tls = evolve(tls_of(issue(*names, authority=authority)), ca=tls_of(issue(USER)).ca)
    server = AgentConfig("s1", server=True, bootstrap_expect=1, tls=tls)
    with pytest.raises(ConfigError, match=says):
        server.load_tls()


@pytest.mark.long
async def test_agents_give_their_requests_to_servers_only(agents, issue, unchecked):
    """An agent that claims to be a server without a server certificate gets no requests."""
    fake = await agents.start("f1", server=True, bootstrap_expect=1, **issue("f1", CLIENT))
    client = await agents.start("c1", join=[fake.address], timeout=0.5, **issue("c1", CLIENT))
    with pytest.raises(NoServers, match="lacks the name server"):
        await client.get("key")


async def test_gossip_needs_the_key(agents):
    """An agent with another key, or with none, cannot join."""
    first = await agents.start("s1", server=True, bootstrap_expect=1, encrypt=ENCRYPT)
    friend = await agents.start("c1", join=[first.address], encrypt=ENCRYPT)
    assert 2 == len(await friend.members())
    for settings in ({}, {"encrypt": base64.b64encode(bytes(32)).decode()}):
        with pytest.raises(Exception, match="no agent answers"):
            async with agents.open("x", join=[first.address], **settings):
                pass


async def test_connections_per_host_are_limited(agents, caplog):
    """The next connection is closed, and there is room again when one ends."""
    server = await agents.start("s1", server=True, bootstrap_expect=1, connections_per_host_max=2)
    async with connect(server.address), connect(server.address):
        with pytest.raises(NoServers):
            async with connect(server.address):
                pass
    assert "`connections_per_host_max`" in caplog.text
    with trio.fail_after(10):
        while True:
            try:
                async with connect(server.address):
                    break
            except NoServers:
                await trio.sleep(0.05)


@pytest.mark.long
@pytest.mark.parametrize("magic", [MAGIC, QUORUM_MAGIC])
async def test_a_plain_text_connection_is_closed(agents, issue, magic):
    """Both protocols that TLS protects close it."""
    server = await agents.start_server("s1", bootstrap_expect=1, **issue("s1", ROLE))
    await server.wait_leader()
    host, port = server.address.split(":")
    stream = await trio.open_tcp_stream(host, int(port))
    async with stream:
        await stream.send_all(magic + bytes(64))
        with trio.fail_after(10):
            with suppress(trio.BrokenResourceError):  # closed with what we sent still unread
                received = b"".join([data async for data in stream])
                assert received in (b"", b"\0")  # see `signal_refusal`


def test_mismatched_tls_files_are_named(issue, tmp_path):
    """The error comes before anything is started."""
    own, other = issue("s1", ROLE)["tls"], issue("s2", ROLE)["tls"]
    for spoilt in ({"key": other.key}, {"ca": tmp_path / "none.pem"}):
        with pytest.raises(ConfigError, match="TLS cannot be used with ca"):
            AgentConfig("s1", tls=evolve(own, **spoilt))


def test_an_agent_refuses_a_list_of_clients(issue):
    """The list would seem to keep other users out."""
    with pytest.raises(ConfigError, match=f"tls.clients out.*{USER}"):
        AgentConfig("s1", tls=evolve(tls_of(issue("s1", ROLE)), clients=["web"]))


async def test_certificates_are_renewed_while_it_runs(agents, issue):
    """New connections see the new one; files that do not fit change nothing."""
    files = issue("s1", ROLE)
    server = await agents.start_server("s1", bootstrap_expect=1, **files)
    user = tls_of(issue(USER))

    async def names() -> tuple[str, ...]:
        host, port = server.address.split(":")
        stream = await trio.open_tcp_stream(host, int(port))
        async with stream:
            await stream.send_all(MAGIC)
            return certificate_names(await start_tls(stream, user.certificates, ValueError))

    assert ("s1", ROLE) == await names()
    renewed = issue("s1", "renewed", ROLE)
    files["tls"].cert.write_bytes(renewed["tls"].cert.read_bytes())
    with pytest.raises(ConfigError, match="TLS cannot be used"):
        server.renew_certificates()
    assert ("s1", ROLE) == await names()
    files["tls"].key.write_bytes(renewed["tls"].key.read_bytes())
    server.renew_certificates()
    assert ("s1", "renewed", ROLE) == await names()


@pytest.mark.parametrize("names", [("c2", CLIENT), ("c1", USER)])
async def test_a_client_agent_rejects_a_renewal_without_its_name_or_role(
    agents, issue, caplog, names
):
    """It keeps the old certificate, so users can still connect."""
    server = await agents.start_server("s1", bootstrap_expect=1, **issue("s1", ROLE))
    files, renewed = issue("c1", CLIENT), tls_of(issue(*names))
    client = await agents.start("c1", join=[server.address], **files)
    renewed.cert.replace(files["tls"].cert)
    renewed.key.replace(files["tls"].key)

    async with connect(client.address, tls=tls_of(issue(USER))) as user:
        assert "c1" == (await user.info())["name"]
    assert "the old one stays: it lacks the name" in caplog.text


WAN = {"bind_wan": "127.0.0.1:0", "gossip_wan": rumor.Config.local()}


@pytest.mark.long
async def test_servers_prove_their_data_centre_to_each_other(unchecked, agents, issue, eventually):
    """A server of dc2 gets requests only if its certificate is for dc2."""
    role = "server.dc2.catalog"
    wan = {**WAN, "timeout": 0.5}
    here = await agents.start("s1", server=True, bootstrap_expect=1, **wan, **issue("s1", ROLE))
    join = {"retry_join_wan": [here.address_wan], **WAN}
    true, false = {**issue("s2", role), **join}, {**issue("s3", ROLE), **join}
    there = await agents.start("s2", server=True, bootstrap_expect=1, datacenter="dc2", **true)
    await agents.start("s3", server=True, bootstrap_expect=1, datacenter="dc3", **false)

    async def are_met() -> bool:
        return len(await here.call(Wan.datacenters)) == 3

    await eventually(are_met)
    await there.wait_leader()
    await here.at("dc2").put("k", b"v")
    with pytest.raises(NoPath, match=r"lacks the name server\.dc3\.catalog"):
        await here.at("dc3").put("k", b"v")


async def test_a_user_reaches_another_data_centre_through_tunnels(
    agents, issue, eventually, monkeypatch
):
    """Each of the three hops has TLS of its own, so the user's certificate is only for dc1."""
    # Otherwise the user may skip the client agent, and dial the server that it has learned of.
    monkeypatch.setattr(
        "catalog._client.remote.RemoteAgent._all_addresses", lambda it: it._ranked_addresses
    )
    alone = {"server": True, "bootstrap_expect": 1, **WAN}
    gateway = await agents.start("s1", **alone, **issue("s1", ROLE))
    far = {"datacenter": "dc2", "retry_join_wan": [gateway.address_wan]}
    there = await agents.start("s2", **alone, **far, **issue("s2", "server.dc2.catalog"))
    client = await agents.start("c1", join=[gateway.address], **issue("c1", CLIENT))

    async def are_met() -> bool:
        return len(await client.call(Wan.datacenters)) == 2

    await eventually(are_met)
    await there.wait_leader()
    large, tls = bytes(range(256)) * 1024, tls_of(issue(USER))
    async with (
        connect(client.address, tls=tls) as user,
        user.at("dc2").subscribe_keys() as keys,
    ):
        assert () == await anext(keys)
        await user.at("dc2").put("k", large)
        assert large == (await anext(keys)).entry.value
        assert client.node.wan._tunnels
        assert gateway.node.wan._tunnels
    assert (large, None) == ((await there.get("k")).value, await gateway.get("k"))
    with pytest.raises(NoServers, match="it lacks the name"):
        async with connect(there.address, tls=tls):
            pass


@pytest.mark.long
@pytest.mark.parametrize("names", [("c1",), ("c1", ROLE), ("s9", "server.dc2.catalog")])
async def test_a_wan_server_needs_its_own_certificate(agents, issue, nursery, names):
    """A client cannot act as a server, nor one server as another."""
    server = await agents.start("s1", server=True, bootstrap_expect=1, **WAN, **issue("s1", ROLE))
    tls = tls_of(issue(*names))
    connections = Connections(nursery, Handshake("default/*", "s9.dc1", tls=tls))
    with pytest.raises(Unreachable, match=f"the certificate is for {names[0]}.* lacks"):
        await connections.reach([parse_address(server.address_wan)])


@pytest.mark.long
@pytest.mark.parametrize(
    ("caller", "names"),
    [("", ("ann",)), ("", ("user.dc2.catalog",)), ("c1", ("c1", USER)), ("c1", ("c2", CLIENT))],
)
async def test_a_caller_needs_its_role_in_this_data_centre(agents, issue, nursery, caller, names):
    """A signature of the authority is not enough, and a user is not an agent."""
    server = await agents.start("s1", server=True, bootstrap_expect=1, **issue("s1", ROLE))
    others = Connections(nursery, Handshake("", caller, tls=tls_of(issue(*names))))
    with pytest.raises(Unreachable, match="it lacks the name"):
        await others.reach([parse_address(server.address)])
    with pytest.raises(Unreachable, match="it lacks the name"):
        await others.open_stream(parse_address(server.address), "registry")


async def test_a_user_does_not_send_requests_to_another_user(agents, issue, unchecked):
    """The recipient would learn the tokens in the requests."""
    fake = await agents.start("c1", **issue("c1", USER))
    with pytest.raises(NoServers, match="it lacks the name"):
        async with connect(fake.address, tls=tls_of(issue(USER))):
            pass


async def test_raft_does_not_connect_to_a_client_agent(agents, issue, unchecked):
    """This holds even if its certificate has the expected name."""
    fake = await agents.start("s2", server=True, bootstrap_expect=1, **issue("s2", CLIENT))
    own = tls_of(issue("s1", ROLE))
    async with await trio.open_tcp_stream(*parse_address(fake.address)) as stream:
        with pytest.raises(quorum.errors.ProtocolError, match="lacks the server role"):
            await own.dial(stream, "s2")


@pytest.mark.long
async def test_a_duplicate_client_agent_stops_and_the_original_keeps_running(agents, issue):
    """Both have the same certificate, which is not a server's."""
    server = await agents.start("s1", server=True, bootstrap_expect=1, **issue("s1", ROLE))
    settings = {"join": [server.address], **issue("c1", CLIENT)}
    first = await agents.start("c1", **settings)
    await first.register(Service("web"))
    with pytest.raises(StartError, match=first.address):
        async with agents.open("c1", **settings):
            pass
    await UniqueName(
        first.node.gossip, first.node.connections, first.node.membership.status
    ).check()
    assert 1 == len((await first.lookup("web")).instances)

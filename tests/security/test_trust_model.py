"""What the holder of each credential cannot do, and how it is revoked, as SECURITY.md says."""

from __future__ import annotations

import base64
import logging
import os
import re
import shutil
import sys
from contextlib import suppress
from pathlib import Path
from typing import Any

import psutil
import pytest
import trio
from attrs import evolve

import catalog
import quorum
import rumor
from catalog import AccessConfig, Denied, Service
from catalog._cluster.agent_info import KeyAction
from catalog._cluster.keyring import load_keyring
from catalog._cluster.membership import Membership
from catalog.lowlevel import Registrar
from catalog.parts import Keys, PutKey, ScriptCheck, Tokens
from quorum.batteries import Counter
from quorumkit import log_event
from quorumkit._tls.secret import new_secret
from tests.catalog.agent.access.conftest import QUICK, ROOT, create
from tests.catalog.cluster.config.test_tls import tls_of
from tests.catalog.conftest import agents, eventually, issue, registry_type, unused_address
from tests.project.test_credentials import CLUSTER, completes_handshake
from tests.quorum.net.helpers import wait_until
from tests.quorum.net.test_tls import ROLE, Issuer
from tests.quorum.server.site import NAMES, Site

__all__ = ["agents", "eventually", "issue", "registry_type", "unused_address"]

TOP = Path(__file__).parents[2]
ACL = AccessConfig(enabled=True, default_policy="deny", initial_management=ROOT)
SCRIPT = ScriptCheck(["true"], id="script")

HERE = "tests/security/test_trust_model.py::test_"
SECRET = "tests/quorum/replica/test_secret.py::test_"
ROWS = {
    "the cluster secret, a": "tests/project/test_credentials.py::test_only_the_configured_ca",
    "a server's data directory": HERE + "files_are_private_and_contain_no_credential",
    "a management token": HERE + "a_management_token_replaces_no_certificate",
    "a token that may register": HERE + "no_token_registers_a_script",
    "the gossip key | disrupt": HERE + "the_gossip_key_gives_no_access_to_keys",
    "a client agent's": (
        "tests/catalog/cluster/config/test_tls.py::test_a_client_certificate_cannot_act"
    ),
    "a user's or client's": HERE + "a_client_is_revoked_by_removing_it",
    "access to an agent's": (
        "apps/agent/tests/acl/test_untrusted_callers.py::test_the_http_port_gives"
    ),
    "only network access": SECRET + "a_foreign_peer_that_trusts_any_server_gets_no_answer",
    "a web page": "apps/agent/tests/http/test_ports.py::test_requests_of_foreign_web_pages",
    "another account": HERE + "a_server_without_an_address_opens_no_port",
    "the logs": HERE + "logs_contain_no_credential",
    "a token | Create": HERE + "tokens_are_revoked",
    "the cluster secret | [Rotate": SECRET + "the_secret_is_rotated_without_an_outage",
    "the key of a client": HERE + "a_client_is_revoked_by_removing_it",
    "any other private key": HERE + "a_private_key_is_revoked_by_replacing_the_ca",
    "the gossip key | Set": HERE + "a_gossip_key_is_revoked_by_replacing_it",
    "a data directory or": HERE + "the_credentials_in_a_leaked_directory_are_revoked",
}
"""The beginning of each row about a credential or its revocation, and of its test's ID."""


def test_each_row_has_a_test():
    text = (TOP / "SECURITY.md").read_text()
    tables = re.findall(r"\| (?:Anyone with|Leaked) .*\n.*\n((?:\|.*\n)+)", text)
    for row, (start, test) in zip("".join(tables).splitlines(), ROWS.items(), strict=True):
        file, _, name = test.partition("::")
        assert row.startswith(f"| {start}")
        if (TOP / "apps").exists() or file.startswith("tests"):  # an sdist has no applications
            assert f"def {name}" in (TOP / file).read_text()


async def start(agents, **settings):
    """Start the only server, or restart it with other settings."""
    if agents.scopes:
        await agents.crash("s1")
    settings = {"bootstrap_expect": 1, "raft": QUICK, "acl": ACL} | settings
    agent = await agents.start_server("s1", **settings)
    await agent.wait_leader()
    return agent


def as_setting(key):
    return base64.b64encode(key).decode()


async def can_gossip(agent, key):
    options = {"keyring": rumor.Keyring(key), "cluster": agent.node.config.pool}
    async with rumor.open_agent(
        f"eve-{os.urandom(4).hex()}", config=rumor.Config.local(), **options
    ) as member:
        try:
            return bool(await member.join([agent.address]))
        except rumor.JoinFailed:
            return False


def contents(directory):
    return b"".join(file.read_bytes() for file in directory.rglob("*") if file.is_file())


# Registries.


@pytest.mark.long
async def test_a_management_token_replaces_no_certificate(agents, issue):
    agent = await start(agents, **issue("s1", ROLE))
    with pytest.raises(catalog.NoServers, match="requires TLS"):
        async with catalog.connect(agent.address, token=ROOT):
            pass


async def test_no_token_registers_a_script(agents):
    """Only the agent's own process can. A service's token registers no other service either."""
    agent = await start(agents, enable_script_checks=True)
    web = await create(agent, {"service": {"web": {"policy": "write"}}})
    async with catalog.connect(agent.address, token=web.secret) as client:
        await client.register(Service("web"))
        with pytest.raises(Denied, match="service:write"):
            await client.register(Service("db"))
        for caller in (client, client.with_token(ROOT)):
            with pytest.raises(Denied, match="script checks"):
                await caller.register(Service("web", checks=[SCRIPT]))
            with pytest.raises(Denied, match="script checks"):
                await caller.call(Registrar.register_check, SCRIPT, "web")
        assert () == await client.call(Registrar.checks)
        await agent.with_token(ROOT).register(Service("web", checks=[SCRIPT]))


@pytest.mark.long
async def test_the_gossip_key_gives_no_access_to_keys(agents, issue):
    settings = issue("s1", ROLE)
    agent = await start(agents, **settings, acl=AccessConfig())
    await agent.put("color", b"green")
    eve = await agents.start("eve", encrypt=settings["encrypt"], join=[agent.address], timeout=1)
    with pytest.raises(catalog.Unavailable):
        await eve.get("color")


@pytest.mark.parametrize("port", ["", "_wan"])
async def test_an_agent_with_certificates_needs_a_gossip_key_outside_loopback(agents, issue, port):
    settings = issue("s1", ROLE) | {f"bind{port}": "192.0.2.1:8300", f"encrypt{port}": None}
    with pytest.raises(catalog.ConfigError, match=f"set encrypt{port} .*insecure=True"):
        async with agents.open("s1", server=True, bootstrap_expect=1, **settings):
            pass


@pytest.mark.long
async def test_a_gossip_key_is_revoked_by_replacing_it(agents):
    """The agent has saved the leaked key in an earlier rotation."""
    first, leaked, new = (rumor.Keyring.new_key() for _ in range(3))
    agent = await start(agents, encrypt=as_setting(first))
    await agent.with_token(ROOT).call(Membership.change_keys, KeyAction.ROTATE, leaked)
    assert await can_gossip(agent, leaked)

    agent = await start(agents, encrypt=as_setting(new))
    assert (new,) == load_keyring(agent.node.config).keys  # the old key cannot even send
    assert [False, True] == [await can_gossip(agent, key) for key in (leaked, new)]


async def start_with_new_token(agents, **settings):
    agent = await start(agents, acl=evolve(ACL, initial_management="new"), **settings)
    with trio.fail_after(60):
        while True:  # the server creates the token in the background
            with suppress(catalog.TokenNotFound):
                await agent.with_token("new").read(Tokens.tokens)
                return agent
            await trio.sleep(0.05)


async def replace_all_tokens(agents, **settings):
    root = (await start_with_new_token(agents, **settings)).with_token("new")
    for token in (await root.read(Tokens.tokens)).value:
        if token.secret not in ("new", "anonymous"):
            await root.do(Tokens.delete_token, token.accessor)
    return await start_with_new_token(agents, **settings)  # a restart must not bring any back


@pytest.mark.long
async def test_tokens_are_revoked(agents):
    token = await create(await start(agents), {"key": {"color": {"policy": "write"}}})
    agent = await replace_all_tokens(agents)
    await agent.with_token("new").put("color", b"green")
    for secret in (token.secret, ROOT):
        with pytest.raises(catalog.TokenNotFound):
            await agent.with_token(secret).put("color", b"red")


@pytest.mark.long
async def test_the_credentials_in_a_leaked_directory_are_revoked(agents, tmp_path):
    first, key, new = (rumor.Keyring.new_key() for _ in range(3))
    agent = await start(agents, encrypt=as_setting(first))
    await agent.with_token(ROOT).call(Membership.change_keys, KeyAction.ROTATE, key)
    token = await create(agent, {"key": {"color": {"policy": "write"}}})
    await agents.crash("s1")
    assert all(text.encode() in contents(tmp_path) for text in (token.secret, as_setting(key)))

    agent = await replace_all_tokens(agents, encrypt=as_setting(new))
    assert not await can_gossip(agent, key)
    with pytest.raises(catalog.TokenNotFound):
        await agent.with_token(token.secret).put("color", b"red")


@pytest.mark.long
@pytest.mark.skipif(sys.platform == "win32", reason="it has no file modes")
@pytest.mark.parametrize("has_secret", [True, False])
async def test_files_are_private_and_contain_no_credential(agents, issue, tmp_path, has_secret):
    """They contain tokens, but neither the cluster secret nor a private key."""
    settings = {"secret": new_secret()} if has_secret else issue("s1", ROLE)
    credential = settings.get("secret") or settings["tls"].key.read_text().splitlines()[1]
    agents.directory = home = tmp_path / "home"
    home.mkdir()
    (home / "audit").touch(0o644)  # as 0.9 left it
    acl = evolve(ACL, audit_log=home / "audit", audit_log_bytes_max=4096)
    root = (await start(agents, acl=acl, **settings)).with_token(ROOT)
    await root.register(Service("web", checks=[catalog.TtlCheck(60)]), keep=True)
    for _ in range(30):
        await root.heartbeat("web")
    await root.backup(str(home / "backup"))
    await wait_until(lambda: any(home.rglob("checks")))
    await agents.crash("s1")

    modes = {file.name: file.stat().st_mode & 0o777 for file in home.rglob("*") if file.is_file()}
    assert {"audit", "audit.1", "backup", "checks", "registrations"} <= modes.keys()
    assert dict.fromkeys(modes, 0o600) == modes
    assert credential.encode() not in contents(home)


@pytest.mark.long
async def test_logs_contain_no_credential(agents, issue, tmp_path, caplog):
    caplog.set_level("DEBUG")
    settings, tls = issue("s1", ROLE), tls_of(issue("user.dc1.catalog"))
    agent = await start(agents, acl=evolve(ACL, audit_log=tmp_path / "audit"), **settings)
    token = await create(agent, {"key": {"color": {"policy": "write"}}})
    async with catalog.connect(agent.address, tls=tls, token=token.secret) as client:
        await client.put("color", b"green")
        for caller in (client, client.with_token("a mistyped token")):
            with pytest.raises(Denied):
                await caller.put("size", b"large")
    await agents.crash("s1")

    logs = caplog.text + (tmp_path / "audit").read_text()
    assert token.accessor in logs
    assert not any(text in logs for text in (token.secret, "mistyped", settings["encrypt"]))


@pytest.mark.parametrize("report_only", [False, True])
async def test_a_request_adds_only_a_short_line_to_a_log(agents, tmp_path, caplog, report_only):
    agent = await start(
        agents, acl=evolve(ACL, audit_log=tmp_path / "audit", report_only=report_only)
    )
    async with catalog.connect(agent.address) as stranger:
        for letter in "k\n\N{SNAKE}":
            with suppress(Denied, ValueError):
                await stranger.read(Keys.get, letter * 100_000)
        with suppress(catalog.Aborted):
            await stranger.transact([PutKey(f"{number:01000}", b"") for number in range(100)])
    await agents.crash("s1")

    lines = (tmp_path / "audit").read_bytes().splitlines()
    assert any(b"kkk...kkk" in line for line in lines)
    assert any(b" more" in line for line in lines)
    assert max(map(len, [*lines, *caplog.messages])) < 3000


def test_a_field_cannot_flood_a_log_or_forge_a_line(caplog):
    log_event(logging.getLogger(), logging.ERROR, "test", "%(key)s", key="a\nb" + "c" * 10_000)
    assert re.fullmatch(r"a\\nbc{996}\.\.\.c{1000}", *caplog.messages)


# Replicated classes.


def serve(address, directory, tls):
    settings: Any = {"name": "ann", "members": {"ann": address}, "raft": QUICK, "cluster": CLUSTER}
    return quorum.serve(Counter(), data_dir=directory / "ann", tls=tls, **settings)


async def read(server, tls, timeout=60):
    async with quorum.connect(server, tls=tls, timeout=timeout) as client:
        return await client.read(Counter.get)


@pytest.mark.long
async def test_a_client_is_revoked_by_removing_it(unused_address, tmp_path):
    """It can act as a server neither before nor afterwards."""
    issuer, address = Issuer(tmp_path), unused_address
    ann, eve = issuer.issue("ann"), issuer.issue_client("eve")
    async with serve(address, tmp_path, evolve(ann, clients=["eve"])):
        assert 0 == await read(f"ann={address}", eve)
        assert not await completes_handshake(address, "raft", evolve(eve).client_context())
    async with serve(address, tmp_path, evolve(ann, clients=["web"])):
        assert 0 == await read(f"ann={address}", issuer.issue_client("web"))
        with pytest.raises(quorum.Unavailable, match="is not accepted"):
            await read(f"ann={address}", eve, timeout=1)
        for tls in (eve, issuer.issue_client("eve", "server.dc2.catalog")):
            assert not await completes_handshake(address, "raft", tls.client_context())
        assert await completes_handshake(address, "raft", issuer.issue("eve").client_context())


async def test_a_server_without_the_role_does_not_start(unused_address, tmp_path):
    with pytest.raises(quorum.ConfigError, match=f"has not started.*server role.*{ROLE}"):
        async with serve(unused_address, tmp_path, Issuer(tmp_path).issue_client("ann")):
            pass
    assert not (tmp_path / "ann").exists()


@pytest.mark.long
async def test_a_renewal_without_the_role_is_not_used(unused_address, tmp_path, caplog):
    issuer = Issuer(tmp_path)
    ann, renewed = issuer.issue("ann"), issuer.issue_client("ann")
    async with serve(unused_address, tmp_path, ann):
        renewed.cert.replace(ann.cert)
        renewed.key.replace(ann.key)
        assert 0 == await read(f"ann={unused_address}", issuer.issue("bob"))
    assert "the old one stays: it lacks the server role" in caplog.text


@pytest.mark.long
async def test_a_client_refuses_a_server_without_the_role(unused_address, tmp_path, monkeypatch):
    monkeypatch.setattr("quorum.net._tcp.check_own_role", lambda _tls: None)
    issuer = Issuer(tmp_path)
    async with serve(unused_address, tmp_path, evolve(issuer.issue_client("ann"), clients="web")):
        with pytest.raises(quorum.Unavailable, match="lacks the server role"):
            await read(f"ann={unused_address}", issuer.issue_client("web"), timeout=2)


@pytest.mark.long
@pytest.mark.skipif(not shutil.which("openssl"), reason="openssl is not installed")
async def test_the_certificates_of_the_guide_work(unused_address, tmp_path, monkeypatch):
    page = (TOP / "docs/reference/servers.md").read_text()
    monkeypatch.chdir(tmp_path)
    script = page.partition("<!-- commands: certificates -->\n```sh")[2].partition("```")[0]
    await trio.run_process(["sh", "-ec", script])
    ann = quorum.Tls(ca="ca.pem", cert="ann.pem", key="ann.key", clients=["web"])
    web = quorum.Tls(ca="ca.pem", cert="web.pem", key="web.key")
    async with serve(unused_address, tmp_path, ann):
        assert 0 == await read(f"ann={unused_address}", web)


@pytest.mark.long
async def test_a_private_key_is_revoked_by_replacing_the_ca(nursery, tmp_path):
    site, issuer = Site(nursery, tmp_path), Issuer(tmp_path)
    old, new = issuer.ours.cert_pem.bytes(), issuer.foreign.cert_pem.bytes()
    authority = issuer.write(old)
    files = {name: evolve(issuer.issue(name), ca=authority) for name in NAMES}
    leaked = evolve(issuer.issue("n2"), ca=issuer.write(old + new))
    for name in NAMES:
        await site.start(name, tls=files[name])
    server = f"n1={site.members['n1']}"
    assert 0 == await read(server, leaked)

    authority.write_bytes(old + new)
    for name in NAMES:
        renewed = issuer.issue(name, authority=issuer.foreign)
        renewed.cert.replace(files[name].cert)
        renewed.key.replace(files[name].key)
    authority.write_bytes(new)
    for name in NAMES:
        await site.stop(name)
        await site.start(name, tls=files[name])
        await site.wait_converged(site.members)
    with pytest.raises(quorum.Unavailable):
        await read(server, leaked, timeout=1)


def listening_ports():
    return {it.laddr for it in psutil.Process().net_connections() if it.status == "LISTEN"}


async def test_a_server_without_an_address_opens_no_port(unused_address, tmp_path):
    """This holds after a restart, even if it has had an address meanwhile."""
    before = listening_ports()
    for total, bind in enumerate([None, unused_address, None], 1):
        async with quorum.serve(Counter(), data_dir=tmp_path, bind=bind, raft=QUICK) as counter:
            assert total == await counter.do(Counter.add, 1)
            assert bool(bind) == bool(listening_ports() - before)

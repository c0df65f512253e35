"""One secret closes the gossip, the Raft connections and the requests of a registry."""

from __future__ import annotations

import pytest

import catalog
import quorum
from catalog._cluster.config.open_ports import agent_warnings, check_protection
from catalog._cluster.keyring import load_keyring
from catalog.operator import KeyAction, Membership
from quorumkit import free_ports
from quorumkit._tls.secret import new_secret
from tests.quorum.net.helpers import wait_until

OLD, NEW = new_secret(), new_secret()


def server(name, **settings):
    raft = quorum.Config(election_timeout=0.3)
    return catalog.open_catalog(catalog.AgentConfig(name, server=True, raft=raft, **settings))


@pytest.fixture
def address():
    return f"127.0.0.1:{free_ports(1)[0]}"


@pytest.mark.long
async def test_servers_and_clients_work_together_while_the_secret_is_replaced(address):
    """Each proves its first secret, and accepts both."""
    both = f"{NEW}\n{OLD}"
    async with (
        server("ann", bind=address, bootstrap_expect=2, secret=f"{OLD}\n{NEW}"),
        server("bob", bind="127.0.0.1:0", bootstrap_expect=2, join=address, secret=both) as bob,
        catalog.connect(address, secret=OLD) as client,
        quorum.connect(address, secret=both) as operator,
    ):
        await client.register(catalog.Service("web", port=80))
        assert 1 == len((await bob.lookup("web")).instances)
        assert ("ann", "bob") == (await operator.status()).members.voters
        with pytest.raises(ValueError, match="come from the secret"):
            await client.call(Membership.change_keys, KeyAction.ROTATE, bytes(32))


@pytest.mark.parametrize("theirs", [OLD, None, f"{OLD}\n{NEW}"], ids=["wrong", "none", "retired"])
async def test_a_peer_without_the_secret_is_refused_and_both_ends_say_why(address, caplog, theirs):
    """It comes as a client, and as a server that wants to join."""
    async with server("ann", bind=address, bootstrap_expect=1, secret=NEW) as ann:
        with pytest.raises(catalog.NoServers, match="secret"):
            async with catalog.connect(address, secret=theirs):
                pass
        await wait_until(lambda: any("secret" in line for line in caplog.messages))
        with pytest.raises(catalog.StartError, match="secret"):
            async with server("eve", bind="127.0.0.1:0", join=address, secret=theirs):
                pass
        assert ["ann"] == [member.name for member in await ann.members()]


@pytest.mark.parametrize("setting", ["bind", "bind_wan"])
async def test_a_start_outside_loopback_needs_a_secret_or_tls_or_insecure(tmp_path, setting):
    """The agent is refused before it listens, or writes a file."""
    outside = {"bind": "127.0.0.1:0", setting: "192.0.2.1:8300"}
    with pytest.raises(catalog.ConfigError, match=f"{setting} 192.0.2.1:8300 .*insecure=True"):
        async with server("ann", bootstrap_expect=1, data_dir=tmp_path, **outside):
            pass
    assert [] == [*tmp_path.iterdir()]


def test_a_name_that_begins_like_a_loopback_address_needs_a_secret():
    """It can resolve to any address."""
    with pytest.raises(catalog.ConfigError, match="reachable from other machines"):
        check_protection(catalog.AgentConfig("ann", bind="127.example.org:8300"))


def test_a_secret_or_tls_or_insecure_allows_a_start_outside_loopback(monkeypatch, issue):
    """The variable is that of `quorum`."""
    for settings in ({"secret": NEW}, {"insecure": True}, issue("ann")):
        check_protection(catalog.AgentConfig("ann", bind="192.0.2.1:8300", **settings))
    monkeypatch.setenv("QUORUM_INSECURE", "1")
    check_protection(catalog.AgentConfig("ann", bind="192.0.2.1:8300"))


def test_the_secret_replaces_the_gossip_keys_and_is_kept_nowhere(tmp_path):
    """No file and no `repr` has it, and each gossip pool gets its own key."""
    config = catalog.AgentConfig("ann", bind="10.0.0.1:8300", data_dir=tmp_path, secret=NEW)
    assert load_keyring(config).primary != load_keyring(config, wan=True).primary
    assert [] == [*agent_warnings(config), *tmp_path.iterdir()]
    assert NEW not in f"{config!r} {config.load_tls()!r}"

"""Tests of an agent process that reloads its configuration or leaves, also by signals."""

from __future__ import annotations

import base64

import pytest
import trio

import rumor
from catalog.operator import AgentControl, KeyAction, Membership

TEST_TIMEOUT = 40.0
ENCRYPT = base64.b64encode(bytes(range(32))).decode()


async def test_reload_without_a_config_file_is_an_error(agents):
    """Only an agent that was started with a file can reload it."""
    agent = await agents.start("s1", server=True, bootstrap_expect=1)
    with pytest.raises(ValueError, match="no configuration file"):
        await agent.call(AgentControl.reload)


async def test_a_join_request_merges_two_gossip_pools(agents, unused_address):
    """The error names an address that does not answer."""
    first = await agents.start("s1", server=True, bootstrap_expect=1)
    client = await agents.start("c1")
    assert 1 == await client.call(Membership.join_gossip, (first.address,))
    assert 2 == len(await client.members())
    with pytest.raises(Exception, match="no seed answered"):
        await client.call(Membership.join_gossip, (unused_address,))


@pytest.mark.long
async def test_gossip_key_changes_reach_all_agents_and_persist(agents, tmp_path):
    """One request changes them. An agent without keys refuses the request."""
    plain = await agents.start("p1", server=True, bootstrap_expect=1)
    with pytest.raises(ValueError, match="no keyring"):
        await plain.call(Membership.change_keys)
    first = await agents.start_server("s1", bootstrap_expect=1, encrypt=ENCRYPT)
    second = await agents.start("c1", join=[first.address], encrypt=ENCRYPT)
    new = rumor.Keyring.new_key()
    with trio.fail_after(TEST_TIMEOUT):
        report = await second.call(Membership.change_keys, KeyAction.ROTATE, new)

    expected = (2, {rumor.Keyring.fingerprint(new): 2}, ())
    assert expected == (report.members, report.keys, report.silent)
    assert base64.b64encode(new).decode() in (tmp_path / "s1" / "keyring.json").read_text()
    with pytest.raises(ValueError, match="a key is"):
        await second.call(Membership.change_keys, KeyAction.USE, b"short")

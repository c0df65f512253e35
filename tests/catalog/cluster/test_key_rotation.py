"""A change of gossip keys does not lock out agents silently."""

from __future__ import annotations

import base64

import pytest

from catalog import Service, Unavailable
from catalog.operator import KeyAction, Membership

pytestmark = pytest.mark.long

NEW = bytes(32)
OLD_TEXT, NEW_TEXT = (base64.b64encode(key).decode() for key in (bytes(range(32)), NEW))


async def test_a_rotation_names_the_agents_that_have_not_reconnected(agents, caplog):
    """After `force` both sides log the mismatch, and the new key in `encrypt` repairs it."""
    server = await agents.start_server("s1", bootstrap_expect=1, encrypt=OLD_TEXT)
    home = agents.directory / "c1"
    client = await agents.start("c1", join=[server.address], encrypt=OLD_TEXT, data_dir=home)
    await client.register(Service("web"))
    await server.call(Membership.change_keys, KeyAction.ROTATE, bytes(range(1, 33)))
    await agents.crash("c1")
    await agents.crash("s1")
    server = await agents.start_server("s1", encrypt=OLD_TEXT)
    assert "s1: encrypt is an old key" in caplog.text

    with pytest.raises(Unavailable, match="gossip does not reach c1"):
        await server.call(Membership.change_keys, KeyAction.ROTATE, NEW)
    await server.call(Membership.change_keys, KeyAction.ROTATE, NEW, force=True)

    caplog.clear()
    async with agents.open("c1", join=[server.address], encrypt=OLD_TEXT, data_dir=home):
        assert "has another name, cluster or key" in caplog.text  # it runs alone, as in an outage
    assert any(line.startswith("s1") and "key" in line for line in caplog.messages)
    await agents.start("c1", join=[server.address], encrypt=NEW_TEXT, data_dir=home)

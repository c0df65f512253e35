"""Agents find their cluster by host names, SRV records and discovery functions."""

from __future__ import annotations

import pytest
import trio

from catalog import AgentConfig, open_catalog
from catalog._cluster.config.addresses import parse_address
from tests.catalog.conftest import TEST_TIMEOUT
from tests.rumor.trio.test_seeds import Names


@pytest.mark.usefixtures("loopback_addresses")
async def test_servers_with_one_name_for_all_elect_a_leader(agents, unused_address, caplog):
    """At first the name has only the server's own address; another seed never resolves."""
    caplog.set_level("INFO", "rumor")
    _, port = parse_address(unused_address)
    names = Names(servers=["127.0.0.2"])
    trio.socket.set_custom_hostname_resolver(names)
    settings = {"server": True, "bootstrap_expect": 2}
    join = [f"servers.example:{port}"]
    first = await agents.start("s1", bind=f"127.0.0.2:{port}", join=join, **settings)
    assert "lead only to this agent itself" in caplog.text

    names.names["servers.example"] = ["127.0.0.3", "127.0.0.4", "127.0.0.2"]
    await agents.start("s2", bind=f"127.0.0.3:{port}", join=["gone.example:1", *join], **settings)
    with trio.fail_after(TEST_TIMEOUT):
        await first.wait_leader()


async def test_an_agent_joins_by_srv_records_or_by_a_function(agents, monkeypatch):
    """Both give host and port."""
    first = await agents.start("a")

    async def discover(*_name):
        return [first.address]

    monkeypatch.setattr("rumor._seeds._look_up_srv", discover)
    await agents.start("b", join=["_gossip._tcp.example.org"])
    async with open_catalog(AgentConfig("c", bind="127.0.0.1:0"), discover=discover) as last:
        assert ["a", "b", "c"] == [member.name for member in await last.members()]


async def test_an_agent_at_the_ipv6_wildcard_accepts_ipv4(agents):
    """Joining uses TCP, so this tests the listener."""
    try:
        trio.socket.socket(trio.socket.AF_INET6).close()
    except OSError:
        pytest.skip("this machine has no IPv6")
    first = await agents.start("a", bind="[::]:0", advertise="127.0.0.1:0", insecure=True)
    second = await agents.start("b", join=[first.address])
    assert 2 == len(await second.members())

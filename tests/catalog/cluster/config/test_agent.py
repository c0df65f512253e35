"""Tests of the validation of an agent's settings."""

from __future__ import annotations

import contextlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from catalog._cluster.config.addresses import parse_address
from catalog._cluster.config.agent import AgentConfig
from catalog.errors import ConfigError
from quorum import Config
from quorumkit._net.addresses import format_address


@pytest.mark.parametrize(
    ("text", "address"),
    [
        ("127.0.0.1:8300", ("127.0.0.1", 8300)),
        ("localhost:0", ("localhost", 0)),
        ("[::1]:8300", ("::1", 8300)),
    ],
)
def test_addresses_are_host_and_port(text, address):
    """An IPv6 host stands in brackets; writing inverts reading."""
    assert address == parse_address(text)
    assert text == format_address(address)


@given(st.text(max_size=20))
def test_an_invalid_address_is_refused(text):
    """Any text gives an address or one error."""
    with contextlib.suppress(ConfigError):
        host, port = parse_address(text)

        assert host
        assert 0 <= port <= 65535


@pytest.mark.parametrize(
    ("settings", "says"),
    [
        ({"name": ""}, "name must have"),
        ({"name": "a\n"}, "name must have"),
        ({"name": "ä" * 33}, "at most 64 bytes"),
        ({"bind": "8300"}, "bind must be host:port"),
        ({"bind": "127.0.0.1:70000"}, "bind must be host:port"),
        ({"bind": "::1:8300"}, "in brackets"),
        ({"bind": "0.0.0.0:8300"}, "set advertise"),
        ({"advertise": "0.0.0.0:8300"}, "set advertise"),
        ({"join": "127.0.0.1:8300,nowhere"}, "join must be host:port"),
        ({"join": ["nowhere"]}, "join must be host:port"),
        ({"server": True}, "needs bootstrap_expect"),
        ({"server": True, "bootstrap_expect": -1}, "count of servers"),
        ({"server": True, "bootstrap_expect": True}, "count of servers"),
        ({"server": True, "bootstrap_expect": 10}, "use 3 or 5"),
        ({"bootstrap_expect": 3}, "for servers only"),
        ({"meta": {"a": "x" * 300}}, "meta has 301 bytes"),
        ({"meta": {"a": 1}}, "str to str"),
        ({"timeout": 0}, "timeout must be a number of seconds"),
        ({"cluster": ""}, "cluster must have"),
        ({"encrypt": "AAAA"}, "32 random bytes"),
        ({"encrypt": "?"}, "32 random bytes"),
        ({"connections_per_host_max": 0}, "at least 1"),
        ({"datacenter": "dc.1"}, "it is used in DNS names"),
        ({"datacenter": "d" * 30, "cluster": "c" * 31}, "at most 60 bytes together"),
        ({"bind_wan": "127.0.0.1:8302"}, "bind_wan is for servers"),
        ({"retry_join_wan": ["127.0.0.1:8302"]}, "need bind_wan"),
        ({"retry_join": ["10.0.0.1:8300"]}, "addresses belong in join"),
        ({"data_dir": ""}, "directory is empty"),
        ({"raft": Config(command_bytes_max=65_536)}, "command_bytes_max is 65536, must be at"),
        ({"timeout": "7s"}, "timeout must be a number of seconds"),
    ],
)
def test_an_invalid_setting_is_named(settings, says):
    """The error says which setting, and what to write instead."""
    with pytest.raises(ConfigError, match=says):
        AgentConfig(**{"name": "a", **settings})


def test_a_dev_agent_is_a_server_by_itself():
    """It runs in memory without peers, so its election timeout is short."""
    config = AgentConfig.dev()

    assert (True, 1, None) == (config.server, config.bootstrap_expect, config.data_dir)
    assert 0.1 == config.raft.election_timeout


def test_a_server_with_data_needs_no_bootstrap_setting():
    """The agent checks at startup whether the directory has data."""
    assert AgentConfig("a", server=True, data_dir="x").data_dir is not None


def test_no_two_pools_of_gossip_have_the_same_label():
    """This holds for any names of clusters and data centres, even the WAN pool's name."""
    names = [(first, second) for first in ("a", "a/b", "a/*") for second in ("b", "c")]
    configs = [AgentConfig("s", cluster=cluster, datacenter=dc) for cluster, dc in names]
    pools = {config.pool for config in configs}

    assert len(pools) == len(configs)
    assert not pools & {config.pool_wan for config in configs}

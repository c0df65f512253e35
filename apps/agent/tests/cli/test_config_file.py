"""The configuration file."""

from __future__ import annotations

from pathlib import Path

import pytest
from attrs import evolve

import rumor
from catalog._agent.local.registrar import Registrar
from catalog._cluster.config.agent import AgentConfig
from catalog._cluster.config.autopilot import AutopilotConfig
from catalog._registry.services.checks import HttpCheck, TtlCheck
from catalog._registry.services.values import Service
from catalog.errors import ConfigError
from catalog_agent.addresses import DEFAULT_AGENT
from catalog_agent.cli.config_file import (
    JOIN_SECONDS,
    Settings,
    load_services,
    load_settings,
    parse_settings,
)
from catalog_agent.dns.settings import DnsSettings
from catalog_agent.registry import open_agent

TEXT = """
name = "s1"
server = true
data_dir = "/var/lib/catalog"
join = ["10.0.0.2:8300"]
timeout = 3
log_level = "warning"
http = "127.0.0.1:8500"

[dns_settings]
recursors = ["10.0.0.1:53"]
only_passing = true

[meta]
rack = "r1"

[autopilot]
stable_seconds = 30

[[service]]
name = "web"
port = 80
tags = ["blue"]

  [[service.check]]
  type = "http"
  url = "http://127.0.0.1/health"
  interval = 5

  [[service.check]]
  type = "ttl"
  ttl = 15

[[service]]
name = "db"
"""


def test_a_file_can_contain_all_settings():
    """Simple settings are keys, and nested settings are tables."""
    checks = (HttpCheck("http://127.0.0.1/health", interval=5), TtlCheck(15))
    config = AgentConfig(
        "s1",
        server=True,
        data_dir="/var/lib/catalog",
        join=["10.0.0.2:8300"],
        retry_join=JOIN_SECONDS,
        timeout=3,
        meta={"rack": "r1"},
        autopilot=AutopilotConfig(stable_seconds=30),
    )

    assert parse_settings(TEXT) == Settings(
        config,
        (Service("web", port=80, tags=["blue"], checks=checks), Service("db")),
        log_level="warning",
        http="127.0.0.1:8500",
        dns_settings=DnsSettings(recursors=("10.0.0.1:53",), only_passing=True),
    )


@pytest.mark.parametrize(
    ("text", "says"),
    [
        ("", "name"),
        ("name = 'a'\nnmae = 'b'", "no setting 'nmae'"),
        ("name = 'a'\ntimeout = 'x'", "the file"),
        ("name = 'a'\nlog_level = 'loud'", "log_level must be one of"),
        ("name = 'a'\nservice = 7", r"write \[\[service\]\]"),
        ("name = 'a'\n[autopilot]\nspeed = 1", r"\[autopilot\] has no setting 'speed'"),
        ("name = 'a'\n[raft]\nheartbeat = -1.0", r"\[raft\]: heartbeat"),
        ("name = 'a'\n[gossip]\nprobe_interval = 0.0", r"\[gossip\]: probe_interval"),
        ("name = 'a'\n[dns_settings]\ndomain = '.'", r"\[dns_settings\]: dns domain"),
        ("name = 'a'\nautopilot = 3", r"\[autopilot\] must be a table"),
        ("name = 'a'\n[[service]]\nport = 80", r"\[\[service\]\]"),
        ("name = 'a'\n[[service]]\nname = 'w'\n[[service.check]]\ntype = 'x'", "type must be one"),
        ("name = 'a'\n[[service]]\nname = 'w'\n[[service.check]]\ntype = 'ttl'", "ttl"),
        ("name = 'a'\n[[service]]\nname = 'w'\n[[service]]\nname = 'w'", "two services"),
    ],
)
def test_an_invalid_setting_is_named(text, says):
    """A misspelt name is never ignored silently."""
    with pytest.raises(ConfigError, match=says):
        parse_settings(text)


def test_an_unreadable_config_file_is_named_in_the_error(tmp_path: Path):
    """The error names a file that is missing, not TOML, or not text."""
    for content in (None, b"name =", b"\xff"):
        path = tmp_path / "agent.toml"
        if content is not None:
            path.write_bytes(content)
        with pytest.raises(ConfigError, match=r"agent\.toml"):
            load_settings(path)


@pytest.mark.parametrize("load", [load_settings, load_services])
@pytest.mark.parametrize("text", ['{"service": {"name": "web"}}', 'service {\n  name = "web"\n}'])
def test_a_file_of_consul_is_refused_with_the_expected_format(tmp_path: Path, load, text):
    """The parser's own message names only the position."""
    path = tmp_path / "web.json"
    path.write_text(text)

    with pytest.raises(ConfigError, match=r"not valid TOML: .*line 1.*JSON and HCL"):
        load(path)


def test_what_needs_a_restart_is_listed():
    """Every change needs a restart, except those of the log level and the services."""
    old = parse_settings(TEXT)
    new = evolve(
        old, services=(), log_level="info", http=None, config=evolve(old.config, timeout=4)
    )

    assert ("timeout", "http") == old.fixed(new)


def test_wan_gossip_has_its_own_defaults():
    """Omitted settings get the WAN defaults, not the LAN ones."""
    config = parse_settings('name = "s1"\n[gossip_wan]\nprobe_interval = 4.5').config

    assert evolve(rumor.Config.wan(), probe_interval=4.5) == config.gossip_wan
    assert rumor.Config.lan() == config.gossip
    with pytest.raises(ConfigError, match=r"\[gossip_wan\] must be a table"):
        parse_settings('name = "s1"\ngossip_wan = 3')


def test_on_a_signal_servers_stop_and_clients_leave_the_cluster():
    """This is the default at a signal, and a setting overrides it."""
    server, client = 'name = "a"\nserver = true\nbootstrap_expect = 1\n', 'name = "a"\n'

    assert [False, True] == [parse_settings(server).leaves, parse_settings(client).leaves]
    assert parse_settings(server + "leave_on_terminate = true").leaves
    assert not parse_settings(client + "leave_on_terminate = false").leaves


async def test_the_settings_of_features_reach_the_agent():
    """They stand at the top of the file, beside those of the agent itself."""
    settings = parse_settings('name = "a"\nmaintenance = "disks"\ngossip_services_bytes_max = 10')

    async with open_agent(evolve(settings.config, bind="127.0.0.1:0", serverless=True)) as agent:
        (check,) = await agent.call(Registrar.checks)
        assert "disks" == check.state.notes
        with pytest.raises(ValueError, match="the limit is 10;"):
            await agent.register(Service("web"))


def test_an_invalid_setting_of_a_feature_is_refused_with_the_file():
    """Both `catalog validate` and a reload detect the invalid setting."""
    with pytest.raises(ConfigError, match="gossip_services_bytes_max"):
        parse_settings('name = "a"\ngossip_services_bytes_max = 2000000')


@pytest.mark.parametrize("line", ["sync_interval = 5", "[gossip]\ngossip_nodes = 2", "[tuning]"])
def test_a_private_setting_is_refused(line):
    """0.9 accepted the first two, and an operator must learn that they have no effect."""
    with pytest.raises(ConfigError, match="has no setting"):
        parse_settings(f'name = "a"\n{line}')


def test_commands_look_for_an_agent_where_it_listens_by_default():
    """The command has this address as a constant, so that it need not load an agent's settings."""
    assert DEFAULT_AGENT == parse_settings('name = "ann"').config.bind

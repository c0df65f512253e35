"""Tests of an agent's Prometheus metrics."""

from __future__ import annotations

import builtins
from functools import partial
from math import inf

import pytest
import trio
from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.parser import text_string_to_metric_families

import quorum.metrics
from catalog import AgentConfig, Registry, Service, TtlCheck, connect, open_catalog
from catalog._agent.metrics import exported
from catalog.operator import AgentControl


def values(text):
    """Return the value of each sample, by its name and labels."""
    return {
        (sample.name, *sorted(sample.labels.values())): sample.value
        for family in text_string_to_metric_families(text)
        for sample in family.samples
    }


async def knows_its_age(server) -> bool:
    """A server measures it once a second, so it is infinite just after the start."""
    return bool(server.node.server.age < inf)


@pytest.mark.long
async def test_a_server_exports_catalog_gossip_and_raft_metrics(agents, eventually):
    """They are available by request, and in the application's own Prometheus registry."""
    server = await agents.start("s1", server=True, bootstrap_expect=1, bind_wan="127.0.0.1:0")
    client = await agents.start("c1", join=[server.address])
    await server.register(Service("web", checks=[TtlCheck(60.0, id=check_id) for check_id in "ab"]))
    await eventually(partial(knows_its_age, server))
    async with connect(server.address) as user:
        found = values(await user.call(AgentControl.metrics))
        edge = values(await client.call(AgentControl.metrics))

    assert 1.0 == found["catalog_services", "s1"]
    assert 2.0 == found["catalog_checks", "critical", "s1"]
    assert 0.0 == found["catalog_checks", "passing", "s1"]
    assert 2.0 == found["catalog_members", "alive", "s1"]
    assert 1.0 == found["catalog_wan_members", "alive", "s1"]
    assert ("catalog_wan_members", "alive", "c1") not in edge
    assert 1.0 <= found["catalog_connections", "s1"]
    assert 0.0 <= found["catalog_replica_age_seconds", "s1"] < 60.0
    assert 1.0 == found["quorum_has_leader", "s1"]
    assert ("catalog_gossip_bytes_sent_total", "c1") in edge
    assert not [name for name, *_ in edge if name.startswith("quorum_")]
    registry = CollectorRegistry()
    with exported(server, registry):
        assert 1.0 == registry.get_sample_value("catalog_services", {"agent": "s1"})
    assert registry.get_sample_value("catalog_services", {"agent": "s1"}) is None


async def test_without_the_extra_it_says_what_to_install(agents, monkeypatch):
    """No other feature needs the extra."""
    agent = await agents.start("s1", server=True, bootstrap_expect=1)
    load = builtins.__import__

    def refuse(name, *rest):
        if name == "catalog._agent.metrics":
            raise ModuleNotFoundError(name)
        return load(name, *rest)

    monkeypatch.setattr(builtins, "__import__", refuse)
    with pytest.raises(ValueError, match=r"quorumkit\[metrics\]"):
        await agent.call(AgentControl.metrics)


@pytest.mark.long
async def test_servers_of_one_process_share_their_help_lines(agents):
    """Parsers refuse a second HELP line for a name."""
    first, second = [await agents.start(name, server=True, bootstrap_expect=1) for name in "ab"]
    await first.wait_leader()
    await second.wait_leader()
    registry = CollectorRegistry()
    with exported(first, registry), quorum.metrics.exported(second.server, registry):
        text = generate_latest(registry).decode()

    assert 1 == text.count("# HELP quorum_has_leader ")
    assert 2 == text.count("quorum_has_leader{")


def test_a_blocking_agent_is_scraped_outside_trio(quorum_cluster):
    """`start_http_server` has threads of its own."""
    registry = CollectorRegistry()
    with exported(quorum_cluster(Registry, servers=1)["s1"], registry):
        found = values(generate_latest(registry).decode())

    assert ("catalog_replica_age_seconds", "s1") in found


@pytest.mark.long
async def test_an_agent_is_scraped_from_another_thread(agents):
    """Its numbers are read in trio's thread."""
    agent = await agents.start("a", server=True, bootstrap_expect=1)
    await agent.wait_leader()
    registry = CollectorRegistry()
    with exported(agent, registry):
        text = await trio.to_thread.run_sync(generate_latest, registry)

    assert ("catalog_connections", agent.name) in values(text.decode())


def test_a_node_whose_event_loop_has_ended_does_not_fail_the_scrape():
    """The registry may have other metrics."""

    async def run():
        async with open_catalog(AgentConfig.dev(name="n1", bind="127.0.0.1:0")) as node:
            return node

    registry = CollectorRegistry()
    with exported(trio.run(run), registry):
        assert ["quorumkit_build_info"] == [metric.name for metric in registry.collect()]

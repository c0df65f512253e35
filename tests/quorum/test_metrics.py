"""Tests of quorum.metrics: the Prometheus metrics of a process's servers."""

from __future__ import annotations

from contextlib import ExitStack
from importlib.metadata import version
from pathlib import Path

import attrs
import pytest
import trio
from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.parser import text_string_to_metric_families

import quorum
from quorum._config import tuned
from quorum._server.counters import Counters
from quorum.batteries import Counter
from quorum.blocking import open_replica
from quorum.health import check
from quorum.lowlevel import Members, MemoryNetwork, MemoryStorage
from quorum.metrics import COUNTERS, GAUGES, exported
from quorum.testing import open_cluster
from tests.quorum.calls.test_slow_calls import parts
from tests.quorum.replica.test_batches import Notes


def samples(registry):
    """All samples in the text that would be scraped."""
    text = generate_latest(registry).decode()
    return {
        (sample.name, *sorted(sample.labels.values())): sample.value
        for family in text_string_to_metric_families(text)
        for sample in family.samples
    }


async def test_servers_export_their_gauges_and_counters(autojump_clock, cluster):
    """The metrics cover state, roles, peers and counters, for several servers together."""
    await cluster.start()
    leader = await cluster.leader()
    await leader.propose_many([b"a", b"b", b"c"])
    await cluster.agree()
    registry = CollectorRegistry()
    with ExitStack() as stack:
        for server in cluster.servers.values():
            stack.enter_context(exported(server, registry))
        found = samples(registry)
        assert 1 == found["quorumkit_build_info", version("quorumkit")]
        assert 1 == generate_latest(registry).count(b"quorumkit_build_info{")
        for server in cluster.servers.values():
            statistics = server.statistics()
            for name in GAUGES:
                assert getattr(statistics, name) == found[f"quorum_{name}", server.name]
            for name in COUNTERS:
                assert (
                    getattr(server.counters(), name) == found[f"quorum_{name}_total", server.name]
                )
            assert 1 == found["quorum_has_leader", server.name]
            assert 3 == found["quorum_voters", server.name]
            assert (server is leader) == found["quorum_role", *sorted((server.name, "leader"))]
            assert 4 == found["quorum_entries_applied_total", server.name]
            assert 4 == found["quorum_entries_written_total", server.name]
            assert 1 == found["quorum_leader_changes_total", server.name]
            assert found["quorum_messages_received_total", server.name] > 1
            assert found["quorum_messages_sent_total", server.name] > 1
        for follower in cluster.followers(leader):
            assert 4 == found["quorum_match_index", *sorted((leader.name, follower.name))]
    assert {} == samples(registry)


def test_servers_of_threads_and_asyncio_are_exposed_as_well():
    """The wrappers of `quorum.aio` and `quorum.blocking` can be exported directly."""
    registry, members = CollectorRegistry(), Members(voters=("ann",))
    links = MemoryNetwork().link("ann")
    opening = open_replica("ann", Counter(), storage=MemoryStorage(members=members), links=links)
    with opening as counter, exported(counter.server, registry):
        assert 1 == samples(registry)["quorum_voters", "ann"]


async def test_a_second_server_of_the_same_name_is_refused():
    """Prometheus would drop the samples of one of them."""
    registry = CollectorRegistry()
    async with (
        open_cluster(Counter, names=["ann"]) as first,
        open_cluster(Counter, names=["ann"]) as second,
    ):
        with exported(first.servers["ann"], registry):
            with pytest.raises(ValueError, match="ann"), exported(second.servers["ann"], registry):
                pass
            assert 1 == generate_latest(registry).count(b"quorum_voters{")


async def test_calls_are_counted_with_their_errors_and_times():
    address, options = parts()
    registry = CollectorRegistry()
    async with (
        quorum.lowlevel.open_replica("a", Notes(), **options) as replica,
        quorum.connect(address) as client,
    ):
        for notes in (replica, client):
            await notes.do(Notes.add, 1)
            await notes.read(Notes.all)
            with pytest.raises(KeyError):
                await notes.do(Notes.add, -1)
        with trio.move_on_after(0):
            await replica.read(Notes.all)
        with exported(replica.server, registry):
            found = samples(registry)
    assert 4 == found["quorum_call_seconds_count", "a", "do"]
    assert 3 == found["quorum_call_seconds_bucket", "+Inf", "a", "read"]
    assert 0 < found["quorum_call_seconds_sum", "a", "do"]
    errors = {key[1:]: count for key, count in found.items() if "call_errors" in key[0]}
    assert 0 == errors["Indeterminate", "a", "do"], "an alert needs a value before the first error"
    assert {key: count for key, count in errors.items() if count} == {
        ("CommandFailed", "a", "do"): 2,
        ("Cancelled", "a", "read"): 1,
    }


async def test_transfers_of_snapshots_are_counted(autojump_clock, cluster):
    """Failed, confirmed and received transfers have separate counters."""
    cluster.config = tuned(cluster.config, snapshot_entries=10, tail_entries=0)
    await cluster.start()
    leader = await cluster.leader()
    laggard = cluster.followers(leader)[0].name
    await cluster.stop(laggard)
    for number in range(20):
        await leader.propose(b"%d" % number)
    original = cluster.links[leader.name].send_snapshot

    async def fail_once(to, message, snapshot):
        cluster.links[leader.name].send_snapshot = original
        raise OSError("cut")

    cluster.links[leader.name].send_snapshot = fail_once
    await cluster.start(laggard)
    await cluster.agree()
    counted = leader.counters()
    assert (1, 1) == (counted.snapshots_failed, counted.snapshots_sent)
    assert 1 == cluster.servers[laggard].counters().snapshots_received


def test_every_counter_has_a_help_and_every_name_is_documented():
    """Each new counter needs a description."""
    assert list(COUNTERS) == [field.name for field in attrs.fields(Counters)]
    text = (Path(__file__).parents[2] / "docs" / "reference" / "monitoring.md").read_text()
    names = (*GAUGES, *(f"{name}_total" for name in COUNTERS), "role", "match_index", "voters")
    assert [] == [name for name in names if f"`{name}`" not in text]


@pytest.mark.parametrize("fails", [False, True])
async def test_a_stopped_leader_neither_leads_nor_is_ready(autojump_clock, monkeypatch, fails):
    """Otherwise a dashboard shows two leaders, and a load balancer keeps a dead server."""
    storage, registry = MemoryStorage(members=Members(voters=("ann",))), CollectorRegistry()
    links = MemoryNetwork().link("ann")
    with pytest.raises(ZeroDivisionError) if fails else ExitStack():
        async with quorum.lowlevel.open_replica(
            "ann", Counter(), storage=storage, links=links
        ) as counter:
            await counter.do(Counter.add, 1)
            server = counter.server
            assert check(server.statistics()).ready
            if fails:
                monkeypatch.setattr(server._loop, "_step_core", lambda _: 1 / 0)
                server.submit(b"")
                await trio.sleep_forever()
    readiness = check(server.statistics())
    assert (False, "this server has stopped") == (readiness.ready, readiness.why)
    assert not server.is_leader
    with exported(server, registry):
        found = samples(registry)
    assert (0, 0) == (found["quorum_role", "ann", "leader"], found["quorum_has_leader", "ann"])

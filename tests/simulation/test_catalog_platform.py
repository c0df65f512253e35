"""The simulation of a container platform finds nothing, covers its steps, and is reproducible."""

from __future__ import annotations

import logging
from collections import Counter

import pytest
import trio
from attrs import evolve

from tests.simulation.platform import deployment
from tests.simulation.platform.__main__ import main
from tests.simulation.platform.copies import COPIES
from tests.simulation.platform.run import run
from tests.simulation.platform.steps import STARTS, STEPS, start_together, upgrade


@pytest.mark.parametrize("seed", [1, pytest.param(3, marks=pytest.mark.long)])
def test_a_few_seeds_break_no_guarantee(seed):
    """Servers are replaced, and the cluster is scaled."""
    assert run(seed).violation is None


@pytest.mark.long
@pytest.mark.parametrize("seed", range(8))
def test_followers_that_have_just_moved_can_elect_a_leader(seed, monkeypatch):
    """Suspicions last long, so gossip lists both at their old addresses when the leader stops."""
    monkeypatch.setattr(deployment, "GOSSIP", evolve(deployment.GOSSIP, suspicion_multiplier=15))

    async def kill_in_turn(cluster):
        await trio.sleep(20)
        for pod in sorted(cluster.servers, key=lambda pod: pod.node.raft.is_leader):
            await cluster.check_stop(pod)
            pod.start()
            await cluster.wait_ready()

    assert run(seed, start_together, kill_in_turn).violation is None


@pytest.mark.long
@pytest.mark.parametrize("seed", range(4))
def test_of_two_servers_with_one_name_the_unready_one_can_be_stopped(seed):
    """Follow the advice in limits.md for a server that was replaced while it was only cut off."""

    async def replace_during_partition(cluster):
        await trio.sleep(20)
        network = cluster.platform.network
        original = next(pod for pod in cluster.servers if not pod.node.raft.is_leader)
        replacement = cluster.add_server(name=original.name)
        replacement.may_fail = True
        replacement.start()
        network.cut(links := network.links_of(original.host))
        await trio.sleep(8.5)
        network.heal(links)
        await trio.sleep(60)

        [unready] = [pod for pod in cluster.servers if await pod.probe()]
        await cluster.stop([unready])
        cluster.servers.remove(unready)

    assert run(seed, start_together, replace_during_partition).violation is None


@pytest.mark.long
@pytest.mark.parametrize("step", COPIES)
def test_a_copy_does_not_affect_production(step):
    """It has production's seeds, and production's seeds lead to it."""
    assert run(0, start_together, step).violation is None


@pytest.mark.long
def test_no_step_breaks_a_guarantee():
    """Each step comes first twice, and each kind of first start occurs."""
    counts: Counter[str] = Counter()
    # Only some upgrades happen to send an order that the former release must refuse.
    upgrades = [turn * len(STEPS) + STEPS.index(upgrade) for turn in range(2, 5)]
    for seed in [*range(2 * len(STEPS)), *upgrades]:
        report = run(seed)
        assert report.violation is None, f"seed {seed}: {report.violation}"
        counts += report.counts

    assert counts.keys() >= {f"step: {step.__name__}" for step in STARTS + STEPS + COPIES}
    assert counts.keys() >= {
        "servers stop without leaving",
        "reads",
        "order: written",
        "order: Unavailable",
        "order: ProtocolError",
    }


@pytest.mark.long
def test_fresh_seeds_find_no_violation(fresh_seeds):
    """Each commit explores runs that no earlier one has."""
    for seed in fresh_seeds(2):
        assert (violation := run(seed).violation) is None, f"seed {seed}: {violation}"


@pytest.mark.long
def test_a_seed_determines_its_run(caplog, monkeypatch):
    """The command gives the same events again, in the same order, and exits with 0."""
    monkeypatch.setattr("logging.disable", lambda _: None)
    monkeypatch.setattr("gc.freeze", lambda: None)
    caplog.set_level(logging.INFO)
    logs = []
    for _ in range(2):
        caplog.clear()
        assert main(["--first", "6", "--seeds", "1"]) == 0
        logs.append([line for line in caplog.messages if line.startswith(("*", "Raft"))])

    assert logs[0] == logs[1]

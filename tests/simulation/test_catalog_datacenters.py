"""Several data centres under faults, checked individually and together."""

from __future__ import annotations

from random import Random
from typing import cast

import pytest

from tests.simulation.registry.invariants import Violation
from tests.simulation.registry.loops import Process
from tests.simulation.registry.wan.federation import Federation, run
from tests.simulation.registry.wan.traffic import measure

MUST_HAPPEN = (
    "answers expected: Autonomy",
    "changes told",
    "writes from afar: done",
)


@pytest.mark.long
@pytest.mark.parametrize(("datacenters", "seed"), [(2, 2), (3, 0)])
def test_invariants_hold_and_all_features_are_exercised(datacenters: int, seed: int) -> None:
    """The seeds exercise every checked property."""
    missing = list(MUST_HAPPEN)
    for next_seed in range(seed, seed + 5):  # one is usually enough
        report = run(next_seed, datacenters=datacenters, seconds=15.0)
        assert [] == report.violations
        missing = [name for name in missing if not report.counts[name]]
        if not missing:
            break

    assert [] == missing


@pytest.mark.long
def test_fresh_seeds_find_no_violation(fresh_seeds):
    """Each commit explores runs that no earlier one has."""
    for seed in fresh_seeds(1):
        assert [] == run(seed, datacenters=2, seconds=10.0).violations


@pytest.mark.long
def test_client_agents_cause_no_wan_traffic() -> None:
    """An idle server's WAN traffic is the same with and without client agents.

    One run varies by about a tenth, so several are added up.
    """
    alone, crowded = (
        [measure(2, 1, clients, seconds=600.0, seed=seed) for seed in range(3)]
        for clients in (0, 4)
    )

    for field in ("packets", "bytes"):
        totals = [sum(getattr(run, field) for run in runs) for runs in (alone, crowded)]
        assert totals[0] == pytest.approx(totals[1], rel=0.1)


def test_a_false_server_failure_is_detected() -> None:
    """Only an unreachable server may be reported as failed, and only once."""
    federation = Federation.of(Random(0), 2)
    world, invariants = federation.world, federation.invariants
    observer, target = world.sites["s1.dc1"], world.sites["s1.dc2"]
    target.process = observer.process = cast("Process", object())
    world.now = 100.0
    with pytest.raises(Violation, match="Detection"):
        invariants.failed(observer, target.id)

    invariants.change_links()
    world.network.cut(federation.machines("dc1"), federation.machines("dc2"))
    world.now = 200.0
    invariants.failed(observer, target.id)
    with pytest.raises(Violation, match="Flapping"):
        invariants.failed(observer, target.id)

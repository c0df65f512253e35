"""Read leases in the simulation of Raft, which checks every server's lease after every step."""

from __future__ import annotations

from collections import Counter

import pytest
from attrs import evolve

from quorum._core.effects import Refusal, Refuse
from tests.mutation.fault_mixes import LEASES, WITHIN_LEASES
from tests.simulation.raft.world import run
from tests.simulation.raft.world.clients import Clients
from tests.simulation.raft.world.world import World

pytestmark = pytest.mark.long


def test_no_lease_permits_a_stale_read_while_clocks_keep_to_the_bound():
    """Leaders, members, disks and the length change, and servers restart, while leases last."""
    events: Counter[str] = Counter()
    for seed in range(1, 61):
        report = run(seed, steps=800, faults=WITHIN_LEASES, config=LEASES)
        events.update(report.events)

        assert report.violations == [], str(report.violations[0])
    assert events["read under a lease"] > 100
    for what in ("restart", "transfer", "change of members"):
        assert events[f"{what} within a lease"] >= 10, events


def test_fresh_seeds_find_no_violation(fresh_seeds):
    """Each commit explores runs that no earlier one has."""
    for seed in fresh_seeds(5):
        report = run(seed, steps=800, faults=WITHIN_LEASES, config=LEASES)
        assert report.violations == [], str(report.violations[0])


def test_clock_drift_never_loses_a_commit(monkeypatch):
    """Far beyond the bound reads may be stale, so they are not checked. All else still holds."""
    monkeypatch.setattr(World, "_check_leases", lambda _: None)
    monkeypatch.setattr(
        Clients,
        "answered",
        lambda self, tag, *rest: self.refused(Refuse(tag, Refusal.NOT_LEADER, None), rest[-1]),
    )
    for seed in range(1, 11):
        report = run(seed, steps=800, faults=evolve(WITHIN_LEASES, drift=0.6), config=LEASES)

        assert report.violations == [], str(report.violations[0])

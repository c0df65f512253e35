"""Fault mixes and settings that expose certain broken rules quickly."""

from __future__ import annotations

from typing import Any

from quorum._config import Config, Tuning
from tests.simulation.raft.world import Faults

CHANGES = Faults(
    timed=("members", "members", "partition", "crash", "slow disk"),
    interval=0.5,
    delay=0.2,
    loss=0.1,
)
"""Changes of members while servers come and go."""

CRASHES = Faults(
    timed=("crash", "crash", "partition", "pause"), interval=0.5, loss=0.1, crash_in_effects=0.01
)
"""Many elections, many restarts."""

PAUSES = Faults(timed=("pause", "partition", "transfer"), interval=0.5, delay=0.3, drift=0.1)
"""Leaders that sleep, and wake up believing that they lead."""

TWINS = Faults(
    timed=("twin", "leader cut off", "leader cut off"), interval=2.0, delay=0.3, duplicate=0.2
)
"""Elections while a replaced server still runs."""

NARROW_LINKS: dict[str, Any] = {
    "faults": Faults(
        timed=("crash", "partition", "slow disk"), loss=0.02, duplicate=0.1, bandwidth=10_000
    ),
    "config": Config(),
}
"""Options of `run` for links on which a few missed entries take longer than a heartbeat."""

PLAIN = Config(tuning=Tuning(pre_vote=False, check_quorum=False))
"""Raft as in the paper: a leader that was cut off goes on believing that it leads."""

LEASES = Config(read_lease=0.4, tail_entries=2, tuning=Tuning(snapshot_entries=40, entries_max=8))
"""Leases that are long enough for most faults to fall within one."""

WITHIN_LEASES = Faults(
    timed=(*("crash", "transfer", "members") * 2, "partition", "pause", "wiped disk"),
    loss=0.02,
    delay=0.1,
    drift=0.11,
    within_leases=True,
)
"""All that can happen to a holder or its leader, with clock rates just within the bound."""

ELECTED = "Election|Leader Completeness|State Machine Safety"
"""The invariants that depend on the election rules."""

LOGS = "Acknowledgement|Log Matching|State Machine Safety"
"""The invariants that depend on the replication rules."""

INSTANT = {"timeouts": 2, "instant_disks": True}
"""A search that goes deep in elections."""

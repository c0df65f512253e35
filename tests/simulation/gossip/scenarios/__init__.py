"""Measurements on simulated clusters, compared with published figures."""

from __future__ import annotations

from collections.abc import Callable

from tests.simulation.gossip.scenarios.coordinates import coordinates
from tests.simulation.gossip.scenarios.events import events
from tests.simulation.gossip.scenarios.failures import failures
from tests.simulation.gossip.scenarios.grid import grid
from tests.simulation.gossip.scenarios.isolation import isolation
from tests.simulation.gossip.scenarios.join import join
from tests.simulation.gossip.scenarios.lifeguard import lifeguard
from tests.simulation.gossip.scenarios.partition import partition
from tests.simulation.gossip.scenarios.records import records
from tests.simulation.gossip.scenarios.result import Gate, Result
from tests.simulation.gossip.scenarios.scale import scale
from tests.simulation.gossip.scenarios.swim import swim
from tests.simulation.gossip.scenarios.wan import wan

SCENARIOS: dict[str, Callable[..., Result]] = {
    "lifeguard": lifeguard,
    "grid": grid,
    "join": join,
    "events": events,
    "partition": partition,
    "isolation": isolation,
    "failures": failures,
    "records": records,
    "swim": swim,
    "coordinates": coordinates,
    "scale": scale,
    "wan": wan,
}
"""By name; each takes ``first``, and some take ``seeds`` and ``nodes``."""

__all__ = ["SCENARIOS", "Gate", "Result"]

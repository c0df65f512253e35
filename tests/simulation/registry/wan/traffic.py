"""The traffic between idle data centres, by their number and size.

It is the gossip between their servers. The number of client agents and registered services must
make no difference.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from random import Random

from attrs import frozen

import quorum
import rumor
from catalog._cluster.config.agent import AgentConfig
from quorumkit._net.addresses import format_address
from tests.simulation.registry.chaos import quiet
from tests.simulation.registry.invariants import Invariants
from tests.simulation.registry.loops import deterministic
from tests.simulation.registry.network import address_of
from tests.simulation.registry.site import CLUSTER, Lan
from tests.simulation.registry.wan.federation import connect, joined
from tests.simulation.registry.world import World

__all__ = ["Traffic", "measure", "open_world", "table"]

SIZES = ((2, 3, 0), (3, 3, 0), (5, 3, 0), (2, 5, 0), (3, 5, 0), (5, 5, 0), (2, 3, 10), (2, 3, 100))
"""Data centres; servers and client agents in each."""
RAFT = quorum.Config(heartbeat=0.5, election_timeout=2.0)
"""Slow, to save time: nothing of it leaves a data centre."""
SETTLING_SECONDS = 60.0
SECONDS = 300.0


@frozen
class Traffic:
    """The traffic of one server to other data centres, per second."""

    bytes: float
    """With the headers of IP, UDP and TCP."""
    packets: float


def table() -> Iterator[str]:
    """Measure all sizes; give a line for each when it is known."""
    yield "data centres  servers each  client agents each  bytes/s  packets/s  (sent by a server)"
    for datacenters, servers, clients in SIZES:
        found = measure(datacenters, servers, clients)
        size = f"{datacenters:>12}  {servers:>12}  {clients:>18}"
        yield f"{size}  {found.bytes:>7.0f}  {found.packets:>9.2f}"


def measure(
    datacenters: int, servers: int, clients: int, *, seconds: float = SECONDS, seed: int = 0
) -> Traffic:
    """Let this many agents be at rest for a while, and count."""
    with open_world(datacenters, servers, clients, seed) as world:
        remote = [way for (source, target), way in world.network.ways.items() if source != target]
        before = [(way.bytes, way.packets) for way in remote]
        world.run(seconds)
    total = seconds * datacenters * servers
    return Traffic(
        sum(way.bytes - size for way, (size, _) in zip(remote, before, strict=True)) / total,
        sum(way.packets - packets for way, (_, packets) in zip(remote, before, strict=True))
        / total,
    )


@contextmanager
def open_world(datacenters: int, servers: int, clients: int, seed: int = 0) -> Iterator[World]:
    """Run idle data centres that have joined each other."""
    lans = [
        Lan(
            f"dc{number}",
            tuple(f"s{number}" for number in range(1, servers + 1)),
            tuple(f"c{number}" for number in range(1, clients + 1)),
        )
        for number in range(1, datacenters + 1)
    ]
    with deterministic(seed), quiet():
        world = World(
            Random(seed),
            config=partial(_config_of, datacenters=datacenters),
            watchers={lan: Invariants(lambda: world.now) for lan in lans},
        )
        connect(world, [lan.datacenter for lan in lans])
        for site in world.sites.values():
            world.start(site)
        world.run(SETTLING_SECONDS)
        try:
            yield world
        finally:
            for site in world.sites.values():
                world.kill(site)


def _config_of(name: str, datacenter: str, datacenters: int) -> AgentConfig:
    config = AgentConfig(
        name,
        datacenter=datacenter,
        cluster=CLUSTER,
        bind=format_address(address_of(name)),
        join=[] if name == "s1" else [format_address(address_of("s1"))],
        raft=RAFT,
        gossip=rumor.Config.lan(),
    )
    return joined(config, datacenters) if name.startswith("s") else config

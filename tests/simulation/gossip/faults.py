"""The mix of faults and settings, which each seed draws at random.

A run in which everything fails a little all the time explores little. So every seed draws which
kinds of fault it has at all, how often, and how hard ("swarm testing"). It draws the cluster's
settings as well.

Times are in protocol periods here: a cluster that probes twice as fast lives twice as fast.
"""

from __future__ import annotations

from random import Random

from attrs import frozen

from rumor._config import DATAGRAM_BYTES_MIN, Config, Tuning
from tests.simulation.gossip.network import Network

TIMED = (
    "crash",
    "leave",
    "pause",
    "block",
    "suspend",
    "starve",
    "partition",
    "isolate",
    "dns",
    "cut",
    "describe",
    "say",
    "burst",
    "last words",
    "move",
    "garbage",
    "replay",
    "vanish",
    "reject",
    "proxy",
    "reset",
    "rival",
    "readdress",
    "join",
)
"""Faults and operator actions that happen at random times. The others have a probability per
datagram."""

ISOLATION_MAX = 40.0
"""No member stays cut off, held or down for longer, in periods; tombstones live far longer."""

TOMBSTONE = 600.0
"""The shortest tombstone time, in periods. It exceeds any isolation, and the time that an isolated
member needs to learn of a death that it missed."""


@frozen(kw_only=True)
class Faults:
    """The kinds and rates of faults."""

    loss: float = 0.0
    duplicate: float = 0.0
    held_up: float = 0.0
    stream_loss: float = 0.0
    delay: float = 1.0
    """How late a held-up or repeated datagram may be, in periods."""
    timed: tuple[str, ...] = ()
    """The enabled faults of :data:`TIMED`. Repeating a name makes that fault more frequent."""
    interval: float = 5.0
    """Mean periods between two timed faults."""

    @classmethod
    def draw(cls, random: Random) -> Faults:
        """Draw the faults for one seed. Each kind occurs in about half of the seeds."""

        def sometimes(worst: float) -> float:
            return random.random() * worst if random.random() < 0.5 else 0.0

        return cls(
            loss=sometimes(0.3),
            duplicate=sometimes(0.3),
            held_up=sometimes(0.3),
            stream_loss=sometimes(0.5),
            delay=random.choice((0.1, 1.0, 10.0)),
            timed=tuple(kind for kind in TIMED for _ in range(random.choice((0, 0, 1, 1, 2)))),
            interval=random.choice((1.0, 3.0, 10.0)),
        )

    def apply(self, network: Network, period: float) -> None:
        """Set the network's fault probabilities."""
        network.loss = self.loss
        network.duplicate = self.duplicate
        network.held_up = self.held_up
        network.stream_loss = self.stream_loss
        network.delay = self.delay * period


def draw_config(random: Random) -> Config:
    """Draw a cluster's settings, a few of which are unusual."""
    period = random.choice((0.2, 1.0, 5.0))
    # Recorded seeds depend on the order of the draws.
    probe_timeout = period * random.choice((0.2, 0.5))
    indirect_probes = random.choice((0, 1, 3))
    suspicion_multiplier = random.choice((2.0, 4.0))
    gossip_interval = period * random.choice((0.2, 0.5))
    gossip_nodes = random.choice((1, 3))
    datagram_bytes_max = random.choice((DATAGRAM_BYTES_MIN, 1400, 65_507))
    exchange_interval = period * random.choice((3, 10, 30))
    return Config(
        probe_interval=period,
        probe_timeout=probe_timeout,
        suspicion_multiplier=suspicion_multiplier,
        gossip_interval=gossip_interval,
        datagram_bytes_max=datagram_bytes_max,
        reconnect_interval=period * random.choice((3, 10)),
        tombstone_time=period * random.choice((TOMBSTONE, 100_000.0)),
        events_max=random.choice((4, 32, 512)),
        tuning=Tuning(
            indirect_probes=indirect_probes,
            gossip_nodes=gossip_nodes,
            exchange_interval=exchange_interval,
            leave_timeout=period * 5,
            awareness_max=random.choice((0, 3, 8)),
            suspicion_max_multiplier=random.choice((1.0, 6.0)),
            suspicion_confirmations=random.choice((0, 2, 3)),
            gossip_to_dead=period * 30,
            transmit_multiplier=random.choice((2.0, 4.0)),
            stream_timeout=period * random.choice((2, 10)),
            leave_acks=random.choice((1, 3)),
            relays_max=random.choice((1, 1_024)),
        ),
    )

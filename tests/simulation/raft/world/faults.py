"""The mix of faults, latencies and settings, which each seed draws at random.

A run in which everything fails a little all the time explores little: a cluster under constant
partitions never gets to the bugs that need a long healthy spell before them. So every seed draws
which kinds of fault it has at all, how often, and how hard ("swarm testing"). It draws the
cluster's settings as well, among them absurdly small limits: they exercise rare branches.
"""

from __future__ import annotations

from random import Random

from attrs import frozen

from quorum._config import Config, tuned

TIMED = (
    "crash",
    "pause",
    "partition",
    "leader cut off",
    "slow disk",
    "slow links",
    "transfer",
    "members",
    "wiped disk",
    "second bootstrap",
    "twin",
    "false hint",
    "full disk",
)
"""Faults and operator actions that happen at random times. The others have a probability per
message."""


@frozen(kw_only=True)
class Faults:
    """The kinds and rates of faults. Probabilities are per message, per write or per effect."""

    loss: float = 0.0
    """Chance that a message vanishes."""
    duplicate: float = 0.0
    """Chance that a message arrives a second time, later."""
    delay: float = 0.0
    """Chance that a message is held up by a multiple of the usual latency, and so overtaken."""
    disk_error: float = 0.0
    """Chance that a write fails: the server stops, and restarts with what was synced before."""
    crash_in_effects: float = 0.0
    """Chance, per step, that the server dies between two of the step's effects."""
    unusual_driver: float = 0.0
    """Chance that the driver does something that its contract allows, but that is unusual."""
    drift: float = 0.0
    """Clocks run at a rate within this fraction of true time."""
    timed: tuple[str, ...] = ()
    """The enabled faults of `TIMED`. Repeating a name makes that fault more frequent."""
    interval: float = 1.0
    """Mean election timeouts between two timed faults."""
    in_parts: bool = False
    """True if each message with commands is so large that both ends notice its first part."""
    bandwidth: float | None = None
    """Bytes per second on each link. Such links keep their messages in order. None: no limit."""
    within_leases: bool = False
    """True if each timed fault comes just after all servers have asked for a lease."""

    @classmethod
    def draw(cls, random: Random) -> Faults:
        """Draw the faults for one seed. Each kind occurs in about half of the seeds."""

        def sometimes(worst: float) -> float:
            return random.random() * worst if random.random() < 0.5 else 0.0

        return cls(
            loss=sometimes(0.3),
            duplicate=sometimes(0.3),
            delay=sometimes(0.3),
            disk_error=sometimes(0.01),
            crash_in_effects=sometimes(0.02),
            unusual_driver=sometimes(0.5),
            drift=sometimes(0.1),
            timed=tuple(kind for kind in TIMED for _ in range(random.choice((0, 0, 1, 1, 2)))),
            interval=random.choice((0.5, 1.0, 2.0, 4.0)),
            in_parts=random.random() < 0.5,
        )


@frozen(kw_only=True)
class Pace:
    """Normal latencies in seconds. Each use draws between a tenth and twice the value."""

    network: float
    disk: float
    apply: float
    turn: float
    """The time for which a server batches events; 0 gives each event its own step."""
    think: float
    """The pause between a client's operations."""

    @classmethod
    def draw(cls, random: Random, timeout: float) -> Pace:
        """Draw the latencies for one seed.

        Raft's timing requirement (§5.6) holds for all of them: well below `timeout`, the election
        timeout.
        """
        return cls(
            network=timeout * random.choice((0.003, 0.01, 0.03)),
            disk=timeout * random.choice((0.001, 0.01, 0.03)),
            apply=timeout * random.choice((0.001, 0.01, 0.1)),
            turn=timeout * random.choice((0.0, 0.0, 0.005, 0.02)),
            think=timeout * random.choice((0.03, 0.1, 0.5)),
        )


def draw_config(random: Random) -> Config:
    """Draw a cluster's settings, with usual timing and limits small enough to be reached."""
    heartbeat = random.choice((0.05, 0.1, 0.2))
    election_timeout = heartbeat * random.choice((3, 5, 10))
    protections = random.random() < 0.9
    return tuned(
        Config(),
        heartbeat=heartbeat,
        election_timeout=election_timeout,
        read_lease=random.choice((None, election_timeout / 5)) if protections else None,
        disk_grace=election_timeout * random.choice((1, 4)),
        forward=random.random() < 0.5,
        commit_delay=heartbeat * random.choice((0.0, 0.1, 1.0)),
        command_bytes_max=1 << 10,
        snapshot_entries=random.choice((3, 10, 40, 100_000)),
        tail_entries=random.choice((0, 2, 10)),
        catch_up_bytes_max=random.choice((500, 1 << 30)),
        pre_vote=protections,
        check_quorum=protections,
        thrifty_after=1 if heartbeat > 0.1 else 8,
        entries_max=random.choice((1, 2, 8, 1024)),
        message_bytes_max=random.choice((1, 256, 1 << 20)),
        inflight_max=random.choice((1, 2, 16)),
        uncommitted_bytes_max=random.choice((1 << 10, 64 << 20)),
    )

"""Tests of a cluster's reaction to one fault at a time."""

from __future__ import annotations

from collections import Counter
from math import inf
from random import Random
from typing import Any

import pytest

from rumor._config import Config, Tuning
from rumor._core.effects import Failed, Left, Notification, Reaped, Send, Suspected
from rumor._core.messages import (
    Ack,
    Alive,
    Gossip,
    Health,
    Leave,
    Nack,
    Ping,
    PingRequest,
    Suspect,
    UserEvent,
)
from tests.simulation.gossip import Host, Mode, World
from tests.simulation.gossip.chaos import detection_max
from tests.simulation.gossip.codec import Codec, read_by


class Cluster:
    """Members a0, a1, … that have joined and converged, with their notifications."""

    def __init__(self, size: int, *, seed: int = 1, config: Config | None = None) -> None:
        self.notifications: Counter[tuple[type, str]] = Counter()
        self.world = World(Random(seed), config=config, listen=self._listen)
        self.names = [f"a{number}" for number in range(size)]
        for name in self.names:
            self.world.start(name, meta=name.encode(), seeds=["a0"] if name != "a0" else [])
        assert self.world.run_until(self.agree, within=30) < inf
        self.world.run(5)
        self.notifications.clear()

    def _listen(self, _now: float, _host: Host, notification: Notification) -> None:
        self.notifications[type(notification), notification.member.name] += 1

    def held(self, observer: str, name: str) -> Health | None:
        """Return the health that one member records for another."""
        core = self.world.hosts[observer].core
        assert core is not None
        peer = core.members.get(name)
        return peer.health if peer is not None else None

    def all_hold(self, name: str, *healths: Health | None) -> bool:
        """Return True if all running members record one of these healths for `name`."""
        return all(self.held(host.name, name) in healths for host in self.world.up())

    def agree(self) -> bool:
        """Return True if all running members list each other as alive."""
        return all(self.all_hold(host.name, Health.ALIVE) for host in self.world.up())


def test_without_loss_an_event_reaches_every_member() -> None:
    """Chance would leave out several of 30 members that each pass an event on three times."""
    cluster = Cluster(30, config=Config(tuning=Tuning(gossip_nodes=2, transmit_multiplier=1.5)))
    for number in range(20):
        cluster.world.say("a0", "event", b"%d" % number)
        cluster.world.run(0.1)

    assert [30] * 20 == [len(times) for times in cluster.world.deliveries.times.values()]


@pytest.mark.long
@pytest.mark.parametrize("size", [2, 5, 30])
def test_no_member_is_suspected_without_a_fault(size: int) -> None:
    """Ten minutes at rest: no suspicion, and two to three datagrams a member and second."""
    cluster = Cluster(size)
    before = sum(host.packets for host in cluster.world.up())
    cluster.world.run(600)
    sent = sum(host.packets for host in cluster.world.up()) - before

    assert not cluster.notifications
    assert 1.9 < sent / size / 600 < 2.2


@pytest.mark.long
def test_loss_alone_causes_no_false_failures() -> None:
    """At 5 % loss there are suspicions in ten minutes of 30 members, and no death."""
    cluster = Cluster(30)
    cluster.world.network.loss = 0.05
    cluster.world.run(600)

    assert 0 == sum(count for (kind, _), count in cluster.notifications.items() if kind is Failed)
    assert cluster.agree()


@pytest.mark.long
@pytest.mark.parametrize("size", [2, 3, 10, 40])
@pytest.mark.parametrize("loss", [0.0, 0.1])
def test_a_crash_is_known_to_all_in_time(size: int, loss: float) -> None:
    """The bound is two rounds of probes, one suspicion and the dissemination time."""
    cluster = Cluster(size)
    cluster.world.network.loss = loss
    cluster.world.crash("a1")
    bound = detection_max(cluster.world.config, size) * (1 + 4 * loss)

    took = cluster.world.run_until(lambda: cluster.all_hold("a1", Health.DEAD), within=bound)
    assert took < inf


@pytest.mark.long
def test_a_short_pause_causes_no_failure() -> None:
    """A member that was paused for three seconds handles its messages before its timers."""
    for seed in range(5):
        cluster = Cluster(8, seed=seed)
        cluster.world.hold("a3", Mode.PAUSED)
        cluster.world.run(3)
        cluster.world.release("a3")
        cluster.world.run(60)

        accused = {name for kind, name in cluster.notifications if kind in (Suspected, Failed)}
        assert accused <= {"a3"}
        assert 0 == cluster.notifications[Failed, "a3"]
        assert cluster.agree()


@pytest.mark.long
def test_a_leaving_member_is_not_reported_as_failed() -> None:
    """At 5 % loss all 30 members report a leave, and none a failure."""
    for seed in range(4):
        cluster = Cluster(30, seed=seed)
        cluster.world.network.loss = 0.05
        cluster.world.leave("a7")
        cluster.world.run(60)

        assert not cluster.world.hosts["a7"].up
        assert 0 == cluster.notifications[Failed, "a7"]
        assert 30 == cluster.notifications[Left, "a7"]


@pytest.mark.long
def test_churn_delays_no_event_and_leaves_nothing_behind() -> None:
    """Under constant churn events spread as fast as at rest, without false failures."""
    cluster = Cluster(30)
    world = cluster.world

    def delivery() -> float:
        """Send an event; return the seconds until all remaining members have delivered it."""
        world.say("a1", "event", b"")
        key = list(world.deliveries.times)[-1]
        return world.run_until(
            lambda: world.deliveries.lacking(cluster.names, key) is None, within=60, look=0.01
        )

    quiet = max(delivery() for _ in range(10))
    guests = [f"guest{number}" for number in range(20)]
    for guest in guests:
        world.start(guest, seeds=["a0"])
        world.run(1)
        world.leave(guest)
        assert delivery() <= 3 * quiet
        world.run(1)
    world.run(10)

    assert {0} == {cluster.notifications[Failed, guest] for guest in guests}
    assert {31} == {cluster.notifications[Left, guest] for guest in guests}
    assert {0} == {host.core.statistics().backlog for host in world.up() if host.core}


@pytest.mark.long
def test_a_member_that_cannot_send_disturbs_no_other() -> None:
    """Each side declares the other dead once; there is no storm and no other suspicion."""
    cluster = Cluster(12)
    world = cluster.world

    def sent() -> int:
        return sum(host.bytes for host in world.hosts.values())

    start = sent()
    world.run(300)
    quiet = sent() - start
    world.network.cuts |= {("a3", name) for name in cluster.names}
    world.run(300)

    assert sent() - start - quiet <= 1.5 * quiet
    assert 11 == cluster.notifications[Failed, "a3"]
    assert {1} == {cluster.notifications[Failed, name] for name in cluster.names if name != "a3"}


def test_a_crash_does_not_lower_the_local_health_of_others() -> None:
    """With the shipped settings the helpers' nacks arrive in time (memberlist's do not)."""
    cluster = Cluster(10)
    cluster.world.crash("a4")
    for _ in range(300):
        cluster.world.run(0.05)
        scores = [host.core.statistics().health_score for host in cluster.world.up() if host.core]
        assert max(scores) <= 1


@pytest.mark.long
def test_a_partition_heals_after_both_sides_declared_each_other_dead() -> None:
    """The cluster merges within two reconnect rounds after the network heals."""
    cluster = Cluster(12)
    cluster.world.network.sides = {f"a{number}": 1 for number in range(5)}
    cluster.world.run(300)
    assert cluster.held("a0", "a11") is Health.DEAD
    assert cluster.held("a11", "a0") is Health.DEAD

    cluster.world.network.heal()
    took = cluster.world.run_until(cluster.agree, within=60)
    assert took < 4 * cluster.world.config.reconnect_interval


@pytest.mark.long
def test_a_partition_longer_than_tombstones_heals_by_seeds() -> None:
    """A member that has reaped all others still knows its seeds."""
    config = Config(tombstone_time=60)
    cluster = Cluster(6, config=config)
    cluster.world.network.sides = {"a4": 1, "a5": 1}
    cluster.world.run(300)
    assert cluster.held("a0", "a5") is None
    assert cluster.notifications[Reaped, "a5"] == 4

    cluster.world.network.heal()
    assert cluster.world.run_until(cluster.agree, within=60) < inf


@pytest.mark.long
def test_members_that_are_reachable_only_indirectly_stay_alive() -> None:
    """Indirect probes prevent false failures while one link is cut for 15 minutes."""
    cluster = Cluster(8)
    cluster.world.network.cuts |= {("a1", "a2"), ("a2", "a1")}
    cluster.world.run(900)

    assert 0 == sum(count for (kind, _), count in cluster.notifications.items() if kind is Failed)


def test_a_restart_under_the_same_name_is_the_same_member() -> None:
    """A quick restart causes no failure report, and all members get the new metadata."""
    cluster = Cluster(8)
    cluster.world.crash("a2")
    cluster.world.run(0.5)
    cluster.world.start("a2", meta=b"new", seeds=["a0"])
    assert cluster.world.run_until(cluster.agree, within=30) < inf

    for host in cluster.world.up():
        assert host.core is not None
        assert b"new" == host.core.members["a2"].meta


def test_a_member_blocked_for_long_is_declared_dead_and_returns() -> None:
    """It is declared dead while it does not answer, and refutes when it does."""
    cluster = Cluster(10)
    cluster.world.hold("a4", Mode.BLOCKED)
    others = [name for name in cluster.names if name != "a4"]
    buried = cluster.world.run_until(
        lambda: all(cluster.held(name, "a4") is Health.DEAD for name in others), within=90
    )
    assert buried < inf
    cluster.world.release("a4")

    assert cluster.world.run_until(cluster.agree, within=90) < inf


def test_the_simulated_codec_matches_the_wire_format(monkeypatch: pytest.MonkeyPatch) -> None:
    """The simulator's shortcut decodes to the same messages."""
    read, kinds = Codec.read, Counter[type]()

    def checked(codec: Codec, order: Send) -> Any:
        found = read(codec, order)
        assert read_by(order.recipient, "simulated", codec.pack(order)) == found
        kinds.update((type(found[0]), *map(type, found[1])))
        return found

    monkeypatch.setattr(Codec, "read", checked)
    cluster = Cluster(8)
    cluster.world.network.loss = 0.3
    cluster.world.say("a1", "event", b"")
    cluster.world.crash("a2")
    cluster.world.leave("a3")
    cluster.world.run(30)
    assert {Ping, PingRequest, Ack, Nack, Gossip, Alive, Suspect, Leave, UserEvent} <= set(kinds)


def test_a_full_inbox_drops_and_counts() -> None:
    """The queue of a stopped process is bounded, like a socket's buffer."""
    cluster = Cluster(3)
    cluster.world.hold("a1", Mode.PAUSED)
    *_, datagram = cluster.world.recent[-1]
    for _ in range(2_000):
        cluster.world.inject("a1", ("10.9.9.9", 1), datagram)

    assert 1_000 == len(cluster.world.hosts["a1"].inbox)
    assert 1_000 == cluster.world.counts["dropped, the inbox is full"]

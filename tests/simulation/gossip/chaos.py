"""The run of one seed: a phase with faults, then a quiet phase in which the cluster must recover.

The safety invariants must hold during the faults. Then the network heals, paused members resume,
and these liveness properties are checked:

``Convergence``   all member lists become equal and correct: each running member is alive in all of
                  them, with its own incarnation, address and metadata, and no other is.
``Rest``          then no member is suspected, and there is nothing left to pass on.
``Loss``          each member has delivered each user event, or has reported it as lost.
``Delivery``      every member delivers a user event that is sent now, and reports no loss.
``Leave``         a member that leaves now is reported by all as having left, by none as
                  failed.
``Completeness``  a member that vanishes now is reported as failed by all.
``Forgetting``    after the tombstone time dead and left members are gone from all lists for good.

A core that raises is a violation too (``Exception``).
"""

from __future__ import annotations

import traceback
from collections import Counter
from collections.abc import Callable, Mapping
from itertools import pairwise
from math import inf
from random import Random

from rumor._config import Config
from rumor._core.effects import Notification
from rumor._core.events import Received
from rumor._core.members import LIVE
from rumor._core.messages import Alive, Gossip, Health, Name, Peer
from rumor._core.suspicion import suspicion_time
from rumor.wire._codec import Wire, encode
from tests.simulation.gossip.faults import ISOLATION_MAX, TOMBSTONE, Faults, draw_config
from tests.simulation.gossip.host import Host, Mode
from tests.simulation.gossip.invariants import Violation
from tests.simulation.gossip.report import Finding, Report
from tests.simulation.gossip.trace import Trace
from tests.simulation.gossip.world import World

SETTLING_MAX = 400.0
"""Periods within which lists must be equal once the faults are over."""

AFTERMATH = 20.0
"""Periods in which an accusation may still come from a probe that began in the faults."""

IDLE_PERIODS = 60.0
"""The number of fault-free periods that are checked after the lists have converged."""


WORD = "word"
"""The content of user events. It often repeats, because equal events must not be merged."""

BURST_MAX = 6
"""The most user events that a member sends at once."""

RIVAL_ADDRESS = ("10.1.0.1", 7946)

RECORDED_MAX = 500
"""Datagrams from the past that are kept to arrive again."""


def run(
    seed: int, *, nodes: int | None = None, periods: float = 150.0, trace: bool = False
) -> Report:
    """Run one seed: the same arguments always give the same run."""
    chaos = Chaos(seed, nodes=nodes, periods=periods, trace=trace)
    return chaos.run()


class Chaos:
    """One run."""

    def __init__(
        self, seed: int, *, nodes: int | None = None, periods: float = 150.0, trace: bool = False
    ) -> None:
        self.seed, self.periods = seed, periods
        self.random = random = Random(seed)
        size = random.choice((2, 3, 4, 5, 8, 12))
        self.names = [f"m{number}" for number in range(nodes if nodes is not None else size)]
        self.seeds = self.names[:2]
        self.faults = Faults.draw(random)
        config = draw_config(random)
        self.period = config.probe_interval
        self.notified: Counter[tuple[str, Name]] = Counter()
        self.world = World(random, config=config, trace=Trace(keep=trace), listen=self._listen)
        self.world.network.latency = self.period * 0.005
        self.world.varies_drivers = random.random() < 0.5
        self.world.dns.delay = self.period * random.choice((0, 0, 10))
        self.rivals: list[Host] = []
        self.recorded: list[tuple[Name, Name, bytes]] = []
        self.replay = (
            f"python -m tests.simulation gossip --seeds 1 --first {seed} --periods {periods:g}"
        )
        if nodes is not None:
            self.replay += f" --nodes {nodes}"
        self.is_healed = False
        self.report = Report(seeds=1)

    def run(self) -> Report:
        """Run both phases and return the report."""
        world, report = self.world, self.report
        try:
            self._inject_faults()
            self._heal_and_converge()
        except Violation as violation:
            self._record_violation(violation.promise, violation.detail)
        except Exception as error:  # noqa: BLE001  # whatever a core raises is a finding
            where = traceback.extract_tb(error.__traceback__)[-1]
            self._record_violation("Exception", f"{error!r} at {where.name}, line {where.lineno}")
        report.steps, report.events = world.steps, world.events
        report.simulated, report.periods = world.now, world.now / self.period
        report.happenings.update(world.counts)
        report.digests[self.seed] = world.trace.digest
        report.timeline = world.trace.lines
        return report

    def _record_violation(self, promise: str, detail: str) -> None:
        finding = Finding(self.seed, self.world.now, promise, detail, self.replay)
        self.report.violations.append(finding)

    def _listen(self, _now: float, _host: Host, notification: Notification) -> None:
        self.notified[type(notification).__name__, notification.member.name] += 1

    # --- faults ---

    def _inject_faults(self) -> None:
        world, random = self.world, self.random
        for name in self.names:
            self._start(name)
            world.run(random.random() * self.period)
        self.faults.apply(world.network, self.period)
        end = world.now + self.periods * self.period
        while world.now < end and self.faults.timed:
            world.run(self.period * random.expovariate(1 / self.faults.interval))
            self._inject_fault(random.choice(self.faults.timed))
        world.run(max(0.0, end - world.now))

    def _start(self, name: Name) -> None:
        host = self.world.hosts.get(name)
        if self.is_healed or (host is not None and host.up):
            return
        meta = self.random.randbytes(self.random.choice((0, 1, 20, 512)))
        self.world.start(name, meta=meta, seeds=[seed for seed in self.seeds if seed != name])
        if "say" in self.faults.timed:
            self.world.say(name, WORD, b"")  # before it knows the cluster's clock

    def _inject_fault(self, kind: str) -> None:
        """Inject a fault and schedule its end."""
        world, random = self.world, self.random
        running = [host.name for host in world.up() if not host.left]
        if not running:
            return
        name, other = random.choice(running), random.choice(self.names)
        lasts = self.period * ISOLATION_MAX * random.random() ** 2
        self.report.faults[kind] += 1
        match kind:
            case "crash" | "move":
                world.crash(name)
                if kind == "move":
                    world.move(name)
                world.after(lasts, self._start, name)
            case "vanish":
                world.vanish(name)
                world.after(lasts, self._start, name)
            case "proxy":
                world.stop_proxy(name, with_datagrams=random.random() < 0.5)
                world.after(lasts, world.network.heal)
            case "reset":
                world.close_streams(name)
            case "rival":
                self.rivals.append(world.start_rival(name, self.seeds))
                world.after(lasts, world.stop_rival, self.rivals[-1])
            case "readdress":
                world.release(name)
                world.move(name)
            case "join":
                self._join_again(name, other)
            case "leave":
                world.leave(name)
                world.after(lasts + world.config.tuning.leave_timeout, self._start, name)
            case "pause" | "block" | "suspend":
                modes = {"pause": Mode.PAUSED, "block": Mode.BLOCKED, "suspend": Mode.SUSPENDED}
                world.hold(name, modes[kind])
                world.after(lasts, world.release, name)
            case "starve":
                least = self.period * random.random()
                world.hosts[name].lateness = (least, 3 * least)
                world.after(lasts, self._end_starvation, name)
            case "isolate" | "reject":
                world.network.rejects = kind == "reject"
                world.network.sides = dict.fromkeys((name, other), 1)
                world.after(lasts, world.network.heal)
            case "dns":
                names = world.dns.broken if random.random() < 0.5 else world.dns.frozen
                names.add(random.choice(self.seeds))
                world.after(lasts, names.clear)
            case "partition":
                side = [member for member in self.names if random.random() < 0.5]
                world.network.sides = dict.fromkeys(side, 1)
                world.after(lasts, world.network.heal)
            case "cut":
                world.network.cuts.add((name, other))
                if random.random() < 0.5:
                    world.network.cuts.add((other, name))
                world.after(lasts, world.network.heal)
            case "describe":
                world.describe(name, random.randbytes(random.choice((0, 1, 20, 512))))
            case "say":
                world.say(name, WORD, random.randbytes(random.choice((0, 20, 512))))
            case "burst":
                for member in running:
                    world.say(member, WORD, b"", times=random.randint(1, BURST_MAX))
            case "last words":
                world.say(name, WORD, b"", times=random.randint(1, BURST_MAX))
                world.crash(name)
                world.after(lasts, self._start, name)
            case "garbage":
                self._inject_garbage(name)
            case "replay":
                self._replay()
            case _:
                raise AssertionError(kind)

    def _join_again(self, name: Name, other: Name) -> None:
        """Join through one more seed, with the tag of the previous join if that has completed."""
        if self.world.hosts[name].settled.pop(1, None) is not None:
            self.world.join(name, dict.fromkeys([*self.seeds, other]))

    def _end_starvation(self, name: Name) -> None:
        self.world.hosts[name].lateness = (0.0, 0.0)

    def _inject_garbage(self, name: Name) -> None:
        """Send random bytes, and a datagram of another cluster."""
        random, world = self.random, self.world
        source = world.hosts[random.choice(self.names)].address
        world.inject(name, source, random.randbytes(random.randrange(64)))
        datagram = Wire(world.cluster, name).pack(name, encode(Gossip()))
        world.inject(name, source, datagram[:-1])
        world.inject(name, source, Wire("another", name).pack(name, encode(Gossip())))

    def _replay(self) -> None:
        """Let datagrams and a request from the past arrive again."""
        random, world = self.random, self.world
        self.recorded.extend(world.recent)
        del self.recorded[:-RECORDED_MAX]
        for source, reader, data in random.choices(self.recorded, k=min(10, len(self.recorded))):
            world.inject(reader, world.hosts[source].address, data)
        world.streams.replay()

    # --- calm ---

    def _heal_and_converge(self) -> None:
        world = self.world
        world.network.calm()
        for rival in self.rivals:
            world.stop_rival(rival)
        world.dns.repair({host.name: host.address for host in world.hosts.values()})
        for host in world.hosts.values():
            host.lateness = (0.0, 0.0)
            world.release(host.name)
        world.run(world.config.tuning.leave_timeout + self.period)  # let pending leaves finish
        gone = [] if self.random.random() < 0.5 else self.names[2:][-1:]
        for name in gone:
            if world.hosts[name].up:
                world.crash(name)
        for name in self.names:
            if name not in gone:
                self._start(name)
        self.is_healed = True
        took = self._await("Convergence", self._find_divergence, within=SETTLING_MAX)
        self.report.settling.append(took)
        self._lists_are_equal()
        self.world.run(AFTERMATH * self.period)
        self._await("Convergence", self._find_divergence, within=SETTLING_MAX)
        self._check_idle()
        self._check_loss_reports()
        self._check_delivery()
        self._check_leave()
        self._check_completeness()
        self._check_reaping()
        self._inject_name_conflict()

    def _lists_are_equal(self) -> None:
        """Let a subclass check what must follow as soon as the member lists have converged."""

    def _await(self, promise: str, lacks: Callable[[], str], *, within: float) -> float:
        """Let time pass until nothing is lacking; return the periods that it took."""
        took = self.world.run_until(
            lambda: not lacks(), within=within * self.period, look=self.period
        )
        if took == inf:
            raise Violation(promise, f"after {within:.0f} periods: {lacks()}")
        return took / self.period

    def _find_divergence(self) -> str:
        """Describe the first incorrect member list; return an empty string if there is none."""
        truth = {host.name: self._member_list(host)[host.name] for host in self.world.up()}
        for host in self.world.up():
            for name in self.names:
                held, true = self._member_list(host).get(name), truth.get(name)
                if held != true and not (true is None and held and held.health not in LIVE):
                    return f"{host.name} holds {brief(held)} where {brief(true)} is true"
        return ""

    def _member_list(self, host: Host) -> Mapping[Name, Peer]:
        assert host.core is not None
        return host.core.members

    def _check_idle(self) -> None:
        before = self._count_accusations()
        self.world.run(IDLE_PERIODS * self.period)
        if (after := self._count_accusations()) != before:
            raise Violation("Rest", f"accused in the calm: {sorted((after - before).elements())}")
        busy = [
            host.name for host in self.world.up() if host.core and host.core.statistics().backlog
        ]
        if busy:
            raise Violation("Rest", f"{busy} still have something to pass on")
        if difference := self._find_divergence():
            raise Violation("Rest", difference)

    def _inject_name_conflict(self) -> None:
        """Let another process claim a living member's name; ``Authenticity`` checks that step."""
        for host, owner in pairwise(self.world.up()):
            held = self._member_list(host)[owner.name]
            claim = Alive(held.name, RIVAL_ADDRESS, held.incarnation + 1, b"", held.run_id ^ 1)
            self.world.tell(host, [Received(RIVAL_ADDRESS, Gossip(), (claim,))])

    def _count_accusations(self) -> Counter[tuple[str, Name]]:
        kinds = ("Suspected", "Failed", "Left")
        return Counter({key: n for key, n in self.notified.items() if key[0] in kinds})

    def _check_loss_reports(self) -> None:
        """Check that no member has missed a user event without a report."""
        world = self.world
        names = [host.name for host in world.up()]
        within = 10 + 6 * world.config.tuning.exchange_interval / self.period
        self._await("Loss", lambda: world.deliveries.unreported(names), within=within)

    def _check_delivery(self) -> None:
        """Check that a user event reaches all members, by push-pull at the latest."""
        world, said = self.world, len(self.world.deliveries.times)
        world.say(self.names[0], WORD, b"")
        keys = list(world.deliveries.times)[said:]
        if not keys:
            raise Violation("Delivery", f"{self.names[0]} does not hear itself")
        names = [host.name for host in world.up()]
        within = 10 + 3 * world.config.tuning.exchange_interval / self.period
        self._await(
            "Delivery", lambda: world.deliveries.lacking(names, keys[0]) or "", within=within
        )

    def _check_leave(self) -> None:
        """Check that all members report a leaving member as left, and none as failed."""
        name = self.names[0]
        failed = self.notified["Failed", name]
        self.world.leave(name)
        self._await("Leave", lambda: self._find_disagreement(name, Health.LEFT), within=30)
        self.world.run(IDLE_PERIODS * self.period)
        if self.notified["Failed", name] != failed:
            raise Violation("Leave", f"{name} left and was reported as failed")
        if lacking := self._find_disagreement(name, Health.LEFT):
            raise Violation("Leave", lacking)

    def _check_completeness(self) -> None:
        """Check that all members detect a failure in time, without the help of a closed stream."""
        name = self.names[1]
        self.world.vanish(name)
        if self.world.up():
            within = detection_max(self.world.config, len(self.names))
            took = self._await(
                "Completeness", lambda: self._find_disagreement(name, Health.DEAD), within=within
            )
            self.report.detecting.append(took)

    def _check_reaping(self) -> None:
        """Check that tombstones are reaped, and that the reaped members do not return."""
        tombstone = self.world.config.tombstone_time
        if tombstone > TOMBSTONE * self.period:
            return
        self.world.run(tombstone / (1 - self.world.drift) + self.period)
        for _ in range(int(IDLE_PERIODS)):
            for host in self.world.up():
                unreaped = sorted(n for n in self._member_list(host) if not self.world.hosts[n].up)
                if unreaped:
                    raise Violation("Forgetting", f"{host.name} still knows {unreaped}")
            self.world.run(self.period)

    def _find_disagreement(self, name: Name, health: Health) -> str:
        for host in self.world.up():
            held = self._member_list(host).get(name)
            if held is not None and held.health is not health:
                return f"{host.name} holds {held.name} for {held.health.name}, not {health.name}"
        return ""


def brief(peer: Peer | None) -> str:
    """Write a record on one line, its metadata by their length."""
    if peer is None:
        return "nothing"
    at = peer.address[0]
    return f"{peer.name} {peer.health.name}@{peer.incarnation} at {at} ({len(peer.meta)} bytes)"


def detection_max(config: Config, members: int) -> float:
    """Return the bound, in periods, for all members to detect a crash without other faults.

    Round robin bounds the time until the first accusation by two traversals; then the suspicion
    runs its longest time; then the update spreads, in the worst case by an exchange.
    """
    suspicion = suspicion_time(config.suspicion_multiplier, members, 1.0)
    spreading = 3 * config.tuning.exchange_interval / config.probe_interval
    return (2 * members - 1) + suspicion * config.tuning.suspicion_max_multiplier + 10 + spreading

"""Fault injection: crashes, pauses, partitions, slow disks and random operator actions.

`freeze` ends the faults. It leaves a minority broken, so the other servers must make progress
without it. `thaw` then repairs that minority too.
"""

from __future__ import annotations

from itertools import combinations

from attrs import define, evolve

from quorum._core.events import (
    ChunkReceived,
    DiskFullChanged,
    Event,
    MembersProposed,
    PeerStopped,
    ReadRequested,
    Received,
    SnapshotRequested,
    TransferRequested,
)
from quorum._core.messages import Forward, Kind, Members, NodeId
from quorum.storage import new_server_id
from tests.simulation.raft.world.faults import Faults
from tests.simulation.raft.world.logs import Log, is_quorum
from tests.simulation.raft.world.node import Node
from tests.simulation.raft.world.second_cluster import bootstrap_again
from tests.simulation.raft.world.simulated_disk import SimulatedDisk
from tests.simulation.raft.world.twins import twin_of
from tests.simulation.raft.world.world import World


@define
class Nemesis:
    """Injects faults at random times until it is stopped."""

    world: World
    active: bool = True
    _partition: int = 0
    """Counts partitions, so that healing an old one does not heal the next."""
    _tag: int = -1
    """The operator's tags are negative: the clients' count up from 1."""

    def begin(self) -> None:
        """Schedule the first fault."""
        if self.world.faults.timed:
            self._later()

    def _later(self) -> None:
        world = self.world
        mean = world.config.election_timeout * world.faults.interval
        act = self._ask_for_leases if world.faults.within_leases else self._inject_fault
        world.after(world.random.expovariate(1 / mean), act)

    def _ask_for_leases(self) -> None:
        world = self.world
        for node in world.nodes.values():
            self._tag -= 1
            world.post(node, ReadRequested(self._tag, lease=True))
        world.after(6 * (world.pace.network + world.pace.turn), self._inject_lease_fault)

    def _inject_lease_fault(self) -> None:
        """Often cut a holder off first. If it hears what happens, it stops reading anyway."""
        world = self.world
        if self.active and (readers := world.readers()) and world.random.random() < 0.5:
            holder = world.random.choice(readers).id
            self._cut_off(holder)
            world.after(2 * world.config.election_timeout, self._heal, self._partition)
        self._inject_fault()

    def _cut_off(self, name: NodeId) -> None:
        world = self.world
        self._partition += 1
        world.network.heal()
        world.network.isolate([name], list(world.nodes))
        world.trace.note(world.now, "", f"partition: {name} is cut off", cuts=world.network.cuts)

    def _inject_fault(self) -> None:
        if not self.active:
            return
        world, random = self.world, self.world.random
        kind = random.choice(world.faults.timed)
        node = world.nodes[random.choice(list(world.nodes))]
        timeout = world.config.election_timeout
        match kind:
            case "crash":
                world.crash(node, "crash")
            case "pause":
                world.counts[kind] += 1
                node.paused_until = world.now + timeout * random.expovariate(1)
                world.trace.note(world.now, node.id, "sleeps", until=node.paused_until)
            case "slow disk":
                world.counts[kind] += 1
                node.slow_until = world.now + timeout * random.expovariate(0.5)
                world.trace.note(world.now, node.id, "slow disk", until=node.slow_until)
            case "slow links":
                world.counts[kind] += 1
                world.network.slow_down(list(world.nodes), 2 * timeout)
                until = world.now + timeout * random.expovariate(0.2)
                world.trace.note(world.now, "", "slow links", until=until)
                world.after(until - world.now, world.network.extra.clear)
            case "partition":
                self._partition += 1
                shape = world.network.partition(list(world.nodes))
                world.trace.note(world.now, "", f"partition: {shape}", cuts=world.network.cuts)
                world.after(timeout * random.expovariate(0.3), self._heal, self._partition)
            case "leader cut off":
                world.counts[kind] += 1
                self._cut_off(self._leader().id)
                world.after(timeout * random.expovariate(0.3), self._heal, self._partition)
            case "wiped disk":
                self._wipe(node)
            case "twin":
                self._start_twin(node)
            case "false hint":
                self._give_false_hint(node)
            case "full disk":
                self._fill_disk(node)
            case "second bootstrap":
                bootstrap_again(world)
            case "transfer":
                world.counts[kind] += 1
                self._tag -= 1
                world.count_within_lease("transfer")
                world.post(self._leader(), TransferRequested(self._tag, node.name))
            case _:
                world.counts[kind] += 1
                self._tag -= 1
                world.count_within_lease("change of members")
                world.post(self._leader(), MembersProposed(self._tag, self._members()))
        self._later()

    def _give_false_hint(self, node: Node) -> None:
        world, peer = self.world, self._leader()
        world.counts["false hint"] += 1
        hints: list[Event] = [PeerStopped(peer.name), ChunkReceived(peer.name, peer.disk.server_id)]
        if peer.name != node.name:
            world.post(node, world.random.choice(hints))
            world.post(peer, ChunkReceived(node.name, node.disk.server_id))

    def _fill_disk(self, node: Node) -> None:
        world = self.world
        world.counts["full disk"] += 1
        world.post(node, DiskFullChanged(is_full=True))
        world.post(node, SnapshotRequested())
        duration = world.spread(world.config.election_timeout)
        world.after(duration, world.post, node, DiskFullChanged(is_full=False))

    def _wipe(self, node: Node) -> None:
        """Restart a server with an empty disk."""
        if self._is_replaceable(node):
            self.world.replace_disk(node, self._empty_disk(node), "wiped disk")

    def _start_twin(self, node: Node) -> None:
        """Replace a server that is only cut off for a while."""
        world = self.world
        if self._is_replaceable(node):
            world.counts["twin"] += 1
            world.start_twin(node, self._empty_disk(node))
            self._cut_off(node.id)
            world.after(
                world.spread(2 * world.config.election_timeout), self._heal, self._partition
            )

    def _stop_twins(self) -> None:
        """Leave one process of each name, with the disk that the cluster counts."""
        world = self.world
        members = max(world.observer.views.values(), key=lambda view: view.log.newest).members[1]
        for name in world.names:
            if twin := world.nodes.get(twin_of(name)):
                world.stop_twin(twin)
                if members.counts(name, twin.disk.server_id):
                    world.observer.counts["twin took over"] += 1
                    world.replace_disk(world.nodes[name], twin.disk, "twin stopped")
                    world.start(world.nodes[name])

    def _is_replaceable(self, node: Node) -> bool:
        """Return whether the other servers that have no twin are a majority."""
        world = self.world
        single = {name for name in world.names if twin_of(name) not in world.nodes}
        rest = single - {node.name}
        bootstrapped = {name for name in rest if world.nodes[name].disk.is_bootstrapped}
        return (
            node.up
            and node.name in single
            and is_quorum(world.initial_voters, bootstrapped)
            and self._is_majority(rest)
        )

    def _empty_disk(self, node: Node) -> SimulatedDisk:
        world = self.world
        knows_voters = node.name in world.initial_voters.voters and world.random.random() < 0.7
        members = world.initial_voters if knows_voters else Members()
        return SimulatedDisk.bootstrap(members, new_server_id(world.random))

    def _is_majority(self, names: set[NodeId]) -> bool:
        """Return whether the disks of these servers are a majority in every configuration."""
        return all(
            is_quorum(members, self._counting(members, names)) for members in self._configurations()
        )

    def _counting(self, members: Members, names: set[NodeId]) -> set[NodeId]:
        nodes = self.world.nodes
        return {name for name in names if members.counts(name, nodes[name].disk.server_id)}

    def needs_lost_disk(self) -> bool:
        """Return whether a membership change has made a wiped disk necessary for a majority.

        That happens if the leader has not noticed the loss yet. Then no progress is promised.
        """
        world = self.world
        lost = {(name, disk.server_id) for name, disk in world.observer.lost_disks}
        running = {name for name, node in world.nodes.items() if not node.frozen}
        return any(
            not is_quorum(members, self._counting(members, running))
            for members in self._configurations()
            if lost.intersection(members.server_ids)
        )

    def _heal(self, partition: int) -> None:
        if partition == self._partition:
            self.world.network.heal()
            self.world.trace.note(self.world.now, "", "network heals", cuts=())

    def _leader(self) -> Node:
        """Return the presumed leader, or occasionally a random server."""
        world = self.world
        if world.leader is None or world.random.random() < 0.1:
            return world.nodes[world.random.choice(list(world.nodes))]
        return world.nodes[world.leader]

    def _members(self) -> Members:
        """Return a random configuration of voters, learners and joining learners."""
        names = self.world.names
        self.world.random.shuffle(names)
        voters = self.world.random.randint(1, len(names))
        learners = self.world.random.randint(voters, len(names))
        joining = self.world.random.choice((voters, learners))
        return Members(
            voters=tuple(names[:voters]),
            learners=tuple(names[voters:learners]),
            joining=tuple(names[voters:joining]),
        )

    # Repair

    def freeze(self) -> list[Node]:
        """Stop injecting faults, repair all but a minority, and return the healthy servers."""
        world = self.world
        self.active = False
        self._stop_twins()
        self._partition += 1
        world.network.heal()
        world.network.extra = {}
        lasting = Faults(
            drift=world.faults.drift,
            in_parts=world.faults.in_parts,
            bandwidth=world.faults.bandwidth,
        )
        world.faults = world.network.faults = lasting
        world.discards = _changes_members  # a later change could need the frozen servers
        nodes = list(world.nodes.values())
        world.random.shuffle(nodes)
        for node in nodes:
            node.inbox = [event for event in node.inbox if not _changes_members(event)]
        for node in nodes:
            rest = {other.id for other in nodes if not other.frozen and other is not node}
            node.frozen = (
                world.random.random() < 0.5
                and world.observer.commit > 0
                and self._is_majority(rest)
                and self._electable(rest)
            )
        frozen = [node.id for node in nodes if node.frozen]
        world.network.isolate(frozen, list(world.nodes))
        repaired = f"repairs all but {', '.join(sorted(frozen)) or 'nobody'}"
        world.trace.note(world.now, "", repaired, cuts=world.network.cuts)
        whole = [node for node in world.nodes.values() if not node.frozen]
        for node in whole:
            node.paused_until = node.slow_until = 0.0
            world.start(node)
        return whole

    def thaw(self) -> None:
        """Repair the minority that `freeze` has left broken."""
        world = self.world
        world.network.heal()
        world.trace.note(world.now, "", "network heals", cuts=())
        for node in world.nodes.values():
            node.frozen, node.paused_until, node.slow_until = False, 0.0, 0.0
            world.start(node)

    def _electable(self, names: set[NodeId]) -> bool:
        """Return True if one of these servers can win an election with only their votes.

        The server with the newest log may be a non-voter in its own configuration, while the others
        need its vote. Then no election succeeds until another server returns.
        """
        logs = {name: self._log(self.world.nodes[name]) for name in sorted(names)}
        return any(
            log.members[1].is_voter(name)
            and name in (voters := self._counting(log.members[1], names))
            and is_quorum(log.members[1], {n for n in voters if logs[n].newest <= log.newest})
            for name, log in logs.items()
        )

    def _log(self, node: Node) -> Log:
        """Return a server's log, or the log that it will recover when it starts."""
        observer = self.world.observer
        log = None if node.up else Log.recovered(observer.ledger, node.disk.load())
        return log or observer.views[node.id].log

    def _configurations(self) -> list[Members]:
        """Return all configurations that some server may still use.

        This includes those that result from promoting joining learners.
        """
        observer = self.world.observer
        found: list[Members] = []
        for view in observer.views.values():
            chain = view.log.configurations
            newest = max(k for k, (at, _) in enumerate(chain) if k == 0 or at <= view.commit)
            found.extend(members for _, members in chain[newest:] if members.voters)
        return [
            evolve(members, voters=(*members.voters, *promoted))
            for members in found
            for count in range(len(members.joining) + 1)
            for promoted in combinations(members.joining, count)
        ]


def _changes_members(event: Event) -> bool:
    if isinstance(event, Received):
        return isinstance(event.message, Forward) and event.message.kind is Kind.MEMBERS
    return isinstance(event, MembersProposed)

"""A group of cores that talk in memory, at the test's pace."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable

import pytest
from attrs import define, field

from quorum._config import Config
from quorum._core.effects import (
    Admit,
    Announce,
    Answer,
    Apply,
    Effect,
    Persist,
    Refuse,
    Report,
    Restore,
    Role,
    Send,
    SendSnapshot,
    Snapshot,
    Trim,
)
from quorum._core.events import (
    Compacted,
    EntriesApplied,
    Event,
    Persisted,
    Proposed,
    Received,
    Recovered,
    SnapshotArrived,
    SnapshotSent,
    TransferRequested,
)
from quorum._core.messages import (
    ANONYMOUS,
    Entries,
    Members,
    Message,
    NodeId,
    ServerId,
    SnapshotMark,
)
from quorum._core.raft import Raft


@define
class Group:
    """Cores, a perfect machine under each, and a network that the test may disturb."""

    config: Config
    nodes: dict[NodeId, Raft] = field(factory=dict)
    now: float = 0.0
    in_flight: list[tuple[NodeId, NodeId, Message]] = field(factory=list)
    """The messages in transit, as (sender, receiver, message)."""
    writes: dict[NodeId, list[Persist]] = field(factory=dict)
    """The pending writes of the nodes in `slow_disks`."""
    slow_disks: set[NodeId] = field(factory=set)
    stuck_machines: set[NodeId] = field(factory=set)
    """The nodes whose state machines never finish."""
    snapshots: list[tuple[NodeId, SendSnapshot]] = field(factory=list)
    applied: dict[NodeId, list[bytes]] = field(factory=dict)
    log: list[tuple[NodeId, Effect]] = field(factory=list)
    """Every effect, with the node that emitted it."""
    tag: int = 0

    def add(
        self,
        name: NodeId,
        members: Members,
        recovered: Recovered | None = None,
        *,
        server_id: ServerId = "",
    ) -> Raft:
        """Start a node, by default with an empty disk that has this ID."""
        if recovered is None:
            recovered = Recovered(mark=SnapshotMark(members=members), server_id=server_id)
        rng = random.Random(name)
        node = Raft(name, recovered, self.config, now=self.now, random=rng)
        self.nodes[name] = node
        self.applied.setdefault(name, [])
        self.writes.setdefault(name, [])
        return node

    def step(self, name: NodeId, *events: Event) -> list[Effect]:
        """Step one node and perform its effects. Messages are only queued."""
        effects = self.nodes[name].step(events, now=self.now)
        follow_up: list[Event] = []
        for effect in effects:
            self.log.append((name, effect))
            match effect:
                case Send(to, message):
                    self.in_flight.append((name, to, message))
                case Persist(ticket):
                    if name in self.slow_disks:
                        self.writes[name].append(effect)
                    else:
                        follow_up.append(Persisted(ticket))
                case Apply(entries):
                    commands = [e.payload for e in entries if e.kind == 0]
                    self.applied[name].extend(commands)
                    if name not in self.stuck_machines:
                        follow_up.append(EntriesApplied(entries.last))
                case Restore(mark):
                    follow_up.append(EntriesApplied(mark.index))
                case Snapshot(mark):
                    follow_up.append(Compacted(mark))
                case SendSnapshot():
                    self.snapshots.append((name, effect))
                case Admit() | Answer() | Refuse() | Announce() | Trim() | Report():
                    pass
        if follow_up:
            effects += self.step(name, *follow_up)
        return effects

    def deliver(self, only: Callable[[NodeId, NodeId, Message], bool] | None = None) -> int:
        """Deliver what is on its way now (that the filter lets through); drop the rest."""
        in_flight, self.in_flight = self.in_flight, []
        passed = [envelope for envelope in in_flight if only is None or only(*envelope)]
        for sender, to, message in passed:
            if to in self.nodes:
                identity = self.nodes[sender].identity if sender in self.nodes else ANONYMOUS
                self.step(to, Received(sender, message, identity))
        return len(passed)

    def settle(self, only: Callable[[NodeId, NodeId, Message], bool] | None = None) -> None:
        """Deliver until nothing is on its way."""
        for _ in range(1000):
            if not self.deliver(only):
                return
        raise AssertionError("the group does not come to rest")

    def advance_time(
        self, seconds: float, only: Callable[[NodeId, NodeId, Message], bool] | None = None
    ) -> None:
        """Let time pass, with every timer that falls into it."""
        end = self.now + seconds
        while True:
            name = min(self.nodes, key=lambda name: self.nodes[name].deadline)
            if self.nodes[name].deadline > end:
                break
            self.now = max(self.now, self.nodes[name].deadline)
            self.step(name)
            self.settle(only)
        self.now = end

    def elect(self, name: NodeId) -> None:
        """Make this node the leader, by a transfer if another node wins the election."""
        while self.leader() is None:
            self.advance_time(self.config.election_timeout)
        leader = self.leader()
        if leader is not None and leader != name:
            self.tag += 1
            self.step(leader, TransferRequested(self.tag, name))
            self.settle()
            self.advance_time(self.config.heartbeat)
        assert self.leader() == name

    def leader(self) -> NodeId | None:
        """Return the leader of the newest term."""
        leading = [n for n in self.nodes.values() if n.statistics().role is Role.LEADER]
        newest = max(leading, key=lambda node: node.statistics().term, default=None)
        return newest.statistics().name if newest else None

    def propose(self, name: NodeId, *commands: bytes) -> int:
        """Propose at a node, without delivering anything; return the tag."""
        self.tag += 1
        self.step(name, Proposed(self.tag, commands))
        return self.tag

    def sync(self, name: NodeId) -> None:
        """A slow disk completes all its writes."""
        if self.writes[name]:
            last = self.writes[name][-1].ticket
            self.writes[name].clear()
            self.step(name, Persisted(last))

    def send_snapshots(self) -> None:
        """Bring the snapshots on their way to their receivers."""
        orders, self.snapshots = self.snapshots, []
        for sender, order in orders:
            arrived = SnapshotArrived(sender, order.term, order.round, order.mark)
            self.step(order.to, arrived)
            self.step(sender, SnapshotSent(order.to, order.mark, ok=True))

    def effects(self, name: NodeId, kind: type) -> list[Effect]:
        """All effects of a kind that a node gave so far."""
        return [effect for who, effect in self.log if who == name and isinstance(effect, kind)]


@pytest.fixture
def make_group() -> Callable[..., Group]:
    """A factory for groups of voters that have no leader yet."""

    def make(names: Iterable[NodeId] = "abc", config: Config | None = None) -> Group:
        group = Group(config or Config())
        members = Members(voters=tuple(names))
        for name in members.voters:
            group.add(name, members)
        return group

    return make


@pytest.fixture
def run() -> Callable[..., Entries]:
    """A batch of commands: `run(first, term, b"x", b"y")`."""

    def make(first: int, term: int, *payloads: bytes) -> Entries:
        count = len(payloads)
        return Entries(first, (term,) * count, (0,) * count, bytes(count), payloads)

    return make


def pytest_addoption(parser: pytest.Parser) -> None:
    """`pytest tests/quorum/core/test_traces.py --rewrite` records the golden traces anew."""
    parser.addoption("--rewrite", action="store_true", help="record golden traces anew")


@pytest.fixture
def rewrite(request: pytest.FixtureRequest) -> bool:
    """True if golden files are written instead of compared."""
    return bool(request.config.getoption("--rewrite", default=False))

"""Three Raft cores, driven from a plain loop with a virtual clock, without trio.

The "disk" stores nothing, so these servers cannot restart, and they take no snapshots. See
docs/reference/drivers.md for what a complete driver does.

Prints:
    40 added, the total is 40
    2 added, the total is 42
    refused by a follower: NotLeader
    totals: [42, 42, 42]
"""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import TYPE_CHECKING, Any

from quorum import Config, core
from quorum.errors import NotLeader
from quorum.net import wire
from quorum.pending import Pending

if TYPE_CHECKING:
    from outcome import Maybe

NAMES = ("ann", "bob", "cem")


class Server:
    """The driver of one core. Its state machine is a sum."""

    def __init__(self, name: str, cluster: Cluster) -> None:
        mark = core.SnapshotMark(members=core.Members(voters=NAMES))
        recovered = core.Recovered(mark=mark, server_id=f"disk-of-{name}")
        self.name, self.cluster = name, cluster
        self.raft = core.Raft(name, recovered, Config(), now=cluster.now, random=Random(name))
        self.pending = Pending(Config(), lambda: cluster.now)
        self.inbox: list[core.Event] = []
        self.total = 0

    def step(self) -> None:
        """Feed all pending events to the core and perform its effects."""
        events, self.inbox = [*self.inbox, *self.pending.gather()], []
        for effect in self.raft.step(events, now=self.cluster.now):
            match effect:
                case core.Send(to, message):
                    data = wire.encode(message)  # these bytes would cross the network
                    received = core.Received(self.name, wire.decode(data), self.raft.identity)
                    self.cluster.servers[to].inbox.append(received)
                case core.Persist(ticket):  # a real driver writes and fsyncs first
                    self.inbox.append(core.Persisted(ticket))
                case core.Apply(entries):
                    self.pending.applied(entries, [self.apply(entry) for entry in entries])
                    self.inbox.append(core.EntriesApplied(entries.last))
                case core.Admit(tag, first, term):
                    self.pending.admit(tag, first, term)
                case core.Answer(tag, index):
                    self.pending.answer(tag, index)
                case core.Refuse():
                    self.pending.refuse(effect)
                case core.Announce() | core.Report():
                    pass  # a real driver logs them
                case _:
                    raise RuntimeError(f"this driver has no snapshots: {effect}")

    def apply(self, entry: core.Entry) -> int | None:
        """Return the result of an entry. Only commands affect the state machine."""
        if entry.kind is not core.Kind.COMMAND:
            return None
        self.total += int(entry.payload)
        return self.total


class Cluster:
    """The servers and their clock."""

    def __init__(self) -> None:
        self.now = 0.0
        self.servers = {name: Server(name, self) for name in NAMES}

    def run_until(self, condition: Callable[[], object]) -> None:
        """Step all servers once per virtual millisecond."""
        while not condition():
            self.now += 0.001
            for server in self.servers.values():
                server.step()

    def with_role(self, role: core.Role) -> list[Server]:
        """Return the servers that have this role."""
        return [each for each in self.servers.values() if each.raft.statistics().role is role]

    def add(self, server: Server, number: int) -> Any:
        """Propose a command at a server; return its result, or raise its error."""
        outcomes: list[Maybe[Any]] = []
        server.pending.propose(b"%d" % number).then(outcomes.append)
        self.run_until(lambda: outcomes)
        return outcomes[0].unwrap()


def main() -> None:
    """Elect a leader, and add two numbers."""
    cluster = Cluster()
    servers = cluster.servers.values()
    cluster.run_until(lambda: all(each.raft.identity.cluster_id for each in servers))
    (leader,) = cluster.with_role(core.Role.LEADER)
    for number in (40, 2):
        print(number, "added, the total is", cluster.add(leader, number))
    try:
        cluster.add(cluster.with_role(core.Role.FOLLOWER)[0], 1)
    except NotLeader as error:
        print("refused by a follower:", type(error).__name__)
    cluster.run_until(lambda: all(each.total == leader.total for each in servers))
    print("totals:", [each.total for each in servers])


if __name__ == "__main__":
    main()

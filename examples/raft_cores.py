"""A replicated key-value store on the sans-IO core, without trio, like etcd's raftexample.

`Disk` stores a server's log and snapshots in files, and `Server` drives its core. `Cluster` stands
in for the clock and the network; replace it with your event loop and your sockets.
docs/reference/drivers.md explains each step.

Prints:
    after a failover, plum is 7
    after a restart of all servers, pear is 5
    voters: ann, bob, cem, dan
    dan has restored a snapshot: {'pear': 5, 'plum': 7}
"""

from __future__ import annotations

import json
import logging
import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING, Any

import cbor2
from attrs import evolve

from quorum import Config, codec, core
from quorum.errors import ProposalError, Stopped
from quorum.net import wire
from quorum.pending import Future, Pending, SharedFuture

if TYPE_CHECKING:
    from outcome import Maybe

INITIAL_VOTERS = ("ann", "bob", "cem")
CONFIG = Config(snapshot_bytes=1000, tail_entries=2)  # tiny, so that a short run takes snapshots
ATTEMPTS_MAX = 10


def write_atomically(path: Path, data: bytes) -> None:
    """Replace a file durably. A crash leaves either the old content or the new one."""
    temporary = path.with_name("temporary")
    with temporary.open("wb") as file:
        file.write(data)
        file.flush()
        os.fsync(file.fileno())
    temporary.replace(path)
    if os.name == "posix":  # the new name is durable only once the directory is synced
        directory = os.open(path.parent, os.O_RDONLY)
        try:
            os.fsync(directory)
        finally:
            os.close(directory)


class Disk:
    """One file for each snapshot, and one for the term, the vote, the log and the current mark.

    Rewriting the log is the simplest atomic write. For a long log, append checksummed records.
    """

    def __init__(self, directory: Path, initial: core.Recovered) -> None:
        self.directory = directory
        if not (directory / "log").exists():
            directory.mkdir(exist_ok=True)
            self._save(initial)
        term, vote, mark, log, base_term, server_id = cbor2.loads((directory / "log").read_bytes())
        mark, log = codec.unpack_mark(mark), codec.unpack(log)
        self.state = core.Recovered(term, vote, mark, log, base_term, server_id)

    def snapshot(self, mark: core.SnapshotMark) -> Path:
        """Return a snapshot's file. Only `persist` and `trim` make a snapshot the current one."""
        return self.directory / f"{mark.index}.snapshot"

    def persist(self, effect: core.Persist) -> None:
        """Store the term and the vote, and reset or extend the log."""
        state = evolve(self.state, term=effect.term, vote=effect.vote)
        if mark := effect.reset:
            empty = core.Entries(mark.index + 1)
            state = evolve(state, mark=mark, entries=empty, base_term=mark.term)
        if new := effect.entries:
            old = state.entries.slice(state.entries.first, new.first)  # drops conflicting entries
            terms, stamps = old.terms + new.terms, old.stamps + new.stamps
            kinds, payloads = old.kinds + new.kinds, old.payloads + new.payloads
            state = evolve(state, entries=core.Entries(old.first, terms, stamps, kinds, payloads))
        self._save(state)

    def trim(self, effect: core.Trim) -> None:
        """Make a snapshot the current one, and only then delete the older ones."""
        log = self.state.entries.slice(effect.first, self.state.entries.last + 1)
        self._save(evolve(self.state, mark=effect.mark, entries=log, base_term=effect.base_term))
        for path in sorted(self.directory.glob("*.snapshot")):
            if int(path.stem) < effect.mark.index:
                path.unlink()

    def _save(self, state: core.Recovered) -> None:
        mark, log = codec.pack_mark(state.mark), codec.pack(state.entries)
        fields = state.term, state.vote, mark, log, state.base_term, state.server_id
        write_atomically(self.directory / "log", cbor2.dumps(fields))
        self.state = state


class Server:
    """The driver of one core. Its state machine is a dict, and a command updates some keys."""

    def __init__(self, name: str, cluster: Cluster) -> None:
        self.name, self.cluster = name, cluster
        random = Random(cluster.random.random())  # differs between servers and between starts
        # A server that is added later starts without members, and learns them from the leader.
        mark = core.SnapshotMark(
            members=core.Members(INITIAL_VOTERS if name in INITIAL_VOTERS else ())
        )
        initial = core.Recovered(mark=mark, server_id=random.randbytes(8).hex())
        self.disk = Disk(cluster.directory / name, initial)
        self.raft = core.Raft(name, self.disk.state, CONFIG, now=cluster.now, random=random)
        self.pending = Pending(CONFIG, lambda: cluster.now)
        self.pending.timeout = 5.0
        self.inbox: list[core.Event] = []
        self.values: dict[str, int] = {}

    def step(self, now: float) -> None:
        """Feed all waiting events to the core, and perform its effects in order."""
        events, self.inbox = [*self.inbox, *self.pending.gather()], []
        if events or now >= self.raft.deadline:
            for effect in self.raft.step(events, now=now):
                self._perform(effect)
        if now >= self.pending.deadline:
            self.pending.expire(now)

    def _perform(self, effect: core.Effect) -> None:
        match effect:
            case core.Send(to, message):
                self._send(to, message)
            case core.Persist(ticket):
                self.disk.persist(effect)
                self.inbox.append(core.Persisted(ticket))
            case core.Apply(entries):
                self._apply(entries)
                self.inbox.append(core.EntriesApplied(entries.last))
            case core.Snapshot(mark):
                write_atomically(self.disk.snapshot(mark), json.dumps(self.values).encode())
                self.inbox.append(core.Compacted(mark))
            case core.Trim():
                self.disk.trim(effect)
            case core.SendSnapshot(to, term, round, mark):
                data = self.disk.snapshot(mark).read_bytes()
                was_sent = self._send(to, core.InstallSnapshot(term, round, mark), data)
                self.inbox.append(core.SnapshotSent(to, mark, was_sent))
            case core.Restore(mark):
                self.values = json.loads(self.disk.snapshot(mark).read_bytes())
                self.pending.skipped(mark.index, mark.term)
                self.inbox.append(core.EntriesApplied(mark.index))
            case core.Admit(tag, first, term):
                self.pending.admit(tag, first, term)
            case core.Answer(tag, index):
                self.pending.answer(tag, index)
            case core.Refuse():
                self.pending.refuse(effect)
            case core.Announce() | core.Report():
                logging.getLogger(self.name).info("%s", effect)

    def _apply(self, entries: core.Entries) -> None:
        for _, command in entries.of_kind(core.Kind.COMMAND):
            self.values.update(json.loads(command))
        self.pending.applied(entries, [None] * len(entries))  # our commands have no results
        for index, members in entries.of_kind(core.Kind.MEMBERS):
            if not core.Members.from_bytes(members).joint:
                self.pending.configured(index)

    def _send(self, to: str, message: core.Message, snapshot: bytes = b"") -> bool:
        if peer := self.cluster.servers.get(to):  # these arguments would cross the network
            peer.receive(self.name, self.raft.identity, wire.encode(message), snapshot)
        return peer is not None

    def receive(self, sender: str, identity: core.Identity, data: bytes, snapshot: bytes) -> None:
        """Take a message from the network. A snapshot must be durable before it is reported."""
        message = wire.decode(data)
        self.inbox.append(core.Received(sender, message, identity))
        if isinstance(message, core.InstallSnapshot):
            mark = message.mark
            write_atomically(self.disk.snapshot(mark), snapshot)
            self.inbox.append(core.SnapshotArrived(sender, message.term, message.round, mark))


class Cluster:
    """The running servers, their virtual clock, and a client."""

    def __init__(self, directory: Path) -> None:
        self.directory, self.now = directory, 0.0
        self.random = Random(1)  # for a reproducible run; real servers must not fix the seed
        self.servers: dict[str, Server] = {}

    def start(self, *names: str) -> None:
        """Start servers from their files."""
        for name in names:
            self.servers[name] = Server(name, self)

    def kill(self, *names: str) -> None:
        """Stop servers without saving anything."""
        for name in names:
            self.servers.pop(name).pending.close(lambda: Stopped("the server was killed"))

    def tick(self) -> None:
        """Let ten milliseconds pass."""
        self.now += 0.01
        for server in self.servers.values():
            server.step(self.now)

    def leader(self) -> Server:
        """Wait for a server that considers itself the leader of a bootstrapped cluster."""
        while True:
            self.tick()
            for server in self.servers.values():
                is_leader = server.raft.statistics().role is core.Role.LEADER
                if is_leader and server.raft.identity.cluster_id:
                    return server

    def call(self, request: Callable[[Server], Future | SharedFuture]) -> Server:
        """Retry a request until a leader completes it, and return that leader.

        A failed attempt may still take effect, so the request must be idempotent.
        """
        for _ in range(ATTEMPTS_MAX):
            outcomes: list[Maybe[Any]] = []
            request(leader := self.leader()).then(outcomes.append)
            while not outcomes:
                self.tick()
            with suppress(ProposalError, Stopped):
                outcomes[0].unwrap()
                return leader
        raise TimeoutError(f"no leader has completed the request in {ATTEMPTS_MAX} attempts")

    def put(self, key: str, value: int) -> None:
        """Return once a majority has stored the value."""
        self.call(lambda leader: leader.pending.propose(json.dumps({key: value}).encode()))

    def get(self, key: str) -> int:
        """Perform a linearizable read."""
        return self.call(lambda leader: leader.pending.read()).values[key]

    def add_member(self, name: str) -> None:
        """Add a learner, and wait until it has caught up and the leader has promoted it."""

        def request(leader: Server) -> Future:
            members = leader.raft.statistics().members
            if name not in members.everyone:
                members = core.Members(members.voters, learners=[name], joining=[name])
            return leader.pending.change(members, expected=None)

        self.call(request)
        while name not in self.servers[name].raft.statistics().members.voters:
            self.tick()


def main(cluster: Cluster) -> None:
    """Write through a failover, restart everything, and add a fourth server."""
    cluster.start(*INITIAL_VOTERS)
    for price in range(6):
        cluster.put("pear", price)
    cluster.kill(cluster.leader().name)
    for price in range(8):
        cluster.put("plum", price)
    print("after a failover, plum is", cluster.get("plum"))

    cluster.kill(*cluster.servers)
    cluster.start(*INITIAL_VOTERS)
    print("after a restart of all servers, pear is", cluster.get("pear"))

    cluster.start("dan")
    cluster.add_member("dan")
    print("voters:", ", ".join(cluster.leader().raft.statistics().members.voters))
    print("dan has restored a snapshot:", cluster.servers["dan"].values)


if __name__ == "__main__":
    with TemporaryDirectory() as home:
        main(Cluster(Path(home)))

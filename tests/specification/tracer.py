"""Records a run of the Raft simulator in the form that `trace.pml` reads."""

from __future__ import annotations

from collections.abc import Callable
from itertools import takewhile
from typing import Any, NamedTuple

import pytest
from attrs import evolve

from quorum._core.effects import Role
from quorum._core.messages import CommitOffer, Members, SnapshotMark
from quorum._core.raft import Raft
from quorum._core.state import State
from tests.simulation.raft.world.trial import STEPS, prepare
from tests.simulation.raft.world.world import World

NAMES, DISKS = 5, 20
"""As in `trace.pml`. A trace ends before a name gets more disks than the model has."""


class Record(NamedTuple):
    """Something that the disk `p` has done. `trace.pml` explains the actions."""

    action: str
    p: int
    q: int
    x: int
    """A term, an index or a configuration."""
    entry_term: int
    """If `x` is the index of an entry that the model must identify: its term."""
    hard_state: tuple[int, bool]
    """The server's term afterwards, and whether it had voted."""


class Seen(NamedTuple):
    """The parts of a core's state that the model has too."""

    term: int
    vote: str | None
    role: Role
    last_term: int
    last_index: int
    durable: int
    commit: int

    @classmethod
    def of(cls, state: State) -> Seen:
        """Return them as they are now."""
        last = state.log.last_term, state.log.last_index
        return cls(state.term, state.vote, state.role, *last, state.gate.durable, state.commit)


class Tracer:
    """Turns the changes of each core's state into records."""

    def __init__(self) -> None:
        self.records: list[Record] = []
        self._disks: dict[str, int] = {}
        self._seen: dict[int, Seen] = {}

    def bootstrap(self, world: World) -> None:
        """Begin with a configuration that names the disks, because the model has no bootstrap."""
        ids = [(name, world.nodes[name].disk.server_id) for name in world.initial_voters.voters]
        members = evolve(world.initial_voters, cluster_id="0" * 16, server_ids=ids)
        for name in members.voters:
            world.nodes[name].disk.mark = SnapshotMark(members=members)
        self.records.append(Record("S", 0, 0, self._configuration(members), 0, (0, False)))

    def on_start(self, state: State) -> None:
        """Record a crash. A change of term or vote that it has lost had no effect, so drop it."""
        disk, durable = self._own_disk(state), (state.term, bool(state.vote))
        self.records = [it for it in self.records if it.p != disk or it.hard_state <= durable]
        self._seen[disk] = Seen.of(state)
        self._add(state, "X", state.log.last_index, entry_term=state.log.last_term)

    def on_change(self, state: State) -> None:
        """Record what a core has done since the last call."""
        disk, new = self._own_disk(state), Seen.of(state)
        old, self._seen[disk] = self._seen[disk], new
        leads = new.role is Role.LEADER or (old.role is Role.LEADER and old.term == new.term)
        if new.term != old.term:
            self._add(state, "T", new.term)
        if new.vote and (new.term, new.vote) != (old.term, old.vote):
            candidate = disk if new.vote == state.id else self._disk(new.vote, state.vote_server_id)
            self._add(state, "V", q=candidate)
        if leads and old.role is not Role.LEADER:
            self._add(state, "L")
        if not leads and (new.last_term, new.last_index) != (old.last_term, old.last_index):
            self._add(state, "A", new.last_index, entry_term=new.last_term)
        if new.durable > old.durable:
            self._add(state, "D", new.durable)
        if new.commit > old.commit:
            self._add(state, "C" if leads else "F", new.commit)
        if leads:
            for index in range(max(old.last_index, state.term_start) + 1, new.last_index + 1):
                self._add(state, "P", self._configuration(state.log.members_at(index)))
        if new.role is Role.FOLLOWER and old.role is not Role.FOLLOWER:
            self._add(state, "R")

    def on_leader_step(self, state: State) -> None:
        """Record a leader's offers, and the index that its reads would wait for."""
        self.on_change(state)
        for send, _ in state.outbox:
            if isinstance(offer := send.message, CommitOffer):
                self._add(state, "O", offer.index, q=self._disk(send.to, offer.server_id))
        if state.term_start <= state.commit < state.offered:
            self._add(state, "B", state.commit_bound)

    def _add(self, state: State, action: str, x: int = 0, q: int = 0, entry_term: int = 0) -> None:
        hard_state = state.term, bool(state.vote)
        self.records.append(Record(action, self._own_disk(state), q, x, entry_term, hard_state))

    def _own_disk(self, state: State) -> int:
        return self._disk(state.id, state.identity.server_id)

    def _disk(self, name: str, server_id: str) -> int:
        earlier = sum(disk % NAMES == _number(name) for disk in self._disks.values())
        return self._disks.setdefault(server_id, _number(name) + NAMES * earlier)

    def _configuration(self, members: Members) -> int:
        """See `Config` in `raft.pml`."""
        voters = sum(1 << _number(name) for name in members.voters)
        outgoing = sum(1 << _number(name) for name in members.outgoing)
        disks = sum(1 << self._disk(*pair) for pair in members.server_ids)
        return bool(members.read_lease) | (voters | outgoing << NAMES | disks << 2 * NAMES) << 1


def _number(name: str) -> int:
    return int(name.removeprefix("n")) - 1


def trace(seed: int) -> list[Record]:
    """Run a seed of the simulator, with twins in place of a second bootstrap."""
    tracer, start = Tracer(), World.start

    def start_traced(world: World, node: Any) -> None:
        if not tracer.records:
            tracer.bootstrap(world)
        start(world, node)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(World, "start", start_traced)
        _call_after(patch, "__init__", tracer.on_start)
        _call_after(patch, "_finish_leader_step", tracer.on_leader_step)
        for method in ("_handle", "_check_timers", "_finish_step"):
            _call_after(patch, method, tracer.on_change)
        trial = prepare(seed, steps=STEPS)
        faults = trial.world.faults
        timed = tuple("twin" if kind == "second bootstrap" else kind for kind in faults.timed)
        trial.world.faults = evolve(faults, timed=timed)
        trial.report()
    return list(takewhile(lambda record: max(record.p, record.q) < DISKS, tracer.records))


def _call_after(patch: pytest.MonkeyPatch, name: str, observe: Callable[[State], None]) -> None:
    method = getattr(Raft, name)

    def observed(raft: Raft, *args: Any, **kwargs: Any) -> None:
        method(raft, *args, **kwargs)
        observe(raft._state)

    patch.setattr(Raft, name, observed)

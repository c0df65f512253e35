"""One server's part of an exhaustive search: its states, and what each event makes of them.

A server is a function of its state and an event, so each pair needs to be computed only once,
however many global states it occurs in. For that a state is kept as a value: it is copied before a
step (`fork`), freed of what cannot matter in the search (`_normalise`), and found again by its
contents (`digest`).

The search ignores clocks and timers (a timeout is an event like any other, and may happen at any
time), round numbers if there are no reads (they serve reads, and servers that come back, which none
does here), and the absolute numbers of tickets. With PreVote and CheckQuorum one thing about time
does matter: whether a server has had contact with a leader since its last timeout. And a timeout of
a leader is that its majority has been silent for so long.
"""

from __future__ import annotations

from collections import deque
from random import Random
from typing import Any, TypeAlias

import attrs
from attrs import define, evolve, frozen

from quorum._config import Config, Tuning, tuned
from quorum._core.effects import Answer, Apply, Persist, Role, Send
from quorum._core.events import (
    EntriesApplied,
    Event,
    MembersProposed,
    Persisted,
    Proposed,
    ReadRequested,
    Received,
    Tag,
    TransferRequested,
)
from quorum._core.messages import (
    AppendEntries,
    AppendReply,
    ConfirmReply,
    Entries,
    Identity,
    Index,
    Members,
    Message,
    NodeId,
    RequestVote,
    Term,
    VoteReply,
)
from quorum._core.raft import Raft
from quorum._core.state import State
from tests.simulation.raft.world.invariants import Violation
from tests.simulation.raft.world.simulated_disk import SimulatedDisk
from tests.simulation.raft.world.twins import name_of, twin_of

PLAIN = Config(commit_delay=10**6, tuning=Tuning(pre_vote=False, check_quorum=False, entries_max=1))
"""Plain Raft, which allows every history that PreVote and CheckQuorum allow, and more; one entry
per message, so that logs can differ anywhere; and commits are announced by heartbeats only,
which the search sends whenever it likes."""

PROTECTED = tuned(PLAIN, pre_vote=True, check_quorum=True)
"""The same with PreVote and CheckQuorum."""

LogEntry: TypeAlias = tuple[Term, bytes]
Post: TypeAlias = tuple[str, str, Message, Identity]
"""The labels of sender and receiver (see `twins`), the message, and the sender's identity."""


class Steady(Random):
    """A constant random source, because the search chooses the timeouts."""

    def random(self) -> float:
        """Return the lower bound."""
        return 0.0


@define(eq=False)
class Local:
    """A server's state as a value; never changed once it is made."""

    number: int
    """Equal states have equal numbers."""
    name: str
    """The label of the process. In a search with twins it is also the server ID."""
    state: State
    disk: SimulatedDisk
    log: tuple[LogEntry, ...]
    durable: tuple[LogEntry, ...]
    match: tuple[tuple[NodeId, Index], ...]

    @property
    def leads(self) -> bool:
        """True if the server leads its term."""
        return self.state.role is Role.LEADER


@frozen
class Outcome:
    """The result of one event at a server."""

    after: Local
    sends: tuple[Post, ...]
    elected: bool
    """It leads now, and did not before."""
    answers: tuple[tuple[Tag, Index], ...] = ()
    """Reads that may go ahead, and the index that each is good for."""


def fork(value: Any) -> Any:
    """A copy that shares what cannot change: whatever hashes by value, and runs of entries."""
    kind = type(value)
    if kind is not State and (kind.__hash__ is not None or kind is Entries):
        return value
    if kind is dict:
        return {key: fork(item) for key, item in value.items()}
    if kind is list or kind is deque:
        return kind(map(fork, value))
    if kind is bytearray:
        return bytearray(value)
    clone = object.__new__(kind)
    for field in attrs.fields(kind):
        setattr(clone, field.name, fork(getattr(value, field.name)))
    return clone


def digest(value: Any) -> Any:
    """A hashable value, equal for equal contents."""
    kind = type(value)
    if attrs.has(kind):
        fields = attrs.fields(kind)
        values = [digest(getattr(value, field.name)) for field in fields if field.eq]
        return (kind.__name__, *values)
    if kind is list or kind is deque or kind is tuple:
        return tuple(map(digest, value))
    if kind is dict:
        return tuple((key, digest(item)) for key, item in value.items())
    if kind is bytearray:
        return bytes(value)
    return value


def _normalise(state: State, disk: SimulatedDisk, *, rounds: bool) -> None:
    """Normalize the parts of the state that cannot affect future behaviour.

    Round numbers do make a difference with `rounds`.
    """
    past, gate = state.gate.persisted_ticket, state.gate
    gate.issued_ticket, gate.persisted_ticket, gate.hard_state_ticket = (
        gate.issued_ticket - past,
        0,
        max(0, gate.hard_state_ticket - past),
    )
    for write in gate._writes:
        write.ticket -= past
    gate.held_messages = deque((max(0, ticket - past), send) for ticket, send in gate.held_messages)
    disk.queue = [
        evolve(order, ticket=order.ticket - past) if isinstance(order, Persist) else order
        for order in disk.queue
    ]
    for peer in state.peers.values():
        peer.last_sent_round, peer.read_lease = 0, None
        peer.last_contact = 0.0
        peer.has_watches = True  # so that the leader makes every offer that the rules allow
        if not rounds:
            peer.first_round = peer.acked_round = peer.match_round = 0
            peer.stale_round = -1
    if not rounds:
        state.round = 0
    state.last_confirmed_read = (float("-inf"), 0)
    state.election_deadline = state.heartbeat_deadline = state.commit_notice_at = float("inf")
    if not state.config.tuning.check_quorum:
        state.last_leader_contact = float("-inf")
    state.cached_entries = None
    state.thrift.quick_rounds, state.thrift.deferred_until = 0, 0.0


def _normalise_message(message: Message) -> Message:
    """The message without its round."""
    match message:
        case AppendEntries() | AppendReply():
            return evolve(message, round=0)
        case _:
            return message


class Servers:
    """Every local state that was met, and every local transition.

    `initial_voters` bootstrap the cluster; with `rounds`, round numbers are part of a state. Two
    processes have the name `shared_name`, and each gets its own copy of a message.
    """

    def __init__(
        self,
        initial_voters: tuple[NodeId, ...],
        *,
        protected: bool = False,
        rounds: bool = False,
        thrifty: bool = False,
        shared_name: NodeId | None = None,
    ) -> None:
        self._shared_name = shared_name
        self.members = Members(voters=initial_voters)
        self._config = PROTECTED if protected else PLAIN
        if thrifty:
            self._config = tuned(self._config, thrifty_after=1)
        self._rounds = rounds
        self._random = Steady()
        self._known: dict[Any, Local] = {}

    def boot(self, name: NodeId) -> Local:
        """A server that has never run."""
        members = self.members if name_of(name) in self.members.voters else Members()
        server_id = name if self._shared_name else ""
        return self.restart(name, SimulatedDisk.bootstrap(members, server_id))

    def restart(self, name: NodeId, disk: SimulatedDisk) -> Local:
        """A server that starts on what its disk holds; writes under way are lost.

        A write that survives without being confirmed needs no separate case. It equals a write that
        completed just before the crash, and whose messages were lost.
        """
        disk = fork(disk)
        disk.queue.clear()
        raft = Raft(name_of(name), disk.load(), self._config, now=0.0, random=self._random)
        raft.step((), now=0.0)
        return self._intern(raft._state, disk)

    def synced(self, before: Local) -> Outcome:
        """The oldest write under way is durable."""
        disk = fork(before.disk)
        disk.writing = 1
        (order,) = disk.finish()
        assert isinstance(order, Persist), "nothing else is written in this search"
        was = before.disk
        if order.term < was.term:
            raise Violation("Term durability", f"{before.name} went back to term {order.term}")
        if order.term == was.term and was.vote not in (None, order.vote):
            raise Violation(
                "Vote durability",
                f"{before.name} voted for {was.vote} and {order.vote} in term {order.term}",
            )
        return self._step(before, disk, Persisted(order.ticket))

    def timeout(self, before: Local) -> Outcome:
        """The election timeout expires; for a leader, the CheckQuorum timeout."""
        alarm = "heartbeat_deadline" if before.leads else "election_deadline"
        return self._step(before, fork(before.disk), alarm=alarm, silence=True)

    def heartbeat(self, before: Local) -> Outcome:
        """The leader's heartbeat is due."""
        return self._step(before, fork(before.disk), alarm="heartbeat_deadline")

    def request(self, before: Local) -> Outcome:
        """A client proposes a command."""
        return self._step(before, fork(before.disk), Proposed(0, (before.name.encode(),)))

    def read(self, before: Local, tag: Tag) -> Outcome:
        """A client wants to read."""
        return self._step(before, fork(before.disk), ReadRequested(tag, has_watches=True))

    def transfer(self, before: Local, to: NodeId) -> Outcome:
        """An operator requests a leadership transfer."""
        return self._step(before, fork(before.disk), TransferRequested(0, to))

    def abort_transfer(self, before: Local) -> Outcome:
        """The leader has waited for its successor for an election timeout."""
        return self._step(before, fork(before.disk), transfer_overdue=True)

    def change(self, before: Local, voters: tuple[NodeId, ...]) -> Outcome:
        """An operator requests these voters."""
        event = MembersProposed(0, Members(voters=voters))
        return self._step(before, fork(before.disk), event)

    def receive(self, before: Local, post: Post) -> Outcome:
        """A message arrives.

        A leader switches to a follower's twin as soon as it answers. The other choice, to ignore
        the answer, equals a lost message.
        """
        sender, _, message, identity = post
        name = name_of(sender)
        peer = before.state.peers.get(name)
        if peer and isinstance(message, AppendReply) and peer.server_id not in ("", sender):
            before = evolve(before, state=fork(before.state))
            before.state.peers[name].last_contact = float("-inf")
        return self._step(before, fork(before.disk), Received(name, message, identity))

    def _posts(self, sender: str, send: Send, identity: Identity) -> list[Post]:
        message = send.message if self._rounds else _normalise_message(send.message)
        labels = (send.to, twin_of(send.to)) if send.to == self._shared_name else (send.to,)
        return [(sender, label, message, identity) for label in labels]

    def _step(
        self,
        before: Local,
        disk: SimulatedDisk,
        *events: Event,
        alarm: str = "",
        silence: bool = False,
        transfer_overdue: bool = False,
    ) -> Outcome:
        raft = Raft.__new__(Raft)
        raft._state = state = fork(before.state)
        if transfer_overdue:
            assert state.transfer is not None
            state.transfer.deadline = state.now
        if alarm:
            setattr(state, alarm, state.now)
        if silence:
            state.last_leader_contact = float("-inf")
            for peer in state.peers.values():
                peer.last_contact = float("-inf")
        sends: list[Post] = []
        answers: list[tuple[Tag, Index]] = []
        applied = state.applied
        for effect in raft.step(events, now=0.0):
            match effect:
                case Send(to, message):
                    _check_sent(before.name, disk, to, message)
                    sends += self._posts(before.name, effect, state.identity)
                case Answer(tag, index):
                    answers.append((tag, index))
                case Persist():
                    disk.queue.append(effect)
                case Apply(entries):
                    if entries.first != applied + 1 or entries.last > disk.last:
                        raise Violation(
                            "State Machine Safety", f"{before.name} applied {entries.first} early"
                        )
                    applied = entries.last
                case _:
                    pass
        if applied != state.applied:
            more = raft.step((EntriesApplied(applied),), now=0.0)
            assert not [effect for effect in more if isinstance(effect, Send)]
            answers.extend(
                (effect.tag, effect.index) for effect in more if isinstance(effect, Answer)
            )
        after = self._intern(state, disk)
        _check_local(before, after)
        new_term = not before.leads or before.state.term != state.term
        return Outcome(after, tuple(sends), after.leads and new_term, tuple(answers))

    def _intern(self, state: State, disk: SimulatedDisk) -> Local:
        _normalise(state, disk, rounds=self._rounds)
        state.log.check()
        varying = ("random", "config", "role_change_reason", "last_announcement")
        key = (
            digest(disk),
            *(
                digest(getattr(state, field.name))
                for field in attrs.fields(State)
                if field.name not in varying
            ),
        )
        known = self._known.get(key)
        if known is None:
            mine, theirs = state.log.slice(1, state.log.last_index + 1), disk.load().entries
            known = self._known[key] = Local(
                len(self._known),
                disk.server_id or state.id,
                state,
                disk,
                tuple(zip(mine.terms, mine.payloads, strict=True)),
                tuple(zip(theirs.terms, theirs.payloads, strict=True)),
                tuple((peer.server_id or name, peer.match) for name, peer in state.peers.items()),
            )
        return known

    def __len__(self) -> int:
        return len(self._known)


def _check_sent(name: NodeId, disk: SimulatedDisk, to: NodeId, message: Message) -> None:
    """Figure 2: state is "updated on stable storage before responding to RPCs"."""
    match message:
        case RequestVote(pre_vote=True) | VoteReply(pre_vote=True):
            return
        case VoteReply(granted=True) if (disk.term, disk.vote) != (message.term, to):
            raise Violation("Vote durability", f"{name} told {to} of a vote that is not on disk")
        case AppendReply(match=int(match)) if disk.last < match:
            raise Violation("Acknowledgement", f"{name} acknowledged {match}, has {disk.last}")
        case ConfirmReply(term=term) if term < disk.term:
            raise Violation("Read linearizability", f"{name} confirmed the past term {term}")
        case _:
            pass
    if disk.term < message.term:
        raise Violation("Term durability", f"{name} spoke in {message.term}, has {disk.term}")


def _check_local(before: Local, after: Local) -> None:
    """Check the invariants that concern a single server's step."""
    name, was, now = before.name, before.state, after.state
    if now.term < was.term:
        raise Violation("Term durability", f"{name} went from term {was.term} to {now.term}")
    if now.commit < was.commit or now.commit > len(after.log):
        raise Violation("Commit", f"{name} went from {was.commit} to {now.commit}")
    if after.log[: was.commit] != before.log[: was.commit]:
        raise Violation("State Machine Safety", f"{name} replaced a committed entry")
    kept = min(len(before.log), len(after.log))
    if len(after.log) < len(before.log) and after.log == before.log[:kept]:
        raise Violation("Log Matching", f"{name} truncated entries that do match")
    if before.leads and after.leads and was.term == now.term:
        if after.log[: len(before.log)] != before.log:
            raise Violation("Leader Append-Only", f"{name} overwrote its log")
        matches = dict(before.match)
        for peer, match in after.match:
            if match < matches.get(peer, 0):
                raise Violation("Match", f"{name} forgot that {peer} has {matches[peer]}")
    for peer, progress in now.peers.items():
        if progress.match >= progress.next:
            raise Violation("Match", f"{name}: next is not above match for {peer}")
    if (
        after.leads
        and not before.leads
        and (after.disk.term, after.disk.vote) != (now.term, now.id)
    ):
        raise Violation("Vote durability", f"{name} leads {now.term} by a vote not on disk")

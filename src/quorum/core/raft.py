"""Raft as one function on values: events in, effects out.

    effects = raft.step(events, now=...)   # a batch in, a batch out; nothing else changes anything
    raft.deadline                          # call step again at this time at the latest

A step first handles all events, then checks the timers, and then emits one round of messages and
one disk write for the whole batch. So a server that was paused processes the messages that it
missed before it acts on a timeout.

Reading order, with the paper: `state` (Figure 2's box), `roles`, `election` (§5.2, §5.4.1),
`replication` (§5.3, §5.4.2), `log`, `membership` (§6), `snapshots` (§7), `reads` (thesis 6.4);
`versions` (of the machine); and `durability`, which holds messages until the disk has synced.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, assert_never

from attrs import frozen

from quorum.config import Config
from quorum.core import (
    election,
    forwarding,
    identity,
    membership,
    readiness,
    reads,
    replication,
    snapshots,
    versions,
)
from quorum.core.durability import DurabilityGate
from quorum.core.effects import Admit, Apply, Effect, Persist, Refusal, Refuse, Restore, Role
from quorum.core.events import (
    Applied,
    Compacted,
    Event,
    MembersProposed,
    NotCompacted,
    PartReceived,
    PeerStopped,
    Persisted,
    Proposed,
    ReadRequested,
    Received,
    Recovered,
    SnapshotArrived,
    SnapshotRequested,
    SnapshotSent,
    TransferRequested,
    UpgradeProposed,
)
from quorum.core.lease import lease_end
from quorum.core.log import Log
from quorum.core.messages import (
    AppendEntries,
    AppendReply,
    ClusterId,
    Forward,
    ForwardReply,
    Identity,
    Index,
    InstallSnapshot,
    Kind,
    Members,
    Message,
    NodeId,
    ReadIndex,
    ReadIndexReply,
    RequestVote,
    ServerId,
    Term,
    TimeoutNow,
    VoteReply,
    read_version,
)
from quorum.core.progress import Mode
from quorum.core.roles import become_follower, check_quorum, on_part_received
from quorum.core.state import State

if TYPE_CHECKING:
    from random import Random

APPLY_AHEAD_MAX = 16_384
"""The limit on entries that were passed to the state machine but are not applied yet."""


@frozen
class Statistics:
    """The state of a server, for monitoring and tests."""

    id: NodeId
    role: Role
    term: Term
    vote: NodeId | None
    leader: NodeId | None
    commit: Index
    cluster_commit: Index
    """The highest commit index that a leader has reported; it may be beyond the local log."""
    applied: Index
    first_index: Index
    last_index: Index
    last_term: Term
    snapshot_index: Index
    durable: Index
    members: Members
    members_index: Index
    match: tuple[tuple[NodeId, Index], ...]
    """When leading: how far each follower's log is known to equal ours."""
    contacts: tuple[tuple[NodeId, float], ...]
    """When leading: when each follower last answered, on the clock of `step`."""
    lease_end: float
    """When leading with leases (`Config.lease_drift`): until when reads need no messages, on the
    same clock; minus infinity without a lease."""
    uncommitted_bytes: int
    version: int
    """The state machine version of the newest committed entry or snapshot."""
    versions: tuple[tuple[NodeId, int], ...]
    """When leading: the highest version that each follower supports; 0 if unknown."""
    caught_up: bool
    """True once the state machine has caught up with the commit index since the server started
    or last received a snapshot."""
    removed: bool
    """The other servers have removed this one from the cluster."""
    silent: tuple[NodeId, ...]
    """Voters that do not answer; empty while a leader is known, unless it is this server."""
    server_id: ServerId
    """Identifies this server's data directory."""
    cluster_id: ClusterId
    """Identifies the cluster; empty before its bootstrap."""


class Raft:
    """One server of a Raft cluster, as a deterministic state machine without I/O."""

    def __init__(
        self,
        id: NodeId,
        recovered: Recovered,
        config: Config,
        *,
        now: float,
        random: Random,
        machine_version: int = 1,
    ) -> None:
        """Start as a follower (§5.2) from the recovered state.

        A new cluster starts with the same `recovered.mark.members` on each of its servers; a server
        that is to be added later starts with none. `random` must differ between servers.
        `machine_version` is the highest version of commands that the machine here understands.
        """
        log = Log(recovered.mark, recovered.entries, recovered.base_term)
        self._state = state = State(
            id=id,
            config=config,
            random=random,
            now=now,
            term=recovered.term,
            vote=recovered.vote,
            log=log,
            gate=DurabilityGate(durable=log.last_index),
            machine_version=machine_version,
            identity=Identity(recovered.server_id),
            commit=log.mark.index,
            applied=0,
            applying=log.mark.index,
        )
        if config.lease_drift is not None:
            state.heard = now  # a lease granted before a restart must expire first
        if log.mark.index:
            state.out.append(Restore(log.mark))
        identity.note_cluster(state)
        state.restart_election_timer()

    def step(self, events: Iterable[Event], *, now: float) -> list[Effect]:
        """Handle these events and all expired timers, and return the effects to perform."""
        state = self._state
        state.now = max(state.now, now)
        for event in events:
            self._handle(event)
        self._check_timers()
        self._act()
        effects, state.out = state.out, []
        return effects

    @property
    def deadline(self) -> float:
        """The latest time at which `step` must be called again, even without events."""
        state = self._state
        if state.is_leader:
            deadline = min(state.heartbeat_deadline, state.commit_notice)
            return min(deadline, state.transfer.deadline) if state.transfer else deadline
        if not state.asked and not state.forwarded:
            return state.election_deadline
        asked = (*state.asked.values(), *state.forwarded.values())
        return min([state.election_deadline, *[question.deadline for question in asked]])

    @property
    def identity(self) -> Identity:
        """The server ID and cluster ID that accompany each outgoing message."""
        return self._state.identity

    def leased_index(self) -> tuple[Index, float]:
        """See `quorum.core.reads.leased_index`."""
        return reads.leased_index(self._state)

    def _handle(self, event: Event) -> None:
        state = self._state
        match event:
            case Received():
                if identity.is_from_our_cluster(state, event.identity):
                    self._receive(event.sender, event.message, event.identity.server_id)
            case Persisted():
                state.gate.persisted_up_to(event.ticket)
                election.own_vote_durable(state)
            case Applied():
                state.applied = max(state.applied, event.index)
                reads.answer(state)
            case Proposed():
                replication.on_proposed(state, event)
            case ReadRequested():
                reads.on_read_requested(state, event)
            case MembersProposed():
                membership.on_members_proposed(state, event)
            case UpgradeProposed():
                versions.on_upgrade_proposed(state, event)
            case TransferRequested():
                membership.on_transfer_requested(state, event)
            case Compacted():
                snapshots.on_compacted(state, event.mark)
            case NotCompacted():
                snapshots.on_not_compacted(state, event.mark)
            case SnapshotRequested():
                state.snapshot_requested = True
                snapshots.take_if_due(state)
            case PeerStopped():
                election.on_peer_stopped(state, event.peer)
            case PartReceived():
                on_part_received(state, event.peer)
            case SnapshotArrived():
                self._notice_term(event.sender, event.term)
                snapshots.on_snapshot_arrived(state, event)
            case SnapshotSent():
                snapshots.on_snapshot_sent(state, event)
            case _ as never:
                assert_never(never)

    def _receive(self, sender: NodeId, message: Message, server_id: ServerId) -> None:
        state = self._state
        match message:
            case RequestVote():
                election.on_request_vote(state, sender, message)
                return
            case VoteReply():
                election.on_vote_reply(state, sender, message, server_id)
                return
            case _:
                pass  # the others share the rule on terms
        self._notice_term(sender, message.term)
        if message.term < state.term:
            self._reject_stale(sender, message)
            return
        match message:
            case AppendEntries():
                replication.on_append_entries(state, sender, message)
            case AppendReply():
                replication.on_append_reply(state, sender, message, server_id)
            case InstallSnapshot():
                snapshots.on_install_snapshot(state, sender, message)
            case ReadIndex():
                reads.on_read_index(state, sender, message)
            case Forward():
                if message.kind is Kind.COMMAND:
                    forwarding.on_forward(state, sender, message)
                else:
                    self._on_forwarded_change(sender, message)
            case ForwardReply():
                forwarding.on_forward_reply(state, message)
            case TimeoutNow():
                election.on_timeout_now(state, sender, message)
            case ReadIndexReply():
                reads.on_read_index_reply(state, message)
            case _ as never:
                assert_never(never)

    def _on_forwarded_change(self, sender: NodeId, message: Forward) -> None:
        """Treat a follower's request like one of our own, and send it the answer."""
        state, (payload,) = self._state, message.commands
        if forwarding.note_received(state, sender, message):
            return
        answers = len(state.out)
        if message.kind is Kind.MEMBERS:
            members = Members.from_bytes(payload)
            membership.on_members_proposed(state, MembersProposed(0, members, message.expected))
        else:
            versions.on_upgrade_proposed(state, UpgradeProposed(0, read_version(payload)))
        answer = state.out.pop()
        assert len(state.out) == answers, "there is one answer to a request"
        assert isinstance(answer, Admit | Refuse)
        forwarding.reply(state, sender, message, answer)

    def _notice_term(self, sender: NodeId, term: Term) -> None:
        """Step down if a message has a newer term (Figure 2, All Servers).

        "If RPC request or response contains term T > currentTerm: set currentTerm = T, convert to
        follower."
        """
        if term > self._state.term:
            become_follower(self._state, term, None, f"{sender} is in term {term}")

    def _reject_stale(self, sender: NodeId, message: Message) -> None:
        """Reject a request of an older term: "reply false if term < currentTerm"."""
        state = self._state
        match message:
            case AppendEntries() | InstallSnapshot():
                state.send(sender, state.reply(message.round, None))
            case ReadIndex():
                state.send(sender, ReadIndexReply(state.term, message.context, None))
            case Forward():
                refusal = Refusal.NOT_LEADER.name
                state.send(sender, ForwardReply(state.term, message.context, None, refusal))
            case _:
                pass  # stale replies are ignored

    def _check_timers(self) -> None:
        state = self._state
        if not state.is_leader:
            if state.asked or state.forwarded:
                reads.expire_asked(state)
                forwarding.give_up(state, before=state.now)
            if state.now >= state.election_deadline:
                election.election_timeout(state)
        elif state.now >= state.heartbeat_deadline:
            state.beat = True
            check_quorum(state)
            for peer in state.peers.values():
                # The answer is long overdue: a probe got lost, so send another.
                peer.paused = peer.paused and peer.mode is not Mode.PROBE

    def _act(self) -> None:
        """Emit the effects for all events of this step."""
        state = self._state
        if state.is_leader:
            replication.advance_commit(state)
            if state.founding:
                identity.found(state)
            membership.leave_joint(state)
            if state.disks_changed:
                identity.update_server_ids(state)
            membership.promote_learners(state)
            membership.pursue_transfer(state)
            reads.start_early_reads(state)
            replication.replicate(state)
            reads.confirm(state)
            if membership.is_removed(state):
                become_follower(state, state.term, None, "removed from the cluster")
                state.removed = state.id not in state.log.members.everyone
        identity.note_cluster(state)
        if not state.caught_up:
            readiness.note_catching_up(state)
        state.announce()
        persist = self._persist()
        self._post()  # send first, so that our disk write runs in parallel (thesis 10.2.1)
        if persist is not None:
            state.out.append(persist)
        self._apply()

    def _persist(self) -> Persist | None:
        """Return one write for all changes of this step."""
        state = self._state
        if not state.hard_changed and state.unsaved is None and state.reset is None:
            return None
        last = state.log.last_index
        ticket = state.gate.issue(last, state.now, hard=state.hard_changed)
        entries = None if state.unsaved is None else state.cut(state.unsaved, last + 1)
        persist = Persist(ticket, state.term, state.vote, entries, state.reset)
        state.hard_changed, state.unsaved, state.reset = False, None, None
        return persist

    def _post(self) -> None:
        """Send this step's messages, except those that must wait for the disk.

        Messages of an older term are dropped, because their leader or election is obsolete.
        """
        state = self._state
        gate = state.gate
        for send in gate.release():
            if send.message.term >= state.term:
                state.out.append(send)
        for send, durable in state.mail:
            ticket = gate.issued if durable else gate.hard
            if send.message.term < state.term:
                continue
            if ticket <= gate.persisted:
                state.out.append(send)
            else:
                gate.hold(ticket, send)
        state.mail.clear()

    def _apply(self) -> None:
        """Apply what is committed, in runs, and never ahead of our own disk.

        "If commitIndex > lastApplied: increment lastApplied, apply log[lastApplied] to state
        machine" (Figure 2, All Servers).
        """
        state = self._state
        ready = min(state.commit, state.gate.durable, state.applied + APPLY_AHEAD_MAX)
        if ready > state.applying:
            run = state.log.slice(state.applying + 1, ready + 1)
            state.applying = ready
            state.unsnapshotted_bytes += sum(map(len, run.payloads))
            state.out.append(Apply(run))
            snapshots.take_if_due(state)

    def statistics(self) -> Statistics:
        """Return the current state, for monitoring and tests."""
        state = self._state
        log = state.log
        return Statistics(
            id=state.id,
            role=state.role,
            term=state.term,
            vote=state.vote,
            leader=state.leader,
            commit=state.commit,
            cluster_commit=max(state.commit, state.leader_commit),
            applied=state.applied,
            first_index=log.first,
            last_index=log.last_index,
            last_term=log.last_term,
            snapshot_index=log.mark.index,
            durable=state.gate.durable,
            members=log.members,
            members_index=log.members_index,
            match=tuple((name, peer.match) for name, peer in state.peers.items()),
            contacts=tuple((name, peer.contact) for name, peer in state.peers.items()),
            lease_end=lease_end(state) if state.is_leader else float("-inf"),
            uncommitted_bytes=state.uncommitted_bytes,
            version=log.version_at(state.commit),
            versions=tuple((name, peer.version) for name, peer in state.peers.items()),
            caught_up=state.caught_up,
            removed=state.removed,
            silent=readiness.silent_voters(state),
            server_id=state.identity.server_id,
            cluster_id=log.members.cluster_id,
        )

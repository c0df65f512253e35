"""The transitions between follower, candidate and leader (Figure 4).

    follower --times out--> candidate --majority--> leader --higher term, no quorum--> follower

`election`, `replication` and `snapshots` decide when a transition happens. This module updates the
state for it.
"""

from __future__ import annotations

from quorum._core import forwarding, lease, membership, reads
from quorum._core.effects import Refusal, Role
from quorum._core.extensions import clock
from quorum._core.extensions.thrift import ThriftyRounds
from quorum._core.majority import reached
from quorum._core.messages import Kind, NodeId, ServerId, Term
from quorum._core.state import State

ANSWER_TIMEOUTS_MAX = 60
"""Election timeouts for which a follower waits for an answer behind large messages."""


def become_follower(state: State, term: Term, leader: NodeId | None, reason: str) -> None:
    """Convert to follower (§5.1); `leader` is None if it is unknown."""
    assert term >= state.term, "terms never go back"
    if state.is_leader:
        clock.observe(state, state.term, state.stamp())
    if term > state.term:
        state.term = term
        state.vote = None  # only a new term allows a new vote
        state.hard_state_changed = True
    if state.is_leader:
        _step_down(state)
    if leader != state.leader:
        reads.abort_requests(state)
        forwarding.expire_requests(state)
    state.role = Role.FOLLOWER
    state.is_leader = False
    state.leader = leader
    state.pre_voting = False
    state.votes = {}
    state.role_change_reason = reason


def _step_down(state: State) -> None:
    """Clear the leader's state, and answer its pending requests."""
    state.leader = None
    reads.refuse_all(state)
    state.is_bootstrapping = False
    state.peers = {}
    state.lease_holders = {}
    state.thrift = ThriftyRounds()
    state.seen_forwards.clear()
    state.evicted_forwards.clear()
    state.heartbeat_due = False
    state.heartbeat_deadline = state.commit_notice_at = float("inf")
    state.uncommitted_bytes = 0
    state.restart_election_timer()


def become_leader(state: State) -> None:
    """Become leader: append a no-op entry (§8) and send it to all peers.

    The first leader of a cluster begins its term with the configuration instead
    (`identity.bootstrap`).
    """
    assert state.gate.hard_state_ticket <= state.gate.persisted_ticket, (
        "a leader's own vote is durable"
    )
    state.role = Role.LEADER
    state.is_leader = True
    state.is_bootstrapping = bool(state.identity.server_id) and not state.log.is_bootstrapped
    state.leader = None if state.is_bootstrapping else state.id  # no requests before the bootstrap
    state.role_change_reason = "elected"
    state.votes = {}
    state.term_start = state.log.last_index + 1
    state.offered = 0
    lease.await_older_leases(state)
    clock.start(state)
    state.uncommitted_bytes = state.log.size(
        max(state.commit + 1, state.log.first), state.log.last_index + 1
    )
    state.round += 1
    state.peers = {}
    membership.adjust_peers(state)
    if not state.is_bootstrapping:
        state.append(Kind.NOOP, (b"",))
    state.heartbeat_due = True


def on_chunk_received(state: State, name: NodeId, server_id: ServerId) -> None:
    """Count the arrival of a chunk of a large message as contact with its peer.

    Heartbeats and responses queue behind a large message, so their absence does not mean that the
    peer has failed. Such contact confirms no round, so neither reads nor leases rely on it. A
    follower also extends the deadlines of its requests to the leader, but not forever, because the
    responses may have been lost.

    Contact belongs to a disk, not to a name (`identity`, rule 2). If a replacement kept the lost
    disk alive, a leader would never switch to the new one, and a follower would never campaign.
    """
    if state.is_leader:
        peer = state.peers.get(name)
        if peer is not None and peer.server_id in ("", server_id):
            peer.last_contact = state.now
    elif name == state.leader and server_id == state.leader_server_id:
        state.last_leader_contact = state.now
        state.restart_election_timer()
        timeout = state.config.election_timeout
        for request in (*state.read_requests.values(), *state.forward_requests.values()):
            latest = request.started_at + ANSWER_TIMEOUTS_MAX * timeout
            request.deadline = max(request.deadline, min(state.now + timeout, latest))


def quorum_contact(state: State) -> float:
    """Return the latest time at which a majority was in contact with this leader."""
    contacts = {
        name: peer.last_contact for name, peer in state.peers.items() if peer.counts_for_quorum
    }
    contacts[state.id] = state.now
    return reached(state.log.members, contacts, float("-inf"))


def suspend_while_stalled(state: State) -> None:
    """Neither lead nor follow while the disk is stalled, so that all requests are refused.

    This server also ignores messages meanwhile. To the other servers it looks as if it had crashed,
    which Raft tolerates.
    """
    if state.is_leader or state.leader is not None:
        reason = f"a write is under way for over {state.config.disk_grace} s"
        state.warn("disk_stalled", f"refuses requests until its disk answers: {reason}")
        become_follower(state, state.term, None, reason)
    while state.waiting_reads:
        for tag in state.waiting_reads.popleft()[1]:
            state.refuse(tag, Refusal.STALLED)


def check_quorum(state: State) -> None:
    """Step down if no majority answers (thesis 6.2)."""
    if state.now - quorum_contact(state) < state.config.election_timeout:
        state.leader = None if state.is_bootstrapping else state.id
    elif state.config.tuning.check_quorum:
        become_follower(state, state.term, None, "no contact with a majority")
    else:  # stay leader, but refuse requests so that callers do not wait for ever
        state.leader = None
        state.role_change_reason = "no contact with a majority"
        reads.refuse_all(state)

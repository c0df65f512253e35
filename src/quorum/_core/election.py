"""Leader election (§5.2, §5.4.1), PreVote (thesis 9.6) and leader stickiness (thesis 4.2.3, 6.2).

After an election timeout without a leader, a follower first asks the voters whether it could win
(PreVote). This changes no state, so a partitioned or removed server cannot disrupt the cluster. It
increments its term and campaigns only if a majority agrees. A server in contact with a leader
ignores candidates, unless that leader requested the election (TimeoutNow).

The term and the vote are durable before the reply is sent, and a candidate counts its own vote only
then (see `durability`).

`tests/specification/raft.pml` models the rules for votes. Change it whenever you change them.
"""

from __future__ import annotations

from quorum._core import forwarding, membership, reads, transfer
from quorum._core.effects import Role
from quorum._core.extensions import clock, identity, readiness
from quorum._core.majority import lost, won
from quorum._core.messages import Identity, NodeId, RequestVote, ServerId, TimeoutNow, VoteReply
from quorum._core.roles import become_follower, become_leader, quorum_contact
from quorum._core.state import State
from quorum.errors import describe_loss


def election_timeout(state: State) -> None:
    """The timer ran out: "increment current term, vote for self, reset timer, send to all"."""
    if state.searching and state.log.last_index == 0 and state.leader is None:
        state.election_deadline = state.now + state.config.heartbeat  # the search may end soon
        return
    if lost_data := readiness.lost_majority(state):
        state.warn("majority_lost", f"finds that {describe_loss(lost_data)}")
    may_lead = membership.may_lead(state)
    if state.diverged:  # it may have the longest log, so it must be able to lead and hand over
        state.needs_state = False
    is_unfit = state.stalled or state.needs_state
    if is_unfit or not (may_lead or state.log.members.is_voter(state.id)):
        # This server cannot lead, so it only forgets its leader. Otherwise a removed server and its
        # callers would wait for that leader for ever.
        become_follower(state, state.term, None, "no leader was heard")
        state.restart_election_timer()
        return
    # A voter whose server ID is not in the configuration yet campaigns too, but only with PreVote.
    # It cannot win, but it makes itself known, so that the leader can send it the log.
    campaign(state, pre_vote=state.config.tuning.pre_vote or not may_lead)


def on_peer_stopped(state: State, peer: NodeId) -> None:
    """Start an election early if the leader's process has exited.

    The other voters notice it too, so they campaign in turn, one heartbeat apart. If the hint is
    wrong, voters in contact with the leader refuse, and PreVote changes nothing.
    """
    config = state.config
    if peer == state.leader and config.tuning.pre_vote:
        state.last_leader_contact = float("-inf")
        position = 1 + sum(peer != voter < state.id for voter in state.log.members.voters)
        early_deadline = state.now + position * config.heartbeat / config.priority
        state.election_deadline = min(state.election_deadline, early_deadline)


def on_local_pause(state: State, seconds: float) -> None:
    """Postpone the timeouts for the peers and the disk, as etcd does by dropping missed ticks.

    All servers apply the same entries, so they tend to pause together. Leases keep to real time.
    """
    # The leader may really have failed, so it gets at most one more timeout to be heard.
    grace = state.random.uniform(0.75, 1) * state.config.election_timeout / state.config.priority
    postponed = min(state.election_deadline + seconds, state.now + grace)
    state.election_deadline = max(state.election_deadline, postponed)
    state.last_leader_contact = min(state.last_leader_contact + seconds, state.now)
    for peer in state.peers.values():
        peer.last_contact = min(peer.last_contact + seconds, state.now)
    state.gate.postpone(seconds)


def campaign(state: State, *, pre_vote: bool, disrupt: bool = False) -> None:
    """Ask every voter for its vote, or (PreVote) whether it would give it."""
    state.predecessor = state.leader if disrupt else None
    state.role = Role.FOLLOWER if pre_vote else Role.CANDIDATE
    if not pre_vote:
        state.term += 1
        state.vote = state.id
        state.hard_state_changed = True
        state.role_change_reason = "asked by the leader" if disrupt else "no leader was heard"
    state.pre_voting = pre_vote
    state.leader = None
    reads.abort_requests(state)
    forwarding.expire_requests(state)
    # Our own pre-vote counts at once, because it is never saved. Our real vote counts only when it
    # is durable (see `on_own_vote_durable`).
    state.votes = {state.id: True} if pre_vote else {}
    state.restart_election_timer()
    request = RequestVote(
        term=state.term + 1 if pre_vote else state.term,
        last_index=state.log.last_index,
        last_term=state.log.last_term,
        pre_vote=pre_vote,
        disrupt=disrupt,
    )
    for peer in state.log.members.everyone:
        if peer != state.id and state.log.members.is_voter(peer):
            state.send(peer, request)
    _tally_votes(state)


def on_own_vote_durable(state: State) -> None:
    """Count our own vote, now that it is durable."""
    if state.role is Role.CANDIDATE and state.gate.hard_state_ticket <= state.gate.persisted_ticket:
        state.votes[state.id] = True
        _tally_votes(state)


def on_request_vote(state: State, sender: NodeId, request: RequestVote, origin: Identity) -> None:
    """Receiver's side of RequestVote (Figure 2; §5.4.1 for what "up-to-date" means)."""
    # "If the logs have last entries with different terms, then the log with the later term is more
    # up-to-date. If the logs end with the same term, then whichever log is longer [...]"
    our_last_entry = (state.log.last_term, state.log.last_index)
    up_to_date = (request.last_term, request.last_index) >= our_last_entry
    if request.pre_vote:
        # A pre-vote has the same conditions as a vote, but changes no term, vote or timer.
        granted = (
            request.term > state.term
            and up_to_date
            and not _has_leader(state)
            and not _is_second_bootstrap(state, request)
        )
        removed = membership.has_removed(state, sender, request)
        reply = VoteReply(state.term, granted, pre_vote=True, removed=removed)
        identity.send_vote_reply(state, sender, origin, reply)
        return
    # "If a server receives a RequestVote within the minimum election timeout of hearing from a
    # current leader, it does not update its term or grant its vote" (§6). That leader may lead an
    # older term than ours, if we learned the newer one from a third server.
    is_sticky = state.config.tuning.check_quorum and not request.disrupt and _has_leader(state)
    if request.term > state.term:
        if is_sticky:
            return
        become_follower(state, request.term, None, f"{sender} campaigns in term {request.term}")
    is_repeated = (state.vote, state.vote_server_id) == (sender, origin.server_id)
    may_vote = is_repeated or (state.vote is None and not is_sticky)
    granted = (
        request.term == state.term
        and up_to_date
        and may_vote
        and not _is_second_bootstrap(state, request)
    )
    if granted:
        if state.vote is None:
            state.vote = sender
            state.vote_server_id = origin.server_id
            state.hard_state_changed = True
        state.restart_election_timer()
    time = clock.latest(state) if request.last_term == state.log.last_term else 0
    identity.send_vote_reply(state, sender, origin, VoteReply(state.term, granted, time=time))


def _is_second_bootstrap(state: State, request: RequestVote) -> bool:
    """Return True if a server without a log wants to lead although a cluster exists already."""
    return request.last_index == 0 and bool(state.known_cluster_id)


def _has_leader(state: State) -> bool:
    """Return True if we lead with a majority, or are in contact with a leader."""
    if state.is_leader:
        return state.now - quorum_contact(state) < state.config.election_timeout
    return state.leader_alive


def on_vote_reply(state: State, sender: NodeId, reply: VoteReply, server_id: ServerId = "") -> None:
    """Count a vote or pre-vote, if it answers this server's current request."""
    if identity.is_for_other_disk(state, reply):
        return
    readiness.note_vote_reply(state, sender, reply, server_id)
    if reply.term > state.term:
        become_follower(state, reply.term, None, f"{sender} is in term {reply.term}")
        return
    if not state.log.members.may_vote(sender, server_id):
        return  # the configuration does not name this server ID for the voter
    is_campaigning = state.pre_voting if reply.pre_vote else state.role is Role.CANDIDATE
    # A granted pre-vote carries the voter's own term, which may be behind ours.
    if is_campaigning and (reply.pre_vote or reply.term == state.term):
        if reply.granted:  # the voter compared its log with ours, which has not changed since
            clock.observe(state, state.log.last_term, reply.time)
        state.votes[sender] = reply.granted
        _tally_votes(state)


def _tally_votes(state: State) -> None:
    members = state.log.members
    if won(members, state.votes):
        if state.pre_voting:
            state.pre_voting = False
            if membership.may_lead(state):
                campaign(state, pre_vote=False)
        elif state.role is Role.CANDIDATE:
            become_leader(state)
            transfer.notify_predecessor(state)
    elif lost(members, state.votes):
        state.pre_voting = False
        if state.role is Role.CANDIDATE:
            become_follower(state, state.term, None, "a majority refused its vote")


def on_timeout_now(state: State, sender: NodeId, message: TimeoutNow) -> None:
    """Campaign without PreVote, because the leader transfers leadership to us (thesis 3.10)."""
    if (
        message.term == state.term
        and sender == state.leader
        and membership.has_vote(state.log.members, state)
        and not state.stalled
        and not state.needs_state
    ):
        campaign(state, pre_vote=False, disrupt=True)

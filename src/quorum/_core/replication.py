"""Log replication (§5.3), the commit rule (§5.4.2) and pipelining (thesis 10.2).

At the end of each step, the leader sends the new entries to every follower whose window is open,
in parallel with its own disk write. It does not wait for the replies to earlier messages. When a
follower rejects a message, the leader searches for the last entry that both logs share (probing),
and goes back a whole term with each attempt. Entries are retransmitted only after a rejection,
never because time has passed: on a slow link the first copy may still be in flight.

The follower applies the rules of Figure 2's "AppendEntries RPC" in order, and acknowledges entries
only when they are durable.
"""

from __future__ import annotations

from math import inf

from quorum._core import forwarding, lease, membership
from quorum._core.effects import Admit, Refusal, SendSnapshot
from quorum._core.events import Proposed
from quorum._core.extensions import clock, identity, repair, schemas
from quorum._core.messages import (
    NO_VERSION,
    AppendEntries,
    AppendReply,
    Entries,
    Identity,
    Index,
    Kind,
    NodeId,
    Term,
)
from quorum._core.progress import Mode, Progress
from quorum._core.roles import become_follower
from quorum._core.state import State


def on_proposed(state: State, event: Proposed) -> None:
    """Append a client's commands to our log, if we lead (Figure 2, Leaders)."""
    if state.leader is None:
        state.refuse(event.tag, Refusal.NOT_LEADER)
    elif not state.is_leader:
        if state.config.forward:
            forwarding.forward(state, state.leader, event)
        else:
            state.refuse(event.tag, Refusal.NOT_LEADER)
    elif state.is_transferring:
        state.refuse(event.tag, Refusal.TRANSFERRING)
    elif state.is_paused:
        state.refuse(event.tag, Refusal.PAUSED)
    elif state.is_disk_full:
        state.refuse(event.tag, Refusal.DISK_FULL)
    elif state.overloaded:
        state.refuse(event.tag, Refusal.OVERLOADED)
    else:
        first = state.append(Kind.COMMAND, event.commands)
        state.effects.append(Admit(event.tag, first, state.term))


def on_append_entries(state: State, sender: NodeId, message: AppendEntries) -> None:
    """Receiver's side of AppendEntries (Figure 2), for a message from the current term."""
    follow(state, sender)
    if message.commit > state.leader_commit:
        state.leader_commit = message.commit
    log = state.log
    entries = message.entries
    if state.commit > state.applied and entries.terms and state.is_backlogged:
        # The state machine is too far behind, so drop the entries (see `backlog`). The reply
        # acknowledges nothing, but without it the leader would take this server for dead.
        state.send(sender, state.reply(message.round, 0))
        return
    if entries.first <= state.commit:
        # Skip committed entries: `validation` has compared them with this log.
        if entries.last < state.commit:
            entries = Entries(state.commit + 1)
        else:
            entries = entries.slice(state.commit + 1, entries.last + 1)
    elif log.term_at(message.previous_index) != message.previous_term:
        # "Reply false if log doesn't contain an entry at prevLogIndex whose term matches
        # prevLogTerm" (§5.3)
        hint = log.last_index_up_to_term(message.previous_index - 1, message.previous_term)
        hint = max(hint, state.commit)  # committed entries match the leader's for certain
        term = log.term_at(hint)
        state.send(sender, state.reply(message.round, None, hint, term or 0))
        return
    agreed = log.last_matching_index(entries)
    if agreed < entries.last:
        # "If an existing entry conflicts with a new one (same index but different terms), delete
        # the existing entry and all that follow it". The log is truncated only at a conflict,
        # because a delayed message must not remove the newer entries that follow its own.
        if agreed < log.last_index:
            _truncate(state, agreed + 1)
        # "Append any new entries not already in the log"
        new_entries = entries.slice(agreed + 1, entries.last + 1)
        log.append(new_entries)
        state.note_unsaved(new_entries)
    clock.observe(state, message.term, message.time)
    # "If leaderCommit > commitIndex, set commitIndex = min(leaderCommit, index of last new entry)"
    match = entries.last
    if message.commit > state.commit and match > state.commit:
        state.commit = min(message.commit, match)
    if not message.entries.terms and match > state.gate.durable:
        # Answer a heartbeat at once, and acknowledge only the entries that are durable so far.
        # Otherwise a slow disk would make this follower look dead to the leader.
        match = state.gate.durable
    late = match > state.gate.durable
    state.acknowledge(sender, state.reply(message.round, match), durable=late)


def follow(state: State, leader: NodeId) -> None:
    """Follow the leader of the current term (§5.2)."""
    assert not state.is_leader, "Election Safety: at most one leader can be elected in a term"
    if state.leader != leader:
        become_follower(state, state.term, leader, f"{leader} leads")
    state.last_leader_contact = state.now
    state.removed = False  # a leader sends entries only to members, so we were added again
    state.restart_election_timer()


def on_other_bootstrap(state: State, sender: NodeId, message: AppendEntries) -> None:
    """Handle AppendEntries when no entry here can match the leader's (`identity`, rule 5)."""
    if message.previous_index > 0:
        follow(state, sender)
        state.leader_commit = max(state.leader_commit, message.commit)
        state.send(sender, state.reply(message.round, None))
        return
    if message.entries and state.log.last_index:
        _truncate(state, 1)
    on_append_entries(state, sender, message)


def _truncate(state: State, start: Index) -> None:
    assert start > state.commit, "a committed entry is never overwritten (State Machine Safety)"
    state.log.truncate(start)
    state.gate.truncated(start)
    state.cached_entries = None
    if state.first_unsaved_index is not None:
        state.first_unsaved_index = min(state.first_unsaved_index, start)


def on_append_reply(state: State, sender: NodeId, reply: AppendReply, origin: Identity) -> None:
    """Handle a follower's reply in our own term (Figure 2, Leaders)."""
    peer = state.peers.get(sender)
    if peer is None or not state.is_leader or not peer.first_round <= reply.round <= state.round:
        return  # not from a peer, or it answers no message that was sent since the peer was added
    if not identity.check_server_id(state, sender, peer, origin.server_id):
        return
    if reply.match is None and reply.hint_index < peer.match and reply.round > peer.match_round:
        identity.on_entries_lost(state, sender, peer)
        return
    if reply.release != peer.release or not peer.release_index:
        peer.release_index = state.log.last_index
    if reply.release != peer.release:
        schemas.on_release_changed(state, sender, reply.release)
    peer.last_contact = state.now
    peer.version = reply.version
    peer.release = reply.release
    if reply.version == NO_VERSION:
        repair.on_state_needed(state, sender, peer)
    else:
        peer.state_needed_at = 0
    if reply.round > peer.acked_round:
        peer.acked_round = reply.round
    peer.read_lease = reply.read_lease
    if reply.match is not None:
        if reply.match <= state.log.last_index:  # ignore an index that we never sent
            if peer.matched(reply.match):
                peer.match_round = state.round
            if peer.mode is Mode.SNAPSHOT and peer.match + 1 >= state.log.first:
                peer.skip_snapshot()
            membership.track_catch_up(state, sender, peer)
    elif (
        peer.mode is Mode.SNAPSHOT
        or reply.hint_index < peer.match
        or reply.round <= peer.stale_round
    ):
        pass  # a stale, reordered reply
    elif reply.hint_index < peer.next - 1 or peer.next < state.log.first:
        # "If AppendEntries fails because of log inconsistency: decrement nextIndex and retry", by
        # whole terms: both sides skip entries that cannot match. This also covers lost entries that
        # were compacted before a heartbeat could detect the loss.
        peer.probe(state.log.last_index_up_to_term(reply.hint_index, reply.hint_term) + 1)
        peer.stale_round = state.round


def advance_commit(state: State) -> None:
    """Commit current-term entries stored on a majority (Figure 2, Leaders; §5.3, §5.4.2).

    "If there exists an N such that N > commitIndex, a majority of matchIndex[i] >= N, and
    log[N].term == currentTerm: set commitIndex = N." Our own log counts as far as it is durable.
    Terms never decrease along a log, so the current term's entries begin at `term_start`.
    """
    index = state.majority_match()
    if state.lease_holders:
        index = lease.committable(state, index)
    if index > state.commit and index >= state.term_start:
        state.uncommitted_bytes -= state.log.size(state.commit + 1, index + 1)
        state.commit = index
        state.commit_notice_at = min(state.commit_notice_at, state.now + state.config.commit_delay)


def replicate(state: State) -> None:
    """Send each follower the entries that fit into its window, or a heartbeat if one is due."""
    notice = state.now >= state.commit_notice_at
    awaited = state.reads[-1].round if state.reads else 0  # the newest read needs this round
    if state.heartbeat_due:
        state.heartbeat_deadline = state.now + state.config.heartbeat
        awaited = state.round + 1
    if awaited <= state.round and not notice and not _any_peer_lags(state):
        return
    recipients = state.begin_round(to_all=state.heartbeat_due or notice)
    message_cache: dict[
        Index, AppendEntries
    ] = {}  # followers that need the same entries share one message
    for name, peer in recipients.items():
        if peer.next <= state.log.last_index:
            _send_entries(state, name, peer, message_cache)
        if peer.last_sent_round < awaited or (notice and peer.lacks_commit(state.commit)):
            _send_heartbeat(state, name, peer)
    state.heartbeat_due = False
    if len(recipients) == len(state.peers) and _all_know_commit(state):
        state.commit_notice_at = inf


def send_awaited_commits(state: State) -> None:
    """Send a new commit index immediately to each follower at which a caller waits for it.

    The other followers learn it with the next entries, or after `Config.commit_delay`.
    """
    for name, peer in state.peers.items():
        if peer.commit < peer.awaited_index and peer.lacks_commit(state.commit):
            _send_heartbeat(state, name, peer)


def _all_know_commit(state: State) -> bool:
    return not any(peer.lacks_commit(state.commit) for peer in state.peers.values())


def _any_peer_lags(state: State) -> bool:
    last = state.log.last_index
    for peer in state.recipients.values():
        if peer.next <= last and _can_send_entries(state, peer):
            return True
    return False


def _can_send_entries(state: State, peer: Progress) -> bool:
    """Return whether the peer's window is open. A silent peer gets only heartbeats."""
    tuning = state.config.tuning
    is_silent = state.now - peer.last_contact >= state.config.election_timeout
    return not is_silent and peer.ready(tuning.inflight_max, tuning.inflight_bytes_max)


def _send_entries(
    state: State, name: NodeId, peer: Progress, message_cache: dict[Index, AppendEntries]
) -> None:
    log = state.log
    config = state.config
    while peer.next <= log.last_index and _can_send_entries(state, peer):
        message = message_cache.get(peer.next)
        if message is None:
            previous_term = log.term_at(peer.next - 1)
            if previous_term is None:
                _send_snapshot(state, name, peer)
                return
            stop = log.batch_stop(peer.next, config.tuning.entries_max, config.message_bytes_max)
            batch = state.slice_log(peer.next, stop)
            message = message_cache[peer.next] = _append_entries(state, previous_term, batch)
        state.send(name, message)
        peer.sent(message.entries.last, sum(map(len, message.entries.payloads)))
        peer.last_sent_round = state.round
        peer.commit = min(state.commit, message.entries.last)


def _send_heartbeat(state: State, name: NodeId, peer: Progress) -> None:
    """Send an empty AppendEntries.

    The message names the last entry that was sent to the peer as its previous entry. So the peer
    rejects the heartbeat if an earlier message was lost, and the leader sends the entries again.
    """
    previous_term = state.log.term_at(peer.next - 1)
    if previous_term is None:
        # The peer needs a snapshot. Use the start of the log, only to stay in contact.
        index = state.log.first - 1
        previous_term = state.log.base_term
    else:
        index = peer.next - 1
    peer.last_sent_round = state.round
    peer.commit = min(state.commit, peer.next - 1)
    state.send(name, _append_entries(state, previous_term, Entries(index + 1)))


def _append_entries(state: State, previous_term: Term, batch: Entries) -> AppendEntries:
    previous = batch.first - 1
    time = state.stamp()
    return AppendEntries(
        state.term, previous, previous_term, state.commit, state.round, batch, time
    )


def _send_snapshot(state: State, name: NodeId, peer: Progress) -> None:
    """Send the snapshot that has replaced the entries that the peer needs (§7).

    If the peer still receives an earlier snapshot, try again at the next heartbeat.
    """
    if name in state.snapshot_recipients:
        peer.paused = True
        return
    mark = state.log.mark
    peer.await_snapshot(mark.index)
    state.snapshot_recipients[name] = None
    state.effects.append(SendSnapshot(name, state.term, state.round, mark))

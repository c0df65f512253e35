"""Lightweight rounds that only confirm leadership: step 3 of `reads` (thesis 6.4).

The thesis uses heartbeats for this step, but needs only one fact from them: after the read began, a
majority was still in the leader's term. Terms never decrease, and a newer leader needs the vote of
one of these servers. So no newer leader existed when the read began.

`ConfirmLeader` asks for just this fact. The follower compares terms and changes nothing. Heartbeats
continue as usual and share the same round numbers, so if a `ConfirmLeader` or its reply is lost,
the next heartbeat confirms the read.

Such a round changes no term, role, log or commit index. If one of its events is alone in a step
and no timer is due, there is nothing to replicate, persist or apply: the step is *short*. All other
reads use AppendEntries, which they share with the writes of their step.
"""

from __future__ import annotations

from quorum._core import reads, transfer
from quorum._core.events import Event, ReadRequested, Received
from quorum._core.extensions import identity
from quorum._core.messages import ConfirmLeader, ConfirmReply, NodeId, ServerId
from quorum._core.state import State


def try_fast_path(state: State, event: Event) -> bool:
    """Handle an event on the fast path. Return False, and do nothing, if it needs a full step."""
    if type(event) is Received:
        message = event.message
        if type(message) is ConfirmLeader and is_current(state, event):
            on_confirm_leader(state, event.sender, message)
            return True
        if type(message) is ConfirmReply and is_current(state, event):
            on_confirm_reply(state, event.sender, message, event.identity.server_id)
            reads.confirm(state)
            return True
    elif type(event) is ReadRequested and needs_only_a_round(state, event):
        reads.begin(state, event.tag)
        send_round(state)
        return True
    return False


def is_current(state: State, event: Received) -> bool:
    """Return whether a message is of our term and cluster, and the term has a known leader."""
    return (
        event.message.term == state.term
        and state.leader is not None
        and identity.is_same_bootstrap(state, event.identity)
    )


def needs_only_a_round(state: State, read: ReadRequested) -> bool:
    """Return whether this is a linearizable read for which the leader can send a round at once."""
    return (
        not (read.lease or read.max_age)
        and state.leader == state.id
        and state.commit >= state.term_start
        and len(state.log.members.voters) > 1
    )


def send_round(state: State) -> None:
    """Ask the followers whether they are still in our term."""
    recipients = state.begin_round(to_all=False)
    message = ConfirmLeader(state.term, state.round)
    for name, peer in recipients.items():
        peer.last_sent_round = state.round
        state.send(name, message)


def on_confirm_leader(state: State, sender: NodeId, message: ConfirmLeader) -> None:
    """Answer a request from the current term. A leader never confirms another one."""
    if not state.is_leader:
        state.send(sender, ConfirmReply(message.term, message.round))
        transfer.note_leader(state, sender)


def on_confirm_reply(
    state: State, sender: NodeId, reply: ConfirmReply, server_id: ServerId
) -> None:
    """Count a current-term reply, if it comes from the expected disk (`identity`, rule 2)."""
    peer = state.peers.get(sender)
    if peer is None or peer.server_id != server_id:
        return
    if peer.first_round <= reply.round <= state.round and reply.round > peer.acked_round:
        peer.acked_round = reply.round

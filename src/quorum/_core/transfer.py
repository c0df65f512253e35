"""Leadership transfer (thesis 3.10).

The leader accepts no proposals, brings the target's log up to date, and sends it TimeoutNow. The
transfer has succeeded only when the old leader hears that the target leads. An old leader that is
being removed receives no heartbeats, so the target sends it one ConfirmLeader instead.
"""

from __future__ import annotations

from quorum._core.effects import Answer, Refusal
from quorum._core.events import TransferRequested
from quorum._core.messages import ConfirmLeader, NodeId, TimeoutNow
from quorum._core.state import State, Transfer


def on_transfer_requested(state: State, event: TransferRequested) -> None:
    """Begin a transfer, or refuse it."""
    if not state.is_leader:
        state.refuse(event.tag, Refusal.NOT_LEADER)
    elif state.transfer is not None:
        state.refuse(event.tag, Refusal.TRANSFERRING)
    elif event.to == state.id and event.to in state.log.members.voters:
        state.effects.append(Answer(event.tag, state.commit))
    elif event.to not in state.log.members.voters or not state.peers[event.to].counts_for_quorum:
        state.refuse(event.tag, Refusal.UNFIT)
    else:
        deadline = state.now + state.config.election_timeout
        state.transfer = Transfer(event.to, event.tag, deadline, state.term)


def advance(state: State, transfer: Transfer) -> None:
    """Send TimeoutNow when the target is ready, and answer the caller when the outcome is known."""
    still_leads = state.is_leader and state.term == transfer.term
    if state.leader == transfer.to:
        note_leader(state, transfer.to)
    elif not still_leads and not transfer.sent:
        state.transfer = None
        state.refuse(transfer.tag, Refusal.NOT_LEADER)
    elif state.now >= transfer.deadline or (not still_leads and state.leader is not None):
        state.transfer = None
        state.refuse(transfer.tag, Refusal.NO_TAKEOVER if transfer.sent else Refusal.UNFIT)
    elif not transfer.sent and is_ready(state, transfer):
        transfer.sent = True
        transfer.deadline = state.now + state.config.election_timeout
        state.send(transfer.to, TimeoutNow(state.term))


def note_leader(state: State, leader: NodeId) -> None:
    """Report success to the caller of a transfer if its target leads."""
    if state.transfer is not None and state.transfer.to == leader:
        state.effects.append(Answer(state.transfer.tag, state.commit))
        state.transfer = None


def notify_predecessor(state: State) -> None:
    """Tell the former leader that its transfer has succeeded, if it gets no heartbeats from us."""
    if state.predecessor is not None and state.predecessor not in state.peers:
        state.send(state.predecessor, ConfirmLeader(state.term, state.round))


def is_ready(state: State, transfer: Transfer) -> bool:
    """Return whether the target's log "matches the leader's", and no further entry is due.

    After a joint configuration the leader still has to append the final one. A target that lacked
    that entry would lose the election to voters that have it.

    The log must be committed too, so that a leader that stops next has applied its whole term.
    With read leases that is not worth waiting for: no entry is offered, and a commit may wait for a
    dead lease holder.
    """
    match = state.peers[transfer.to].match
    is_committed = match == state.commit or state.log.members.read_lease > 0
    return match == state.log.last_index and is_committed and not state.log.members.joint


def transfer_after_removal(state: State) -> None:
    """Tell the most up-to-date voter to campaign: this leader was removed (thesis 4.2.2)."""
    if state.transfer is not None and state.transfer.sent:
        return
    voters = [name for name in state.log.members.voters if state.peers[name].counts_for_quorum]
    if voters:
        best = max(
            voters, key=lambda name: (state.peers[name].match, state.peers[name].last_contact)
        )
        state.send(best, TimeoutNow(state.term))

"""Readiness information: whether the state machine has caught up, and which voters answer.

No rule of Raft depends on them.
"""

from __future__ import annotations

from quorum.core.messages import NodeId, VoteReply
from quorum.core.state import State

SILENT_TIMEOUTS = 3
"""Election timeouts without an answer after which a voter counts as silent. A server without a
leader asks all voters within two."""


def note_catching_up(state: State) -> None:
    """Check whether the state machine has applied the catch-up goal.

    The goal is the first commit index that is known to be current, because the log up to it has an
    entry of the present term. Before that, a new leader may not know how much is committed
    (§5.4.2).
    """
    if state.catch_up_goal == 0 and state.log.term_at(state.commit) == state.term:
        state.catch_up_goal = max(state.commit, state.leader_commit)
    state.caught_up = 0 < state.catch_up_goal <= state.applied


def fall_behind(state: State) -> None:
    """Mark the state as incomplete while a snapshot is being received."""
    state.caught_up, state.catch_up_goal = False, 0


def note_vote_reply(state: State, sender: NodeId, reply: VoteReply) -> None:
    """Remember who answers, and whether the others have removed us."""
    members = state.log.members
    if not members.is_voter(sender):
        return
    state.answered = {name: at for name, at in state.answered.items() if members.is_voter(name)}
    state.answered[sender] = state.now
    if reply.removed and not state.removed:
        state.removed = True
        state.because = "removed from the cluster"
        state.announce(always=True)


def silent_voters(state: State) -> tuple[NodeId, ...]:
    """Return the voters that do not answer. A follower with a leader reports none."""
    timeout = state.config.election_timeout
    if state.is_leader:
        answers = {name: peer.contact for name, peer in state.peers.items()}
    elif state.leader is None:
        answers = state.answered
        timeout *= SILENT_TIMEOUTS / state.config.priority
    else:
        return ()
    members = state.log.members
    since = state.now - timeout
    return tuple(
        name
        for name in sorted({*members.voters, *members.outgoing} - {state.id})
        if answers.get(name, float("-inf")) < since
    )

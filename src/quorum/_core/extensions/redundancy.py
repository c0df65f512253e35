"""Makes the leader warn when failure tolerance is lower than the operator expects.

A degraded cluster still serves every call, so nobody would notice until the next failure. No rule
of Raft depends on this module.
"""

from __future__ import annotations

from quorum._core.effects import Report
from quorum._core.extensions import versions
from quorum._core.messages import NodeId
from quorum._core.progress import Mode, Progress
from quorum._core.state import State
from quorum.errors import TIE_BREAK_ADVICE, TWO_VOTERS

REVIEW_SECONDS = 10.0
"""The time that a member has to catch up. An ordinary restart takes less."""


def review_if_due(state: State) -> None:
    """Report the members that are behind, and a cluster of two, each once. Leaders only."""
    if state.now - max(state.last_review_at, state.clock_origin) < REVIEW_SECONDS:
        return
    state.last_review_at = state.now
    for name, peer in state.peers.items():
        _review_member(state, name, peer)
    members = state.log.members
    has_two_voters = len(members.voters) == 2 and not members.joining
    if has_two_voters and not state.had_two_voters:
        text = f"leads a cluster whose voters are {' and '.join(members.voters)}. {TWO_VOTERS}"
        state.effects.append(Report("two_voters", text))
    state.had_two_voters = has_two_voters


def _review_member(state: State, name: NodeId, peer: Progress) -> None:
    reason = _why_not_promoted(state, name, peer) or _lag_reason(state, peer)
    if reason and reason != peer.lag_reason:
        text = f"finds that {name} does not catch up: {reason}"
        if peer.match:  # a new leader does not know what a silent member has
            text += f". It has confirmed the log up to entry {peer.match} of {state.log.last_index}"
        state.effects.append(Report("member_behind", text))
    elif peer.lag_reason and not reason:
        state.effects.append(Report("member_caught_up", f"finds that {name} has caught up"))
    peer.lag_reason = reason
    peer.expected_match = state.commit


def _why_not_promoted(state: State, name: NodeId, peer: Progress) -> str:
    """Return why a learner's release has kept it from voting since the last review, or ""."""
    is_overdue = name in state.log.members.learners and peer.release_index <= peer.expected_match
    if is_overdue and peer.version and (reason := versions.why_outdated(state, name)):
        return f"{reason}, so it gets no vote. If it has stopped, upgrade or remove it"
    return ""


def _lag_reason(state: State, peer: Progress) -> str:
    """Return why a member lacks entries that were committed at the last review, or ""."""
    if 0 < peer.state_needed_at <= peer.expected_match:
        return "it cannot compute the state from its log, and waits for a snapshot"
    if peer.match >= peer.expected_match:
        return ""
    if state.now - peer.last_contact >= state.config.election_timeout:
        return "it does not answer. Check that it runs, and that its address can be reached"
    if state.comparison.is_tied and peer.match + 1 < state.log.first:
        return f"it needs a snapshot, and gets none while the states differ. {TIE_BREAK_ADVICE}"
    if peer.mode is Mode.SNAPSHOT or peer.next < state.log.first or peer.match < peer.snapshot:
        return "it needs a snapshot, which has not arrived yet. Each failed transfer is logged"
    return "it answers, but its network, its disk or its state machine is too slow"

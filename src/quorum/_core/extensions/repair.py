"""Sends the leader's state to a follower that has the log but cannot rebuild the state from it.

This happens when commands were edited after a crash (`quorum._server.lifecycle.replay_check`), or
when the log contains a call that the follower's release lacks. Such a follower still votes and
stores entries, but it applies nothing and does not campaign. Its replies report `NO_VERSION`. The
leader then takes a snapshot and sends it. Unlike a follower in Figure 13, this one restores the
snapshot even though its log contains the same entries.

A diverged follower (see `comparison`) requests a repair in the same way. It keeps its state until
the snapshot arrives, so it can withdraw the request.
"""

from __future__ import annotations

from quorum._core.effects import Restore, Role, SendSnapshot, Trim
from quorum._core.extensions.readiness import reset_catch_up
from quorum._core.messages import NodeId, ServerDigests, SnapshotMark
from quorum._core.progress import Progress
from quorum._core.roles import become_follower
from quorum._core.state import State


def on_state_discarded(state: State) -> None:
    """Apply nothing more, and do not lead, until a snapshot arrives that is at least as new."""
    state.needs_state = True
    state.applied = 0
    if state.role is not Role.FOLLOWER:
        become_follower(state, state.term, None, "it needs the state of another server")


def request_if_due(state: State, leader: ServerDigests | None) -> None:
    """On a diverged follower: decide whether to ask. `leader` is None if it has diverged too.

    With different code, the state would soon diverge again. The same goes for a nondeterministic
    command, so there is only one repair per term. A restart allows one more with any code, because
    it may have brought a correction.
    """
    comparison = state.comparison
    state.needs_state = (
        leader is not None
        and comparison.is_backed_up
        and comparison.repair_term < state.term
        and (leader.code == comparison.code or comparison.has_restarted)
    )


def on_state_replaced(state: State) -> None:
    """On a follower: note that the leader's snapshot replaces the state."""
    state.needs_state = False
    if state.diverged:
        comparison = state.comparison
        comparison.repair_term = state.term
        comparison.has_restarted = False
        comparison.is_required = True
        reset_catch_up(state)


def restore_snapshot(state: State, mark: SnapshotMark) -> None:
    """On a follower that needs the state: restore a snapshot whose entries are in our log.

    The entries after the snapshot stay, because the leader may have counted them. A snapshot that
    comes too early or is too old is ignored, and the leader sends another one.
    """
    log = state.log
    if (
        state.applying_index <= mark.index <= state.gate.durable
        and log.term_at(mark.index) == mark.term
    ):
        log.compact(mark, 0)
        state.commit = max(state.commit, mark.index)
        state.applying_index = mark.index
        state.unsnapshotted_bytes = 0
        on_state_replaced(state)
        state.effects += Trim(mark, log.first, log.base_term), Restore(mark)


def on_state_needed(state: State, name: NodeId, peer: Progress) -> None:
    """On the leader: send a snapshot of all entries committed before the follower first asked."""
    peer.state_needed_at = peer.state_needed_at or max(state.commit_bound, state.term_start)
    if state.log.mark.index < peer.state_needed_at:
        if state.applying_index >= peer.state_needed_at and not state.snapshotting:
            state.snapshot_requested = True
    elif name in state.snapshot_recipients:
        # The follower asks until the snapshot has arrived, which is no reason to send another.
        peer.next_repair_at = state.now + state.config.election_timeout
    elif state.now >= peer.next_repair_at:
        peer.next_repair_at = state.now + state.config.election_timeout
        state.snapshot_recipients[name] = None
        state.effects.append(SendSnapshot(name, state.term, state.round, state.log.mark))

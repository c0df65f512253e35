"""Gives the leader's state to a follower that has the log, but cannot compute the state from it.

That happens when commands were edited after a crash (`quorum.trio.replay_check`). Such a follower
still votes and stores entries, but it applies nothing and does not campaign. Its replies say that
its machine understands `NO_VERSION`. The leader then takes a snapshot and sends it. Unlike a
follower in Figure 13, this one restores the snapshot although its log has the same entries.
"""

from __future__ import annotations

from quorum.core.effects import Restore, SendSnapshot, Trim
from quorum.core.messages import NodeId, SnapshotMark
from quorum.core.progress import Progress
from quorum.core.state import State


def on_state_discarded(state: State) -> None:
    """On a follower: apply nothing more until a snapshot arrives that is at least as new."""
    state.needs_state, state.applied = True, 0


def adopt(state: State, mark: SnapshotMark) -> None:
    """On a follower that needs the state: restore a snapshot whose entries are in our log.

    The entries after the snapshot stay, because the leader may have counted them. A snapshot that
    comes too early or is too old is ignored, and the leader sends another one.
    """
    log = state.log
    if state.applying <= mark.index <= state.gate.durable and log.term_at(mark.index) == mark.term:
        log.compact(mark, 0)
        state.commit, state.applying = max(state.commit, mark.index), mark.index
        state.needs_state, state.unsnapshotted_bytes = False, 0
        state.out += Trim(mark, log.first, log.base_term), Restore(mark)


def on_state_needed(state: State, name: NodeId, peer: Progress) -> None:
    """On the leader: send a snapshot of all entries committed before the follower first asked."""
    peer.state_needed_at = peer.state_needed_at or max(state.commit, state.term_start)
    if state.log.mark.index < peer.state_needed_at:
        if state.applying >= peer.state_needed_at and not state.snapshotting:
            state.snapshot_requested = True
    elif name in state.sending:
        # The follower asks until the snapshot has arrived, which is no reason to send another.
        peer.next_repair = state.now + state.config.election_timeout
    elif state.now >= peer.next_repair:
        peer.next_repair = state.now + state.config.election_timeout
        state.sending[name] = None
        state.out.append(SendSnapshot(name, state.term, state.round, state.log.mark))

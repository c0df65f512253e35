"""Keeps the state of a diverged or tied server from reaching readers or other servers.

`comparison` identifies these servers, and this module handles the consequences for their requests.
`Raft` wraps it around the rules of the paper, which are unaware of it.
"""

from __future__ import annotations

from quorum._core import snapshots
from quorum._core.effects import Answer, Refusal, SendSnapshot
from quorum._core.events import Event, Proposed, ReadRequested, SnapshotSent
from quorum._core.state import State


def refuse_if_request(state: State, event: Event) -> bool:
    """On a diverged server: refuse the event if it is a command or a read, and return True."""
    if isinstance(event, Proposed | ReadRequested):
        state.refuse(event.tag, Refusal.DIFFERS)
        return True
    return False


def withhold_effects(state: State) -> None:
    """At the end of a diverged or tied server's step: answer no read, and send no snapshot."""
    withhold_snapshots(state)
    reason = Refusal.DIFFERS if state.diverged else Refusal.TIED
    effects, state.effects = state.effects, []
    for effect in effects:
        if isinstance(effect, Answer):
            state.refuse(effect.tag, reason)
        else:
            state.effects.append(effect)
    while state.waiting_reads:
        for tag in state.waiting_reads.popleft()[1]:
            state.refuse(tag, reason)


def withhold_snapshots(state: State) -> None:
    """Send no snapshot of a state that is wrong or tied. The follower has to wait."""
    effects, state.effects = state.effects, []
    for effect in effects:
        if isinstance(effect, SendSnapshot):
            snapshots.on_snapshot_sent(state, SnapshotSent(effect.to, effect.mark, ok=False))
        else:
            state.effects.append(effect)

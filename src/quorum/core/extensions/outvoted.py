"""Keeps the state of an outvoted server from reaching callers or other servers.

`comparison` finds out which servers are outvoted, and this module has all that follows for their
requests. `Raft` applies it around the rules of the paper, which know nothing of it.
"""

from __future__ import annotations

from quorum.core import snapshots
from quorum.core.effects import Answer, Refusal, SendSnapshot
from quorum.core.events import Event, Proposed, ReadRequested, SnapshotSent
from quorum.core.state import State


def refuses_caller(state: State, event: Event) -> bool:
    """On an outvoted server: refuse the event if it is a command or a read, and return True."""
    if isinstance(event, Proposed | ReadRequested):
        state.refuse(event.tag, Refusal.DIFFERS)
        return True
    return False


def withhold(state: State) -> None:
    """At the end of an outvoted server's step: answer no read, and send no snapshot.

    New reads are refused on arrival, so this concerns the reads that began before the server was
    outvoted. A snapshot would copy the wrong state to a follower, which therefore has to wait for
    the next leader.
    """
    effects, state.out = state.out, []
    for effect in effects:
        match effect:
            case Answer(tag):
                state.refuse(tag, Refusal.DIFFERS)
            case SendSnapshot(to=peer, mark=mark):
                snapshots.on_snapshot_sent(state, SnapshotSent(peer, mark, ok=False))
            case _:
                state.out.append(effect)
    while state.waiting_reads:
        for tag in state.waiting_reads.popleft()[1]:
            state.refuse(tag, Refusal.DIFFERS)

"""Name conflicts: one name in use at two addresses.

The first owner keeps the name as long as it answers. The user is notified, and so is the owner.

Usually there is only one process, which restarted at a new address, as containers do. The old
address is therefore probed next, and is suspected with the minimum timeout if it does not answer.
The new process then learns that it has been declared dead, refutes this, and rejoins within a few
seconds of starting.
"""

from __future__ import annotations

from rumor._core.effects import Conflicted
from rumor._core.messages import Alive, Gossip, Health, Name, Peer
from rumor._core.state import State


def on_name_conflict(state: State, current: Peer, rival: Alive) -> None:
    """Handle an update about the member `current` that has another address."""
    name = current.name
    if name != state.me:
        state.conflicting_addresses[name] = rival.address
        if current.health is Health.SUSPECT:
            state.shorten_suspicion(name)
    if state.now < state.next_conflict_report_at.get(name, state.now):
        return
    state.next_conflict_report_at[name] = state.now + state.config.tuning.conflict_interval
    if name != state.me:
        state.probe_order.append(name)
    if rival.incarnation >= current.incarnation:  # else it is an old update about the old address
        state.effects.append(Conflicted(current, rival.address))
        if name != state.me:
            state.send_items(current.address, name, rival)


def on_owner_gone(state: State, name: Name) -> None:
    """Tell the other process with this name that the owner is dead or has left."""
    rival = state.conflicting_addresses.pop(name, None)
    if rival is not None:
        state.send(rival, Gossip(), recipient=name)

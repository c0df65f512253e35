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


def on_rival(state: State, held: Peer, rival: Alive) -> None:
    """Handle an update about the member `held` that has another address."""
    name = held.name
    if name != state.me:
        state.rivals[name] = rival.address
        if held.health is Health.SUSPECT:
            state.shorten_suspicion(name)
    if state.now < state.conflicts.get(name, state.now):
        return
    state.conflicts[name] = state.now + state.config.tuning.conflict_interval
    if name != state.me:
        state.probe_order.append(name)
    if rival.incarnation >= held.incarnation:  # else it is an old update about the old address
        state.effects.append(Conflicted(held, rival.address))
        if name != state.me:
            state.send_items(held.address, name, rival)


def on_owner_gone(state: State, name: Name) -> None:
    """Tell the other process with this name that the owner is dead or has left."""
    rival = state.rivals.pop(name, None)
    if rival is not None:
        state.send(rival, Gossip(), recipient=name)

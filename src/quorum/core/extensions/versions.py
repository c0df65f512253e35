"""State machine versions, for rolling upgrades.

A command must have the same effect on every replica, even if they run different releases. So a
state machine declares the highest version that it supports, and behaves like an older one until the
cluster switches. The switch is a log entry, and every replica applies the entries after it with the
new version. Like a configuration, the version is a function of the log (`Log.version_at`). Unlike a
configuration, it takes effect only when it is applied.

A leader appends the entry only when every voter and learner has reported that it supports the
version. A server with an older release may still be added later, or be downgraded. Its driver stops
it at that entry or at a later snapshot, so it never applies a command with the wrong version.
"""

from __future__ import annotations

from quorum.core import forwarding
from quorum.core.effects import Admit, Refusal
from quorum.core.events import UpgradeProposed
from quorum.core.messages import Kind
from quorum.core.state import State


def on_upgrade_proposed(state: State, event: UpgradeProposed) -> None:
    """Append a version entry, or refuse the request. The request is idempotent."""
    if state.leader != state.id:
        forwarding.forward_change(state, event.tag, Kind.VERSION, b"%d" % event.version)
    elif state.transfer is not None:
        state.refuse(event.tag, Refusal.TRANSFERRING)
    elif event.version < state.log.version:
        state.refuse(event.tag, Refusal.PASSED)
    elif too_old := _too_old(state, event.version):
        state.refuse(event.tag, Refusal.TOO_OLD, too_old)
    else:
        first = state.append(Kind.VERSION, (b"%d" % event.version,))
        state.out.append(Admit(event.tag, first, state.term))


def _too_old(state: State, wanted: int) -> str:
    """Name the members that are not known to support a version, if there are any; leaders only."""
    known = {name: peer.version for name, peer in state.peers.items()}
    known[state.id] = state.machine_version
    return ", ".join(
        f"{name} has version {version}" if version else f"{name} has not answered"
        for name, version in sorted(known.items())
        if version < wanted
    )

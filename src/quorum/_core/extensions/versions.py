"""State machine versions, for rolling upgrades.

A command must have the same effect on every replica, even if they run different releases. So a
state machine declares the highest version that it supports, and behaves like an older one until the
cluster switches. The switch is a log entry, and every replica applies the entries after it with the
new version. Like a configuration, the version is a function of the log (`Log.version_at`). Unlike a
configuration, it takes effect only when it is applied.

A leader appends the entry only when every voter and learner has reported that it supports the
version. A server with an older release may still be added later, or be downgraded. Its driver stops
it at that entry or at a later snapshot, so it never applies a command with the wrong version. Such
a server must not become a voter first, because its exit could cost the quorum: see `why_outdated`.

A migration may fail on the real data, and an entry cannot be revoked. The migration is therefore
tested in a *dry run* first, on the exact state that it will run against:

1. The proposer requests a pause. The leader appends a no-op entry and starts rejecting commands.
2. The proposer applies that entry and does a dry run of the migration. Meanwhile it renews the
   pause, which would otherwise expire.
3. The proposer requests the version entry. The leader appends it only if the pause was
   uninterrupted.

So a failed migration leaves nothing in the log, and the next release may correct it. A dry run
proves something only about the code that ran in it, so all members must have reported the leader's
release.
"""

from __future__ import annotations

from typing import Final

from quorum._core import forwarding
from quorum._core.effects import Admit, Refusal
from quorum._core.events import NO_DRY_RUN, UpgradeProposed
from quorum._core.messages import NO_VERSION, Index, Kind, NodeId
from quorum._core.state import Pause, State

PAUSE_TIMEOUTS: Final = 4
"""Election timeouts after which a pause ends, unless it is renewed."""


def on_upgrade_proposed(state: State, event: UpgradeProposed) -> None:
    """Append a version entry, or refuse the request. The request is idempotent."""
    # A repeated request, whose version is in the log already, needs no dry run.
    dry_run_index = event.dry_run_index if event.version > state.log.version else None
    if state.leader != state.id:
        payload = b"%d" % event.version
        forwarding.forward_change(state, event.tag, Kind.VERSION, payload, event.dry_run_index)
    elif state.transfer is not None:
        state.refuse(event.tag, Refusal.TRANSFERRING)
    elif event.version < state.log.version:
        state.refuse(event.tag, Refusal.PASSED)
    elif too_old := _describe_outdated_members(state, event):
        state.refuse(event.tag, Refusal.TOO_OLD, too_old)
    elif dry_run_index is not None and (others := other_releases(state)):
        text = ", ".join(f"{name} has another release" for name in sorted(others))
        state.refuse(event.tag, Refusal.TOO_OLD, text)
    elif dry_run_index == NO_DRY_RUN:
        _pause_commands(state, event)
    elif dry_run_index is not None and not _is_paused_since(state, dry_run_index):
        state.refuse(event.tag, Refusal.DRY_RUN_OUTDATED)
    else:
        state.pause = None
        first = state.append(Kind.VERSION, (b"%d" % event.version,))
        state.effects.append(Admit(event.tag, first, state.term))


def _pause_commands(state: State, event: UpgradeProposed) -> None:
    """Begin or renew a pause, and admit the request at an entry that follows all commands."""
    index = state.append(Kind.NOOP, (b"",))
    first = state.pause.first if state.pause and state.is_paused else index
    deadline = state.now + PAUSE_TIMEOUTS * state.config.election_timeout
    state.pause = Pause(state.term, first, deadline)
    state.effects.append(Admit(event.tag, index, state.term))


def _is_paused_since(state: State, index: Index) -> bool:
    return state.pause is not None and state.is_paused and state.pause.first <= index


def other_releases(state: State) -> tuple[NodeId, ...]:
    """Return the members that have reported a release other than ours; leaders only."""
    ours = state.machine_version, state.machine_release
    peers = state.peers.items()
    return tuple(name for name, it in peers if it.version and (it.version, it.release) != ours)


def why_outdated(state: State, name: NodeId) -> str:
    """Return why a learner may be unable to apply the log; "" if nothing suggests it. Leaders only.

    Storing entries proves nothing, because a server stops only when it applies them. Nor is its
    version enough, because commands and snapshots can require a newer library or newer types. So a
    learner with another release must report a digest, which shows how far it has applied the log.
    """
    peer = state.peers[name]
    row = state.comparison.peer_digests.get(name)
    if not peer.release_index:
        return ""
    if peer.version == NO_VERSION:
        return "it cannot compute the state from its log, and waits for a snapshot"
    if peer.version < state.log.version:
        return f"it supports version {peer.version}, and the log needs version {state.log.version}"
    if peer.release == state.machine_release or not state.machine_has_digest:
        return ""
    if row and any(digest.index >= peer.release_index for digest in row.digests):
        return ""
    return "it runs another release, and has not shown that it can apply the log"


def oldest_voter(state: State) -> NodeId | None:
    """Return the voter that has reported the lowest release, if below ours; leaders only."""
    older = [
        (peer.release, name)
        for name, peer in state.peers.items()
        if peer.version and peer.release < state.machine_release
        if name in state.log.members.voters
    ]
    return min(older)[1] if older else None


def _describe_outdated_members(state: State, event: UpgradeProposed) -> str:
    """Name the members that are not known to support a version, if there are any; leaders only."""
    known = {name: peer.version for name, peer in state.peers.items()}
    known[state.id] = state.machine_version
    return ", ".join(
        f"{name} has version {version}" if version else f"{name} has not answered"
        for name, version in sorted(known.items())
        if version < event.version and (version or not event.is_bootstrap)
    )

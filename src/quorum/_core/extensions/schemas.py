"""Tells each server which calls the members running other releases can apply.

The log records the schemas of the last release that all servers ran. A server that was rolled back
since then may lack some of those calls, so the others must reject them. While releases differ, the
members therefore add their schemas to the messages of `comparison`. To the core they are opaque
bytes.

Safety does not depend on this. A server that encounters such a call anyway adopts the leader's
state.
"""

from __future__ import annotations

from typing import Final

from quorum._core.effects import Report
from quorum._core.messages import MemberSchemas, NodeId
from quorum._core.state import State

SCHEMAS_CHANGED: Final = "releases_changed"
"""The event of the report after which the driver must read `Raft.member_schemas` again."""


def for_followers(state: State) -> MemberSchemas:
    """On the leader: return the schemas of all releases, or none if only one is in use."""
    known = {name: data for name, data in state.member_schemas.items() if name in state.peers}
    _set_member_schemas(state, known)
    differs = any(peer.release not in (0, state.machine_release) for peer in state.peers.values())
    return ((state.id, state.machine_schemas), *known.items()) if known or differs else ()


def on_leader_schemas(state: State, schemas: MemberSchemas) -> MemberSchemas:
    """On a follower: adopt what the leader knows, and return the response."""
    _set_member_schemas(state, dict(schemas))
    return ((state.id, state.machine_schemas),) if schemas else ()


def on_follower_schemas(state: State, schemas: MemberSchemas) -> None:
    """On the leader: record a follower's response."""
    _set_member_schemas(state, state.member_schemas | dict(schemas))


def on_release_changed(state: State, name: NodeId, release: int) -> None:
    """On the leader: ask a restarted follower for its schemas, unless it has our release."""
    if release == state.machine_release:
        on_follower_schemas(state, ((name, state.machine_schemas),))
    else:
        state.comparison.next_exchange_at = state.now


def _set_member_schemas(state: State, schemas: dict[NodeId, bytes]) -> None:
    others = {
        name: data
        for name, data in schemas.items()
        if name != state.id and data not in (b"", state.machine_schemas)
    }
    if others != state.member_schemas:
        state.member_schemas = others
        state.comparison.next_exchange_at = state.now
        if others:
            text = f"sees a release with other commands at {', '.join(sorted(others))}"
        else:
            text = "sees the same commands at all members again"
        state.effects.append(Report(SCHEMAS_CHANGED, text, warning=False))

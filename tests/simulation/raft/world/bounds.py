"""The invariant "Bounded state": everything that a core retains has a named limit.

The collections of a core are found by their types. One that has no limit in this module may hold
one item per server, so a new collection that grows is noticed without a change here.
"""

from __future__ import annotations

from functools import cache

from attrs import fields

from quorum._config import catch_up_bytes_max
from quorum._core.durability import HELD_MAX
from quorum._core.extensions.backlog import ENTRY_BYTES
from quorum._core.forwarding import SEEN_FORWARDS_MAX
from quorum._core.raft import APPLY_AHEAD_MAX, Raft
from quorum._core.state import UNCOMMITTED_ENTRIES_MAX, State
from tests.simulation.raft.world.invariants import Violation

WARNING_KINDS_MAX = 8
"""Different warnings that a core gives."""

LIMITS: dict[str, int | str] = {
    "reads": "pending_max",
    "early_reads": "pending_max",
    "waiting_reads": "pending_max",
    "read_requests": "pending_max",
    "forward_requests": "pending_max",
    "inflight": "inflight_max",
    "seen_forwards": SEEN_FORWARDS_MAX,
    "evicted_forwards": SEEN_FORWARDS_MAX,
    "last_warning_at": WARNING_KINDS_MAX,
    "held_messages": HELD_MAX,
    "_writes": UNCOMMITTED_ENTRIES_MAX,
}
"""The most items in each collection: a number, or the name of a field of `Tuning`."""


def check_bounds(core: Raft, servers: int, *, snapshot_deferred: bool = False) -> None:
    """Raise `Violation` if a core retains more than it may in a cluster of so many servers."""
    state = core._state
    check_collections(state, servers)
    _check_log(state, snapshot_deferred=snapshot_deferred)


def check_collections(state: State, servers: int) -> None:
    """Raise `Violation` if a collection has more items than its limit."""
    for part in (state, state.gate, *state.peers.values()):
        kind: type = type(part)
        for name in _collections(kind):
            if size := len(getattr(part, name)):
                limit = LIMITS.get(name, servers)
                most = getattr(state.config.tuning, limit) if isinstance(limit, str) else limit
                _check(state, name, size, most)


@cache
def _collections(kind: type) -> list[str]:
    types = ("dict[", "list[", "set[", "deque[")
    return [field.name for field in fields(kind) if str(field.type).startswith(types)]


def _check_log(state: State, *, snapshot_deferred: bool) -> None:
    log, config = state.log, state.config
    stop = log.mark.index + 1
    if stop - log.first > config.tail_entries:
        size = log.size(log.first, stop) + ENTRY_BYTES * (stop - log.first)
        _check(state, "bytes before the snapshot", size, catch_up_bytes_max(config))
    if not (state.snapshotting or snapshot_deferred) and config.tuning.snapshot_entries:
        applied = state.applying_index - log.mark.index
        _check(state, "applied entries after the snapshot", applied, config.tuning.snapshot_entries)
    waiting = state.applying_index - max(state.applied, log.mark.index)
    _check(state, "entries for the state machine", waiting, APPLY_AHEAD_MAX)


def _check(state: State, what: str, size: int, limit: int) -> None:
    if size > limit:
        raise Violation("Bounded state", f"{state.id} keeps {size} {what}; the limit is {limit}")

"""Published records: each member has a copy of the key-value records of all live members.

A change reaches a member in one of three ways:

1. *Eager push.* Each member forwards a new change once: to its successor in the ring of names, and
   to some random members. Changes that arrive in quick succession share datagrams. If a change is
   too large for a datagram, only its version is forwarded.
2. *Lazy push.* New versions are piggybacked on pings and acks. A member that learns of a version,
   and does not receive its changes soon, requests a delta over a stream.
3. *Anti-entropy.* The fingerprint of the member list covers all versions; see
   :mod:`rumor._core.anti_entropy`. Unchanged records therefore cause no traffic.

The member list decides whose records are kept: a copy is dropped in the step in which its owner
fails, leaves or restarts. Its version remains as a floor, so that a slower member cannot bring back
an older state if the owner returns.
"""

from __future__ import annotations

from collections.abc import Iterable
from hashlib import blake2b

from rumor._core.effects import RecordChanged, Send
from rumor._core.members import LIVE
from rumor._core.messages import Name, Peer, RecordGossip, RunId
from rumor._core.record_set import (
    WINDOW,
    Changed,
    RecordChange,
    RecordDelta,
    RecordSet,
    RecordVersion,
)
from rumor._core.state import MissingVersion, State, TimerKind, is_live

BATCH_INTERVALS = 0.5
"""Gossip intervals between two batches of changes, and between two requests for deltas."""

LAZY_INTERVALS = 3.0
"""Gossip intervals for which a change may still be under way after its version was announced."""

DATAGRAMS_MAX = 16
"""Datagrams of one batch to each receiver; lazy push delivers the rest."""

FORWARDED_MAX = 64
"""More deltas at once mean that this member was behind, so others already know their versions."""

FLOORS_MAX = 4
"""The maximum number of processes per member whose version floors are kept."""

STREAM_DIVISOR = 4
"""The deltas of one frame take at most about ``stream_bytes_max`` divided by this."""


def publish(state: State, key: str, value: bytes | None) -> None:
    """Change a record of this member; the driver has checked the limits."""
    own_records = _record_set_for(state, state.me, state.members.myself.run_id)
    if own_records is not None and own_records.get(key) != value:
        _apply_change(
            state,
            own_records,
            RecordChange(own_records.name, own_records.run_id, own_records.version + 1, key, value),
        )


def on_item(state: State, item: RecordChange | RecordVersion, source: Name, *, lazy: bool) -> None:
    """Handle a change or a version that `source` has sent, by lazy push or by eager push."""
    record_set = state.records.sets.get(item.name)
    if item.name == state.me or _has_version(record_set, item):
        return
    if isinstance(item, RecordChange):
        record_set = _record_set_for(state, item.name, item.run_id)
        if record_set is not None and record_set.version >= _version_floor(state, record_set):
            _apply_change(state, record_set, item)
    if not _has_version(record_set, item):
        version = RecordVersion(item.name, item.run_id, item.version)
        _note_missing(state, version, source, LAZY_INTERVALS if lazy else 1.0)


def on_deltas(state: State, deltas: tuple[RecordDelta, ...], *, rebroadcast: bool) -> None:
    """Apply the deltas of an exchange; if `rebroadcast`, tell others of the new versions."""
    for delta in deltas:
        record_set = (
            None if delta.name == state.me else _record_set_for(state, delta.name, delta.run_id)
        )
        if record_set is None or delta.version < _version_floor(state, record_set):
            continue
        before = record_set.version
        _emit_changes(state, record_set, before, record_set.merge(delta) + record_set.advance())
        if rebroadcast and record_set.version > before and len(deltas) <= FORWARDED_MAX:
            _forward(state, record_set, record_set.stamp)


def on_member(state: State, current: Peer | None, peer: Peer) -> None:
    """Drop an exited process's records; request the records of a member that returns."""
    records = state.records
    name = peer.name
    record_set = records.sets.get(name)
    if record_set is not None and (peer.health not in LIVE or peer.run_id != record_set.run_id):
        floor = max(record_set.version, _version_floor(state, record_set))
        floors = {**records.version_floors.get(name, {}), record_set.run_id: floor}
        records.version_floors[name] = dict(list(floors.items())[-FLOORS_MAX:])
        del records.sets[name]
        records.hash_sum -= _version_hash(record_set, record_set.version)
        records.version_announcements.remove(name)
        state.effects += [RecordChanged(name, key, None) for key in record_set.entries]
    has_returned = current is not None and current.health not in LIVE and peer.health in LIVE
    if has_returned and (records.sets or records.version_floors):
        _note_missing(state, RecordVersion(name, peer.run_id, 1), name, BATCH_INTERVALS)


# --- anti-entropy -----------------------------------------------------------------------------


def versions(state: State) -> tuple[RecordVersion, ...]:
    """Return the versions of all copies."""
    return tuple(
        [record_set.stamp for record_set in state.records.sets.values() if record_set.version]
    )


def compare(
    state: State, theirs: Iterable[RecordVersion]
) -> tuple[tuple[RecordDelta, ...], tuple[RecordVersion, ...]]:
    """Return the deltas for a member that has these versions, and the versions to request."""
    known = {(version.name, version.run_id): version for version in theirs}
    sets = state.records.sets
    bases = [
        known.get((name, record_set.run_id)) or RecordVersion(name, record_set.run_id, 0)
        for name, record_set in sets.items()
    ]
    wanted = [
        _local_version(state, version)
        for version in known.values()
        if not _has_version(sets.get(version.name), version)
    ]
    return deltas_after(state, bases), tuple(wanted)


def deltas_after(state: State, bases: Iterable[RecordVersion]) -> tuple[RecordDelta, ...]:
    """Return the changes after these versions, as many as fit into a frame."""
    deltas: list[RecordDelta] = []
    free_bytes = state.config.tuning.stream_bytes_max // STREAM_DIVISOR
    for base in bases:
        record_set = state.records.sets.get(base.name)
        if (
            free_bytes > 0
            and record_set
            and record_set.run_id == base.run_id
            and record_set.version > base.version
        ):
            deltas.append(record_set.delta(base.version))
            free_bytes -= record_set.size
    return tuple(deltas)


def next_request(state: State) -> tuple[Name, tuple[RecordVersion, ...]] | None:
    """Return a member to ask for deltas now, with the versions of all copies that are overdue.

    Each member that announced a version is asked once; anti-entropy repairs a failed request.
    """
    missing = state.records.missing
    sets = state.records.sets
    overdue: list[MissingVersion] = []
    for name, wanted in list(missing.items()):
        if wanted.due > state.now:
            continue
        is_useful = is_live(state, name) and is_live(state, wanted.source)
        if is_useful and not _has_version(sets.get(name), wanted.version):
            overdue.append(wanted)
            if wanted.source != overdue[0].source:
                continue  # its own source is asked later, if the first one lacks it
        del missing[name]
    if missing:
        pause = BATCH_INTERVALS * state.config.gossip_interval
        state.schedule.set((TimerKind.RECORD_REQUEST, 0), state.now + pause)
    if not overdue:
        return None
    return overdue[0].source, tuple([_local_version(state, wanted.version) for wanted in overdue])


# --- eager push -------------------------------------------------------------------------------


def send_batch(state: State) -> None:
    """Forward the changes that have arrived since the last batch."""
    records = state.records
    config = state.config
    items, records.outbox = records.outbox, {}
    records.next_batch_at = state.now + BATCH_INTERVALS * config.gossip_interval
    successor = state.members.successor
    if successor is None:
        return
    others = state.members.sample(
        config.tuning.gossip_nodes, state.random, without=(successor.name,)
    )
    message = RecordGossip(state.me)
    data = state.encode(message)
    for gossip in _pack_datagrams(state, items.values(), state.datagram_capacity - len(data)):
        for peer in (successor, *others):
            state.effects.append(Send(peer.address, peer.name, message, data, tuple(gossip)))


def _pack_datagrams(
    state: State, items: Iterable[RecordChange | RecordVersion], capacity: int
) -> list[list[bytes]]:
    datagrams: list[list[bytes]] = []
    free_bytes = 0
    for item in items:
        data = state.encode(item)
        if len(data) > capacity:
            data = state.encode(RecordVersion(item.name, item.run_id, item.version))
        if len(data) > free_bytes:
            datagrams.append([])
            free_bytes = capacity
        datagrams[-1].append(data)
        free_bytes -= len(data)
    return datagrams[:DATAGRAMS_MAX]


def _forward(state: State, record_set: RecordSet, item: RecordChange | RecordVersion) -> None:
    records = state.records
    if not records.outbox:
        state.schedule.set((TimerKind.RECORD_BATCH, 0), max(state.now, records.next_batch_at))
    records.outbox[item.name, item.version % WINDOW] = item
    records.version_announcements.put(record_set.name, state.encode(record_set.stamp))


# --- copies -----------------------------------------------------------------------------------


def _record_set_for(state: State, name: Name, run_id: RunId) -> RecordSet | None:
    """Return the copy for a process, or ``None`` if that process is not a living member."""
    peer = state.members.get(name)
    if peer is None or peer.health not in LIVE or peer.run_id != run_id:
        return None
    sets = state.records.sets
    return sets.get(name) or sets.setdefault(name, RecordSet(name, run_id))


def _apply_change(state: State, record_set: RecordSet, change: RecordChange) -> None:
    before = record_set.version
    if record_set.add(change):
        _emit_changes(state, record_set, before, record_set.advance())
        _forward(state, record_set, change)


def _emit_changes(state: State, record_set: RecordSet, before: int, changed: Changed) -> None:
    state.records.hash_sum += _version_hash(record_set, record_set.version) - _version_hash(
        record_set, before
    )
    state.effects += [RecordChanged(record_set.name, key, value) for key, value in changed]


def _note_missing(state: State, version: RecordVersion, source: Name, intervals: float) -> None:
    missing = state.records.missing
    name = version.name
    due = state.now + intervals * state.config.gossip_interval
    known = missing.get(name)
    if known and known.due <= due and not _has_version(state.records.sets.get(name), known.version):
        return
    if len(missing) < state.config.tuning.members_max:
        missing[name] = MissingVersion(version, source, due)
        if due < state.schedule.due((TimerKind.RECORD_REQUEST, 0)):
            state.schedule.set((TimerKind.RECORD_REQUEST, 0), due)


def _has_version(record_set: RecordSet | None, item: RecordChange | RecordVersion) -> bool:
    return (
        record_set is not None
        and record_set.run_id == item.run_id
        and record_set.version >= item.version
    )


def _local_version(state: State, other: RecordVersion) -> RecordVersion:
    """Return the version that this member has of the same process."""
    record_set = state.records.sets.get(other.name)
    version = (
        record_set.version if record_set is not None and record_set.run_id == other.run_id else 0
    )
    return RecordVersion(other.name, other.run_id, version)


def _version_floor(state: State, record_set: RecordSet) -> int:
    return state.records.version_floors.get(record_set.name, {}).get(record_set.run_id, 0)


def _version_hash(record_set: RecordSet, version: int) -> int:
    text = f"{record_set.name} {record_set.run_id} {version}".encode()
    return int.from_bytes(blake2b(text, digest_size=16).digest(), "big") if version else 0

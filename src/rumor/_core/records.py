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
from rumor._core.state import Due, Missing, State, is_live

BATCH_INTERVALS = 0.5
"""Gossip intervals between two batches of changes, and between two requests for deltas."""

LAZY_INTERVALS = 3.0
"""Gossip intervals for which a change may still be under way after its version was announced."""

DATAGRAMS_MAX = 16
"""Datagrams of one batch to each receiver; lazy push delivers the rest."""

FORWARDED_MAX = 64
"""More deltas at once mean that this member was behind, so their versions are no news to others."""

FLOORS_MAX = 4
"""Processes of one member whose floors are kept."""

STREAM_SHARE = 4
"""The deltas of one frame take at most about this part of ``stream_bytes_max``."""


def publish(state: State, key: str, value: bytes | None) -> None:
    """Change a record of this member; the driver has checked the limits."""
    mine = _copy(state, state.me, state.members.myself.run_id)
    if mine is not None and mine.get(key) != value:
        _add(state, mine, RecordChange(mine.name, mine.run_id, mine.version + 1, key, value))


def on_item(state: State, item: RecordChange | RecordVersion, source: Name, *, lazy: bool) -> None:
    """Handle a change or a version that `source` has sent, by lazy push or by eager push."""
    copy = state.records.sets.get(item.name)
    if item.name == state.me or _has(copy, item):
        return
    if isinstance(item, RecordChange):
        copy = _copy(state, item.name, item.run_id)
        if copy is not None and copy.version >= _floor(state, copy):
            _add(state, copy, item)
    if not _has(copy, item):
        version = RecordVersion(item.name, item.run_id, item.version)
        _note_missing(state, version, source, LAZY_INTERVALS if lazy else 1.0)


def on_deltas(state: State, deltas: tuple[RecordDelta, ...], *, spread: bool) -> None:
    """Apply the deltas of an exchange; if `spread`, tell others of the new versions."""
    for delta in deltas:
        copy = None if delta.name == state.me else _copy(state, delta.name, delta.run_id)
        if copy is None or delta.version < _floor(state, copy):
            continue
        before = copy.version
        _report(state, copy, before, copy.merge(delta) + copy.advance())
        if spread and copy.version > before and len(deltas) <= FORWARDED_MAX:
            _forward(state, copy, copy.stamp)


def on_member(state: State, held: Peer | None, peer: Peer) -> None:
    """Drop an exited process's records; request the records of a member that returns."""
    records, name = state.records, peer.name
    copy = records.sets.get(name)
    if copy is not None and (peer.health not in LIVE or peer.run_id != copy.run_id):
        floor = max(copy.version, _floor(state, copy))
        floors = {**records.floors.get(name, {}), copy.run_id: floor}
        records.floors[name] = dict(list(floors.items())[-FLOORS_MAX:])
        del records.sets[name]
        records.hash_sum -= _hash(copy, copy.version)
        records.announced.remove(name)
        state.effects += [RecordChanged(name, key, None) for key in copy.entries]
    has_returned = held is not None and held.health not in LIVE and peer.health in LIVE
    if has_returned and (records.sets or records.floors):
        _note_missing(state, RecordVersion(name, peer.run_id, 1), name, BATCH_INTERVALS)


# --- anti-entropy -----------------------------------------------------------------------------


def versions(state: State) -> tuple[RecordVersion, ...]:
    """Return the versions of all copies."""
    return tuple([copy.stamp for copy in state.records.sets.values() if copy.version])


def compare(
    state: State, theirs: Iterable[RecordVersion]
) -> tuple[tuple[RecordDelta, ...], tuple[RecordVersion, ...]]:
    """Return the deltas for a member that has these versions, and the versions to request."""
    known = {(one.name, one.run_id): one for one in theirs}
    sets = state.records.sets
    bases = [
        known.get((name, copy.run_id)) or RecordVersion(name, copy.run_id, 0)
        for name, copy in sets.items()
    ]
    wanted = [_held(state, one) for one in known.values() if not _has(sets.get(one.name), one)]
    return deltas_after(state, bases), tuple(wanted)


def deltas_after(state: State, bases: Iterable[RecordVersion]) -> tuple[RecordDelta, ...]:
    """Return the changes after these versions, as many as fit into a frame."""
    deltas: list[RecordDelta] = []
    room = state.config.tuning.stream_bytes_max // STREAM_SHARE
    for base in bases:
        copy = state.records.sets.get(base.name)
        if room > 0 and copy and copy.run_id == base.run_id and copy.version > base.version:
            deltas.append(copy.delta(base.version))
            room -= copy.size
    return tuple(deltas)


def next_request(state: State) -> tuple[Name, tuple[RecordVersion, ...]] | None:
    """Return a member to ask for deltas now, with the versions of all copies that are overdue.

    Each member that announced a version is asked once; anti-entropy repairs a failed request.
    """
    missing, sets = state.records.missing, state.records.sets
    overdue: list[Missing] = []
    for name, one in list(missing.items()):
        if one.due > state.now:
            continue
        is_useful = is_live(state, name) and is_live(state, one.source)
        if is_useful and not _has(sets.get(name), one.version):
            overdue.append(one)
            if one.source != overdue[0].source:
                continue  # its own source is asked later, if the first one lacks it
        del missing[name]
    if missing:
        pause = BATCH_INTERVALS * state.config.gossip_interval
        state.schedule.set((Due.RECORD_REQUEST, 0), state.now + pause)
    if not overdue:
        return None
    return overdue[0].source, tuple([_held(state, one.version) for one in overdue])


# --- eager push -------------------------------------------------------------------------------


def send_batch(state: State) -> None:
    """Forward the changes that have arrived since the last batch."""
    records, config = state.records, state.config
    items, records.outbox = records.outbox, {}
    records.next_batch = state.now + BATCH_INTERVALS * config.gossip_interval
    successor = state.members.successor
    if successor is None:
        return
    others = state.members.sample(config.gossip_nodes, state.random, without=(successor.name,))
    message = RecordGossip(state.me)
    data = state.encode(message)
    for gossip in _datagrams(state, items.values(), state.datagram_room - len(data)):
        for peer in (successor, *others):
            state.effects.append(Send(peer.address, peer.name, message, data, tuple(gossip)))


def _datagrams(
    state: State, items: Iterable[RecordChange | RecordVersion], space: int
) -> list[list[bytes]]:
    datagrams: list[list[bytes]] = []
    room = 0
    for item in items:
        data = state.encode(item)
        if len(data) > space:
            data = state.encode(RecordVersion(item.name, item.run_id, item.version))
        if len(data) > room:
            datagrams.append([])
            room = space
        datagrams[-1].append(data)
        room -= len(data)
    return datagrams[:DATAGRAMS_MAX]


def _forward(state: State, copy: RecordSet, item: RecordChange | RecordVersion) -> None:
    records = state.records
    if not records.outbox:
        state.schedule.set((Due.RECORD_BATCH, 0), max(state.now, records.next_batch))
    records.outbox[item.name, item.version % WINDOW] = item
    records.announced.put(copy.name, state.encode(copy.stamp))


# --- copies -----------------------------------------------------------------------------------


def _copy(state: State, name: Name, run_id: RunId) -> RecordSet | None:
    """Return the copy for a process, or ``None`` if that process is not a living member."""
    peer = state.members.get(name)
    if peer is None or peer.health not in LIVE or peer.run_id != run_id:
        return None
    sets = state.records.sets
    return sets.get(name) or sets.setdefault(name, RecordSet(name, run_id))


def _add(state: State, copy: RecordSet, change: RecordChange) -> None:
    before = copy.version
    if copy.add(change):
        _report(state, copy, before, copy.advance())
        _forward(state, copy, change)


def _report(state: State, copy: RecordSet, before: int, changed: Changed) -> None:
    state.records.hash_sum += _hash(copy, copy.version) - _hash(copy, before)
    state.effects += [RecordChanged(copy.name, key, value) for key, value in changed]


def _note_missing(state: State, version: RecordVersion, source: Name, intervals: float) -> None:
    missing, name = state.records.missing, version.name
    due = state.now + intervals * state.config.gossip_interval
    known = missing.get(name)
    if known and known.due <= due and not _has(state.records.sets.get(name), known.version):
        return
    if len(missing) < state.config.tuning.members_max:
        missing[name] = Missing(version, source, due)
        if due < state.schedule.due((Due.RECORD_REQUEST, 0)):
            state.schedule.set((Due.RECORD_REQUEST, 0), due)


def _has(copy: RecordSet | None, item: RecordChange | RecordVersion) -> bool:
    return copy is not None and copy.run_id == item.run_id and copy.version >= item.version


def _held(state: State, other: RecordVersion) -> RecordVersion:
    """Return the version that this member has of the same process."""
    copy = state.records.sets.get(other.name)
    version = copy.version if copy is not None and copy.run_id == other.run_id else 0
    return RecordVersion(other.name, other.run_id, version)


def _floor(state: State, copy: RecordSet) -> int:
    return state.records.floors.get(copy.name, {}).get(copy.run_id, 0)


def _hash(copy: RecordSet, version: int) -> int:
    text = f"{copy.name} {copy.run_id} {version}".encode()
    return int.from_bytes(blake2b(text, digest_size=16).digest(), "big") if version else 0

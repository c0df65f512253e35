"""Log compaction and InstallSnapshot (§7). The core handles the marks; drivers move the data.

A server takes a snapshot when it has applied enough bytes since the last one, or when its driver
asks for one, for example because replaying the log would take long. When the snapshot is durable,
the core drops the log before it, except for a tail for slightly lagging followers. The tail is no
larger than the snapshot, so a leader that sends entries whenever it has them sends fewer bytes.

A snapshot from the leader is complete and durable on this server's disk before the core learns of
it. It replaces the log and the state, unless this server already has all the entries that it
covers.
"""

from __future__ import annotations

from bisect import bisect_right
from itertools import accumulate

from quorum._config import catch_up_bytes_max
from quorum._core.effects import Restore, Snapshot, Trim
from quorum._core.events import Compacted, SnapshotArrived, SnapshotSent
from quorum._core.extensions import readiness, repair
from quorum._core.extensions.backlog import ENTRY_BYTES
from quorum._core.messages import Index, InstallSnapshot, Members, NodeId, SnapshotMark
from quorum._core.progress import Mode
from quorum._core.replication import follow
from quorum._core.state import State

CATCH_UP_TIMEOUTS = 60
"""Election timeouts for which entries are kept for a silent follower: it may be busy restoring."""


def take_if_due(state: State) -> None:
    """Order a snapshot when the log since the last one is large enough, or on request."""
    if state.snapshotting or state.applying_index == 0 or state.needs_state:
        return
    is_due = _is_due_by_bytes(state) or _is_due_by_entries(state)
    # On request the same state is saved again: its file may be damaged.
    if state.snapshot_requested or (is_due and state.applying_index > state.log.mark.index):
        state.snapshotting = True
        state.snapshot_requested = False
        state.unsnapshotted_bytes = 0
        state.effects.append(Snapshot(state.log.mark_at(state.applying_index)))


def _is_due_by_entries(state: State) -> bool:
    """Return whether `Tuning.snapshot_entries`, which tests set, calls for a snapshot.

    Each server has its own index within the interval, so that the servers take turns.
    """
    interval = state.config.tuning.snapshot_entries
    if interval is None:
        return False
    offset = _stagger_offset(state, interval)
    return (state.applying_index - offset) // interval > (state.log.mark.index - offset) // interval


def _is_due_by_bytes(state: State) -> bool:
    """Return whether enough bytes were applied since the last snapshot to take another one.

    Each server has its own threshold, so that the servers are not all busy at the same time.
    """
    entries = state.applying_index - state.log.mark.index
    bytes_left = state.config.snapshot_bytes - state.unsnapshotted_bytes - ENTRY_BYTES * entries
    spread = state.config.snapshot_bytes // 2
    return bytes_left <= spread and bytes_left <= _stagger_offset(state, spread)


def _stagger_offset(state: State, span: int) -> int:
    """Return this server's place when all servers are spread evenly from 0 to `span`."""
    members = state.log.members
    return span * stagger_position(state.id, members) // max(1, len(members.everyone))


def stagger_position(server: NodeId, members: Members) -> int:
    """Return the number of servers that take their snapshots before this one."""
    return members.everyone.index(server) if server in members.everyone else 0


def tail_length(state: State, tail_bytes: int | None, stop: Index) -> int:
    """Return how many entries before `stop` to keep; see `Compacted.tail_bytes`.

    A follower that is receiving entries continues to get them, even if a snapshot is smaller,
    because it would not be ready while it installs one.
    """
    log = state.log
    config = state.config
    payloads = log.slice(max(log.first, stop - config.tail_entries), stop).payloads
    sizes = list(accumulate(map(len, reversed(payloads))))
    length = len(sizes) if tail_bytes is None else bisect_right(sizes, tail_bytes)
    for peer in state.peers.values():
        if peer.mode is Mode.REPLICATE and state.now - peer.last_contact < config.election_timeout:
            length = max(length, stop - peer.match - 1)
    return min(length, bisect_right(sizes, config.snapshot_bytes))


def entries_needed(state: State, stop: Index, tail: int) -> int:
    """Return how many entries before `stop` to keep: the tail, or more for a follower.

    A follower that receives a snapshot needs all entries after it. If those entries were dropped
    meanwhile, the follower would need the next snapshot too, and under load it would never catch
    up. A follower that `thrift` has deferred needs the entries that were held back, unless it has
    stopped answering.
    """
    log = state.log
    config = state.config
    keep = tail
    for name, peer in state.peers.items():
        if peer.mode is Mode.REPLICATE and peer.match + 1 >= stop - tail:
            peer.snapshot = 0
        start = max(peer.snapshot, peer.match) + 1
        will_need = peer.snapshot or name not in state.recipients
        since = state.now - (CATCH_UP_TIMEOUTS if peer.snapshot else 1) * config.election_timeout
        if will_need and peer.last_contact > since and log.first <= start < stop:
            size = log.size(start, stop) + ENTRY_BYTES * (stop - start)
            if size <= catch_up_bytes_max(config):
                keep = max(keep, stop - start)
            elif peer.snapshot:
                text = (
                    "drops entries that a follower needs after its snapshot, so it needs another "
                    "one: raise snapshot_bytes above 256 MiB"
                )
                state.warn("catch_up_failed", text)
    return keep


def on_compacted(state: State, event: Compacted) -> None:
    """Our snapshot is durable: "discard the log up through lastIncludedIndex", but for a tail."""
    state.snapshotting = False
    log = state.log
    mark = event.mark
    # A trim may overtake pending writes, so it must not cover the one that installs a snapshot.
    if not event.keep_tail and log.mark.index <= mark.index <= state.gate.durable:
        log.compact(mark, 0)
        state.effects.append(Trim(mark, log.first, log.base_term))
    elif mark.index > log.mark.index:  # else a newer snapshot of the leader was installed meanwhile
        stop = mark.index + 1
        tail = tail_length(state, event.tail_bytes, stop)
        log.compact(mark, entries_needed(state, stop, tail))
        state.effects.append(Trim(mark, log.first, log.base_term))
    take_if_due(state)


def on_not_compacted(state: State, mark: SnapshotMark) -> None:
    """Our snapshot was not saved: nothing has changed, and the next one is due immediately."""
    state.snapshotting = False
    if mark.index > state.log.mark.index:
        state.unsnapshotted_bytes += state.config.snapshot_bytes
    if state.snapshot_requested:
        take_if_due(state)


def on_install_snapshot(state: State, sender: NodeId, message: InstallSnapshot) -> None:
    """Treat the start of a snapshot transfer as a heartbeat."""
    follow(state, sender)
    if message.mark.index > state.commit:
        readiness.reset_catch_up(state)
    match = min(state.commit, state.gate.durable)
    state.acknowledge(sender, state.reply(message.round, match), durable=False)


def on_snapshot_arrived(state: State, event: SnapshotArrived) -> None:
    """Figure 13's receiver, steps 5 to 8, for a snapshot that is already on our disk."""
    mark = event.mark
    if event.term < state.term:
        return
    follow(state, event.sender)
    if mark.index > state.commit:
        is_same_cluster = mark.members.cluster_id == state.log.members.cluster_id
        if is_same_cluster and state.log.term_at(mark.index) == mark.term:
            # "If existing log entry has same index and term as snapshot's last included entry,
            # retain log entries following it". The entries before it match too, so they stay.
            state.commit = mark.index
        else:
            _install(state, mark)
    if state.needs_state:
        repair.restore_snapshot(state, mark)
    reply = state.reply(event.round, state.commit)
    state.acknowledge(event.sender, reply, durable=state.commit > state.gate.durable)


def _install(state: State, mark: SnapshotMark) -> None:
    """Discard the entire log, and reset the state machine using the snapshot's contents."""
    state.log.reset(mark)
    state.gate.truncated(1)  # nothing of the old log counts any more
    state.commit = state.applying_index = mark.index
    state.cached_entries = None
    state.first_unsaved_index = None
    state.unsnapshotted_bytes = 0
    state.installed_snapshot = mark
    repair.on_state_replaced(state)
    state.effects.append(Restore(mark))


def on_snapshot_sent(state: State, event: SnapshotSent) -> None:
    """Resume replication to a follower after its snapshot transfer has finished."""
    state.snapshot_recipients.pop(event.to, None)
    peer = state.peers.get(event.to)
    if peer is not None and peer.mode is Mode.SNAPSHOT:
        peer.probe(event.mark.index + 1 if event.ok else peer.match + 1)
        peer.stale_round = state.round
        peer.paused = not event.ok  # after a failure the next heartbeat is soon enough

"""Cluster time: the millisecond timestamps that a leader assigns to its entries.

A deadline in cluster time means the same on every replica, regardless of local clocks. Cluster time
advances at the rate of the leader's clock (`State.stamp`) and pauses while there is no leader. It
never runs faster than the leaders' clocks, so a lease never expires early.

A new leader continues from the latest time that it knows. If it knew only the stamp of its last
entry, the cluster would lose all the time that has passed since that entry. So there are three more
sources:

1. Each AppendEntries carries the leader's time, even if it is only a heartbeat.
2. Each vote carries the voter's time, because a candidate that has restarted has forgotten its own.
3. With `Tuning.stamp_interval`, an idle leader appends no-op entries, so that the time survives a
   full cluster restart. The interval doubles each time to limit disk writes. Only commands set
   deadlines, so such a restart loses at most about half of a deadline's duration.

A server uses such a time only if it comes from the leader that appended the last entry of the
server's log. The leader of another term may never have had that entry, and its clock may be far
ahead of the entry's stamp. Continuing from that clock could expire a lease early.
"""

from __future__ import annotations

from quorum._core.log import Log
from quorum._core.messages import Kind, Term
from quorum._core.state import State

STAMP_SECONDS_MAX = 600.0
"""The longest pause between the no-op entries of an idle leader."""


def observe(state: State, term: Term, time: int) -> None:
    """Record that the clock of this term's leader has reached `time`."""
    if term == state.log.last_term and (term, time) > state.known_time:
        state.known_time = term, time


def latest(state: State) -> int:
    """Return the latest cluster time from which this server's log may continue."""
    term, time = state.known_time
    return max(state.log.last_stamp, time if term == state.log.last_term else 0)


def start(state: State) -> None:
    """Start the clock of a new leader."""
    state.clock_base = latest(state)
    state.clock_origin = state.now


def append_noop_if_idle(state: State) -> None:
    """Append a no-op entry if the leader has appended nothing for a while."""
    interval = state.config.tuning.stamp_interval
    if interval is None or state.is_bootstrapping or state.is_transferring:
        return
    is_idle = state.commit == state.log.last_index
    seconds = (state.stamp() - state.log.last_stamp) / 1000
    if is_idle and seconds >= interval and seconds >= _idle_backoff_seconds(state.log):
        state.append(Kind.NOOP, (b"",))


def _idle_backoff_seconds(log: Log) -> float:
    """Return twice the gap between the last two entries, or 0 unless the last is a no-op."""
    if log.last_index <= log.first:
        return 0.0
    pair = log.slice(log.last_index - 1, log.last_index + 1)
    if pair.kinds[1] != Kind.NOOP:
        return 0.0
    return min(2 * (pair.stamps[1] - pair.stamps[0]) / 1000, STAMP_SECONDS_MAX)

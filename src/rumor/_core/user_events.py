"""User events: application broadcasts that are delivered once or reported as lost.

An event is identified by its origin, a series and its number in that series
(:mod:`rumor._core.event_ledger`). Events with equal contents thus stay distinct, even across a
restart. An event also carries the origin's Lamport clock ("Time, Clocks, and the Ordering of Events
in a Distributed System", CACM 1978): "each process increments its clock between any two successive
events", and a member that receives an event sets its own clock to at least the same value. So an
effect has a later clock than its cause, and (clock, identity) is an order on which all members
agree.

Each member remembers the last ``events_max`` events that it has received, for members that have
missed them. A member learns that it has missed an event in one of two ways:

- *Another member's count is higher.* The fingerprint of :mod:`rumor._core.anti_entropy` covers the
  counts, so this finds the last events of a series too, even after their origin has died. The
  exchange brings all events that the other member remembers. The rest are lost.
- *A later event of the series arrives.* The member asks others in each protocol period. If none has
  the missing event after :data:`GAP_PERIODS`, it is lost.

In both cases the user gets ``EventsLost``.
"""

from __future__ import annotations

from collections.abc import Iterable

from rumor._core.broadcasts import Priority
from rumor._core.effects import Completed, Deliver, EventsLost
from rumor._core.event_ledger import OUT_OF_ORDER_MAX, SERIES_MAX, EventOrigin, OriginProgress
from rumor._core.messages import EventCount, UserEvent
from rumor._core.state import COUNTER_JUMP_MAX, Gap, State, TimerKind

GAP_PERIODS = 8
"""Protocol periods for which a member tries to get an event that it has missed."""


def broadcast(state: State, tag: int, name: str, payload: bytes) -> None:
    """Send a user event to all members, unless too many are waiting."""
    if is_overloaded(state):
        state.effects.append(Completed(tag, 0))
        return
    own_series = state.event_ledger.get((state.me, state.event_series_id))
    # There is no series before the first event, or after a long time without events.
    if own_series is None:
        state.event_series_id += 1
    number = 1 if own_series is None else own_series.highest + 1
    on_event(
        state, UserEvent(state.clock + 1, state.me, state.event_series_id, number, name, payload)
    )
    state.effects.append(Completed(tag, 1))


def on_event(state: State, event: UserEvent, *, rebroadcast: bool = True) -> None:
    """Deliver and remember an event if it is new, and pass it on unless `rebroadcast` is false."""
    if not advance_clock(state, event.clock) or not state.event_ledger.is_new(*event.key):
        return
    key = event.origin, event.series
    series = state.event_ledger.open(key, event.clock)
    if series is None:
        return
    series.add(event.sequence)
    state.effects.append(Deliver(event))
    state.user_events[event.key] = event
    if rebroadcast:
        state.backlog.put(event.key, state.encode(event), Priority.EVENT)
    if len(state.user_events) > state.config.events_max:
        oldest = next(iter(state.user_events))
        del state.user_events[oldest]
        state.stop_gossiping(oldest)
    if len(series.out_of_order) > OUT_OF_ORDER_MAX:
        _report_lost_events(state, series.skip_to(series.highest))
    _track_gap(state, key, series)


def is_overloaded(state: State) -> bool:
    """Return true if the queue of unsent events is long enough to require backpressure."""
    waiting_max = max(1, state.config.events_max // 2)
    return state.members.others > 0 and state.backlog.count(Priority.EVENT) >= waiting_max


def advance_clock(state: State, clock: int) -> bool:
    """Set the clock to at least this value; return false if the value is refused."""
    if clock > state.clock + COUNTER_JUMP_MAX:
        state.counts.refused += 1
        return False
    state.clock = max(state.clock, clock)
    return True


# --- exchanges --------------------------------------------------------------------------------


def events_after(state: State, counts: Iterable[EventCount]) -> tuple[UserEvent, ...]:
    """Return the remembered events that a member with these counts may lack, in their order."""
    theirs = {(counted.name, counted.series): counted.count for counted in counts}
    return tuple(
        event
        for _, event in sorted(state.user_events.items())
        if event.sequence > theirs.get((event.origin, event.series), 0)
    )


def before_exchange(state: State, counts: tuple[EventCount, ...]) -> None:
    """Add the series of another member, so that their events are accepted.

    A process that sent events before it knew the cluster's clock gave its series an early one.
    Full ledgers would drop that series immediately, so it gets the current clock.
    """
    own_series = state.me, state.event_series_id
    if (
        len(state.event_ledger) < SERIES_MAX <= len(counts)
        and state.event_ledger.get(own_series) is not None
    ):
        state.event_ledger.open(own_series, state.clock + 1)
    for counted in counts:
        if advance_clock(state, counted.clock):
            state.event_ledger.open((counted.name, counted.series), counted.clock)


def after_exchange(state: State, counts: Iterable[EventCount]) -> None:
    """Report the events that another member has counted, and no longer remembers."""
    found = (
        (state.event_ledger.open((counted.name, counted.series)), counted.count)
        for counted in counts
    )
    _report_lost_events(
        state, sum(series.skip_to(count) for series, count in found if series is not None)
    )


# --- gaps -------------------------------------------------------------------------------------


def on_count(state: State, count: EventCount) -> None:
    """Note a count that came in a datagram, without the events."""
    key = count.name, count.series
    series = (
        state.event_ledger.open(key, count.clock) if advance_clock(state, count.clock) else None
    )
    if series is not None:
        series.highest = max(series.highest, count.count)
        _track_gap(state, key, series)


def expire_gaps(state: State) -> bool:
    """Give up the gaps that are too old; return true if a gap has lasted for a whole period."""
    gaps, state.gaps = state.gaps, {}
    lost = 0
    for key, gap in gaps.items():
        series = state.event_ledger.open(key)
        if series is None:
            continue
        if gap.periods >= GAP_PERIODS:
            lost += series.skip_to(gap.highest)
        if series.count < gap.highest:
            state.gaps[key] = Gap(gap.highest, gap.periods + 1)
        _track_gap(state, key, series)
    _report_lost_events(state, lost)
    return any(gap.periods > 1 for gap in state.gaps.values())


def _track_gap(state: State, origin: EventOrigin, progress: OriginProgress) -> None:
    """Schedule a repair in each period while some of an origin's user events are missing."""
    if progress.count < progress.highest:
        state.gaps.setdefault(origin, Gap(progress.highest))
        if (TimerKind.GAPS, 0) not in state.schedule:
            state.schedule.set((TimerKind.GAPS, 0), state.now + state.config.probe_interval)


def _report_lost_events(state: State, lost_count: int) -> None:
    if lost_count:
        state.effects.append(EventsLost(lost_count))

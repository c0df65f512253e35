"""User events: messages of users to all members, delivered once and ordered by a logical clock.

An event is identified by its origin, the origin's incarnation, and a sequence number that starts at
a random value. So two equal events are two events, also across a restart. It also carries the
origin's Lamport clock ("Time, Clocks, and the Ordering of Events in a Distributed System", CACM
1978): "each process increments its clock between any two successive events", and a member that
receives an event sets its own clock to at least the same value. So an effect has a later clock than
its cause, and (clock, identity) is an order on which all members agree.

Each member remembers the latest ``events_max`` events in this order. They show which events were
received already, and are sent to new members in an exchange. Events that are older than all of them
are refused, because they may have been delivered before: a process delivers an event at
most once.

A member that knows the clock at which its predecessor ended delivers only later events. It still
remembers the others, so that its list is equal to those of the other members.
"""

from __future__ import annotations

from rumor.core.broadcasts import Priority
from rumor.core.effects import Completed, Deliver
from rumor.core.history import E, History
from rumor.core.messages import UserEvent
from rumor.core.state import LEAP_MAX, State


def broadcast(state: State, tag: int, name: str, payload: bytes) -> None:
    """Send a user event to all members, unless too many are waiting."""
    if is_overloaded(state):
        state.effects.append(Completed(tag, 0))
        return
    mine = state.members.myself
    number = state.next_sequence()
    clock = state.clock + 1
    on_event(state, UserEvent(clock, mine.name, mine.incarnation, number, name, payload))
    state.effects.append(Completed(tag, 1))


def on_event(state: State, event: UserEvent) -> None:
    """Deliver an event and pass it on, if it is new."""
    if remember(state, state.user_events, event) and event.clock > state.clock_before:
        state.effects.append(Deliver(event))


def is_overloaded(state: State) -> bool:
    """Return true if so many events wait to be sent that the user has to wait, too."""
    waiting_max = max(1, state.config.events_max // 2)
    return state.members.others > 0 and state.backlog.count(Priority.EVENT) >= waiting_max


def advance_clock(state: State, clock: int) -> bool:
    """Set the clock to at least this value; return false if the value is refused."""
    if clock > state.clock + LEAP_MAX:
        state.counts.refused += 1
        return False
    state.clock = max(state.clock, clock)
    return True


def remember(state: State, history: History[E], event: E) -> bool:
    """Add an event or a query to its history and pass it on; return false if it is not new."""
    if not advance_clock(state, event.clock) or not history.is_new(event.key):
        return False
    for dropped in history.add(event, state.config.events_max):
        state.backlog.remove(dropped)
        state.ihaves.remove(dropped)
    state.backlog.put(event.key, state.encode(event), Priority.EVENT)
    return True

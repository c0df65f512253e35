"""Graceful leave: making sure that other members know before the process exits.

A leaving member sends an update of its own (``Leave``), which overrides every accusation. If no
member has received it when the process exits, the others report a failure. The update is therefore
piggybacked on pings to random members, and counts as delivered when some of them have acknowledged;
they pass it on.

A failed member cannot leave. If a user knows that it will not return, the same update is sent on
its behalf, with the incarnation of its death. By the table in :mod:`rumor._core.members` this is
newer than the death, and older than the member's refutation, should it be alive.
"""

from __future__ import annotations

from attrs import evolve

from rumor._core.effects import Completed
from rumor._core.messages import Ack, Health, Leave, Name, Ping
from rumor._core.state import PendingLeave, State, TimerKind
from rumor._core.updates import on_update, replace_record


def on_leave_requested(state: State, tag: int) -> None:
    """Leave; completed when enough members have acknowledged it."""
    if state.pending_leave is None:
        state.pending_leave = PendingLeave([tag], state.now + state.config.tuning.leave_timeout)
        state.probe = None
        for due in (TimerKind.PROBE, TimerKind.ACK, TimerKind.COMPARE, TimerKind.RECONNECT):
            state.schedule.cancel((due, 0))
        replace_record(state, evolve(state.members.myself, health=Health.LEFT))
        continue_leave(state)
    elif state.pending_leave.is_completed:
        state.effects.append(Completed(tag, len(state.pending_leave.acknowledged)))
    else:
        state.pending_leave.tags.append(tag)


def continue_leave(state: State) -> None:
    """Ping some members that have not acknowledged, or complete if enough have or time is up."""
    leave = state.pending_leave
    assert leave is not None
    needed = min(state.config.tuning.leave_acks, state.members.others)
    if len(leave.acknowledged) >= needed or state.now >= leave.deadline:
        leave.is_completed = True
        leave.pings.clear()
        state.schedule.cancel((TimerKind.LEAVE, 0))
        for tag in leave.tags:
            state.effects.append(Completed(tag, len(leave.acknowledged)))
        return
    retry_at = state.now + state.config.probe_timeout
    state.schedule.set((TimerKind.LEAVE, 0), min(retry_at, leave.deadline))
    without = leave.acknowledged
    for peer in state.members.sample(state.config.tuning.leave_acks, state.random, without=without):
        sequence = state.next_sequence()
        leave.pings[sequence] = peer.name
        state.send(peer.address, Ping(sequence, state.me, peer.name), recipient=peer.name)


def on_leave_ack(state: State, ack: Ack) -> None:
    """Count a member that acknowledged the leave message."""
    leave = state.pending_leave
    if leave is None or leave.pings.get(ack.sequence) != ack.source:
        return
    del leave.pings[ack.sequence]
    leave.acknowledged[ack.source] = None
    if len(leave.acknowledged) >= min(state.config.tuning.leave_acks, state.members.others):
        continue_leave(state)


def on_force_leave(state: State, tag: int, name: Name) -> None:
    """Declare that a dead member has left; a live one would refute it immediately."""
    current = state.members.get(name)
    if current is not None and current.health is Health.DEAD and not state.has_left:
        on_update(state, Leave(name, current.incarnation))
    peer = state.members.get(name)
    state.effects.append(Completed(tag, int(peer is not None and peer.health is Health.LEFT)))

"""The core's event queue. Many tasks add events, and the loop drains them all at once.

This batches events automatically: all events that arrive while the loop is busy, or while it
yields, go into the same batch. The queue needs no limit of its own, because each reader adds one
chunk per turn of trio's scheduler, and the loop takes one batch per turn.

The loop also has to wake at the core's deadline. A cancel scope around each wait would add a sixth
to the cost of a single proposal, so one separate task (`run`) sleeps until the deadline instead. A
busy server postpones its deadline all the time. The timer follows only if that more than doubles
the time left; if it fires too early, `run` simply sets it again.
"""

from __future__ import annotations

from collections.abc import Iterable
from math import inf

import trio

from quorum._core.events import Event
from quorum.pending._futures import NO_RESULT


class Inbox:
    """Events for one core, in order of arrival."""

    def __init__(self) -> None:
        self._events: list[Event] = []
        self.has_work: bool = False
        """True if there are events, or other work, that the loop has not taken yet."""
        self._waiting_task: trio.lowlevel.Task | None = None
        self._deadline = inf
        self._alarm = trio.CancelScope()
        self._alarm_deadline = inf
        """The deadline of `_alarm`. It is never later than `_deadline`."""

    def put(self, event: Event) -> None:
        """Add an event and wake the loop."""
        self._events.append(event)
        self.wake()

    def extend(self, events: Iterable[Event]) -> None:
        """Add events, in order, and wake the loop."""
        self._events.extend(events)
        self.wake()

    def wake(self) -> None:
        """Wake the loop, for events in this queue or for requests in `quorum.pending`."""
        self.has_work = True
        if self._waiting_task is not None:
            trio.lowlevel.reschedule(self._waiting_task, NO_RESULT)
            self._waiting_task = None

    async def wait(self) -> None:
        """Sleep until there is work, or the deadline has come.

        If there is work already, yield once, so that other tasks can add to the same batch.
        """
        if self.has_work:
            await trio.lowlevel.checkpoint()
        else:
            self._waiting_task = trio.lowlevel.current_task()
            await trio.lowlevel.wait_task_rescheduled(self._abort)

    def set_alarm(self, deadline: float, now: float) -> None:
        """Replace the time, on trio's clock, at which `run` wakes the loop."""
        self._deadline = deadline
        if (
            deadline < self._alarm_deadline
            or self._alarm_deadline - now < deadline - self._alarm_deadline
        ):
            self._alarm.deadline = self._alarm_deadline = deadline

    async def run(self) -> None:
        """Wake the loop at its deadlines, until cancelled."""
        while True:
            self._alarm_deadline = self._deadline
            with trio.CancelScope(deadline=self._alarm_deadline) as self._alarm:
                await trio.sleep_forever()
            if self._deadline <= trio.current_time():
                self._deadline = inf
                self.wake()

    def take(self) -> list[Event]:
        """Take all events, without waiting."""
        events, self._events = self._events, []
        self.has_work = False
        return events

    def _abort(self, _: object) -> trio.lowlevel.Abort:
        self._waiting_task = None
        return trio.lowlevel.Abort.SUCCEEDED

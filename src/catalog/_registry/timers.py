"""Named deadlines in cluster time, for the parts that are `quorum.lowlevel.Expiring`.

Cluster time stands still without a leader, but not while the leader's process is paused. Nobody can
renew a lease then, and all of them would expire as soon as the leader resumes. A lease therefore
has two halves, and the second begins only when a tick has noticed the end of the first. After any
pause its holder thus has half of its time to renew it. A holder that renews in the first half
causes no tick.
"""

from __future__ import annotations

from collections.abc import Callable
from logging import WARNING
from math import inf, nextafter
from typing import Final

from attrs import Factory, define, frozen

from catalog._cluster.log import log_event
from catalog._registry.calls import now
from quorum.batteries import Table

RETRY_SECONDS: Final = 10.0  # part of the replicated behaviour: it must not change
"""If the registry's reaction to an expiry fails, that is tried again after this time."""


@frozen
class Timer:
    """A deadline."""

    due: float
    """Cluster time in seconds."""
    then: float
    """The seconds of a lease's second half, if that has not begun; otherwise 0."""

    @property
    def is_first_half(self) -> bool:
        """True if the second half of a lease follows this deadline."""
        return self.then != 0


@define
class Timers:
    """Named deadlines in cluster time, kept in order of expiry."""

    by_name: Table[str, Timer] = Factory(Table)
    by_time: Table[tuple[float, str], str] = Factory(Table)

    def start(self, name: str, seconds: float, then: float = 0.0) -> None:
        """Set a deadline `seconds` from now, replacing any with the same name.

        `then` is the length of a lease's second half, or 0 for an ordinary deadline.
        """
        if (old := self.by_name.get(name)) is not None:
            self.by_time.pop((old.due, name))
        due = now().time + seconds
        self.by_name.put(name, Timer(due, then))
        self.by_time.put((due, name), name)

    def start_lease(self, name: str, seconds: float) -> None:
        """Set a deadline in two halves, so that a pause of the leader can use up only the first."""
        self.start(name, seconds / 2, then=seconds / 2)

    def stop(self, name: str) -> None:
        """Remove a deadline, if there is one."""
        if (timer := self.by_name.pop(name)) is not None:
            self.by_time.pop((timer.due, name))

    def seconds_left(self, name: str) -> float:
        """Return the time until an existing deadline, including a lease's second half."""
        timer = self.by_name[name]
        return timer.due + timer.then - now().time

    def earliest(self) -> float | None:
        """Return the time for the next call of `take_due`; see `Expiring.next_expiry`."""
        first_entry = self.by_time.scan(limit=1)
        return next((due for due, _name in first_entry), None)

    def take_due(self) -> list[str]:
        """Remove the deadlines that have passed, and return their names.

        A lease whose first half has passed is not returned, but begins its second half.
        """
        names = []
        just_after_now = nextafter(now().time, inf)
        first_future_key = (just_after_now, "")  # the empty string sorts before every name
        for name in self.by_time.scan(stop=first_future_key).values():
            timer = self.by_name[name]
            if timer.is_first_half:
                self.start(name, timer.then)
            else:
                self.stop(name)
                names.append(name)
        return names


def expire_due_timers(
    timers: Timers, end: Callable[[str], object], describe: Callable[[str], str]
) -> None:
    """Call `end` for each deadline that has passed. A failure does not delay the others.

    If `end` raises, that is logged, and it is called again after `RETRY_SECONDS`. It must then have
    undone its writes, as a command does. Errors that may be specific to this server propagate.

    `describe` names a deadline's subject for the log, because the name itself may be a secret.
    """
    for name in timers.take_due():
        try:
            end(name)
        except (MemoryError, RecursionError, ImportError, OSError):
            raise  # these may occur on this server only, so handling them would make it diverge
        except Exception as error:  # noqa: BLE001 - it comes from the application's reaction
            text = "%(subject)s cannot expire: %(error)s"
            log_event(WARNING, "expiry_refused", text, subject=describe(name), error=repr(error))
            timers.start(name, RETRY_SECONDS)

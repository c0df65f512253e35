"""The due times of a schedule, which is an interval or a cron expression."""

from __future__ import annotations

from abc import ABC, abstractmethod
from datetime import UTC, datetime, timedelta, timezone, tzinfo
from functools import partial
from typing import Final
from zoneinfo import ZoneInfo

from quorumkit._extras import from_extra

EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)

NICKNAMES: Final = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}
"""The short forms of crontab(5), which `cronsim` does not know."""


class Timetable(ABC):
    """Computes due times. They are in UTC, where no time is missing or occurs twice."""

    def __init__(self, zone: tzinfo, text: str) -> None:
        self._zone = zone
        self.text = text
        """The human-readable schedule. A different string means that the schedule has changed."""

    @abstractmethod
    def first_after(self, time: datetime) -> datetime:
        """Return the first due time after `time`."""

    def last_at_or_before(self, time: datetime) -> datetime:
        """Return the last due time that is not after `time`."""
        window = timedelta(seconds=1)
        while (due := self.first_after(time - window)) > time:
            window *= 2
        while (following := self.first_after(due)) <= time:
            due = following
        return due

    def following(self, due: datetime) -> datetime:
        """Return the due time that follows one which another machine may have computed.

        With other rules for the time zone, its 04:00 may be our 03:00. It stands for the nearest of
        our own times, or else the job would run again an hour later.
        """
        before = self.last_at_or_before(due)
        after = self.first_after(due)
        return self.first_after(after) if after - due < due - before else after

    def local(self, due: datetime) -> datetime:
        """Return a due time with the offset that the schedule's time zone has then.

        With the zone itself, the two 02:30s at the end of summer time would compare equal.
        """
        return due.astimezone(timezone(due.astimezone(self._zone).utcoffset() or timedelta()))


class _Interval(Timetable):
    """Counts from 1970, so that all copies find the same times, whenever they were started."""

    def __init__(self, interval: timedelta, zone: tzinfo) -> None:
        if interval <= timedelta():
            raise ValueError(f"the interval is {interval.total_seconds()} s, must be above 0")
        super().__init__(zone, f"every {interval}")
        self._interval = interval

    def first_after(self, time: datetime) -> datetime:
        return time - (time - EPOCH) % self._interval + self._interval


class _Cron(Timetable):
    """Uses `cronsim`, which treats the changes of summer time as Debian's cron does."""

    def __init__(self, expression: str, zone: tzinfo) -> None:
        with from_extra("cron"):
            from cronsim import CronSim, CronSimError  # noqa: PLC0415 - an extra

        super().__init__(zone, f"{' '.join(expression.split())} ({zone})")
        self._times_after = partial(CronSim, expression)
        try:
            self.first_after(EPOCH)
        except CronSimError as error:
            raise ValueError(
                f"{expression!r} is not a cron expression ({error}): write the minute, hour, day, "
                f"month and weekday, as in '0 4 * * *'"
            ) from None

    def first_after(self, time: datetime) -> datetime:
        # In the hour that occurs twice, the first result may be in its first occurrence.
        times = self._times_after(time.astimezone(self._zone))
        return next(due.astimezone(UTC) for due in times if due > time)


def timetable_of(schedule: str | timedelta | float, zone: str | tzinfo) -> Timetable:
    """Return the timetable for the arguments of `every`, or raise its errors."""
    zone = ZoneInfo(zone) if isinstance(zone, str) else zone
    if isinstance(schedule, str):
        return _Cron(NICKNAMES.get(schedule, schedule), zone)
    interval = schedule if isinstance(schedule, timedelta) else timedelta(seconds=schedule)
    return _Interval(interval, zone)

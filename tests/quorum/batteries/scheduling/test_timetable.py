"""Due times of intervals and cron expressions, also when summer time begins and ends."""

from datetime import UTC, datetime, timedelta

import pytest

from quorum.batteries._scheduling.timetable import timetable_of


def due_times(schedule, start, count):
    timetable, time, found = timetable_of(schedule, "Europe/Berlin"), start, []
    for _ in range(count):
        time = timetable.first_after(time)
        assert (
            time
            == timetable.last_at_or_before(time)
            == timetable.last_at_or_before(time + timedelta(0, 59))
        )
        found.append(f"{timetable.local(time):%d %H:%M%z}")
    return found


SPRING = datetime(2027, 3, 27, 23, 45, tzinfo=UTC)
AUTUMN = datetime(2027, 10, 30, 23, 45, tzinfo=UTC)


def test_a_nightly_job_runs_once_at_both_daylight_saving_transitions():
    """02:30 is missing in spring, and occurs twice in autumn."""
    assert ["28 03:00+0200", "29 02:30+0200"] == due_times("30 2 * * *", SPRING, 2)
    assert ["31 02:30+0200", "01 02:30+0100"] == due_times("30 2 * * *", AUTUMN, 2)


def test_a_daily_job_runs_on_a_day_that_has_no_midnight():
    """Summer time begins at midnight in Chile. `@daily` is crontab's name for `0 0 * * *`."""
    timetable = timetable_of("@daily", "America/Santiago")
    first = timetable.first_after(datetime(2022, 9, 10, 12, tzinfo=UTC))
    both = first, timetable.first_after(first)
    assert ["11 01:00", "12 00:00"] == [f"{timetable.local(due):%d %H:%M}" for due in both]


def test_a_worker_that_starts_in_the_repeated_hour_waits_for_the_next_night():
    """It is 02:10 for the second time, and the job ran at the first 02:30."""
    assert ["01 02:30+0100"] == due_times("30 2 * * *", AUTUMN + timedelta(minutes=85), 1)


@pytest.mark.parametrize("schedule", ["0 * * * *", timedelta(hours=1), 3600])
def test_an_hourly_job_runs_in_each_hour_that_passes(schedule):
    """An interval is due on the hour, too."""
    assert ["28 01:00+0100", "28 03:00+0200"] == due_times(schedule, SPRING, 2)
    assert ["31 02:00+0200", "31 02:00+0100", "31 03:00+0100"] == due_times(schedule, AUTUMN, 3)


def test_both_occurrences_of_an_hour_are_different_idempotency_keys():
    """Python finds them equal if they have the same `ZoneInfo`."""
    timetable = timetable_of("0 * * * *", "Europe/Berlin")
    first = timetable.first_after(AUTUMN)
    assert timetable.local(first) != timetable.local(timetable.first_after(first))


@pytest.mark.parametrize("schedule", ["0 4 * *", "daily", "0 4 30 2 *", 0, -1.0])
def test_a_schedule_that_is_never_due_is_refused(schedule):
    """The program fails at its start, not in the night."""
    with pytest.raises(ValueError, match=r"cron expression|above 0"):
        timetable_of(schedule, UTC)

"""Tests of quorumkit._tasks.outage."""

from quorumkit._tasks.outage import REASONS_MAX, REMINDER_SECONDS, Outage


def test_outage_logging_is_rate_limited_and_reports_recovery():
    """The next outage is logged at once again."""
    outage = Outage()
    logged = [now for now in range(1000) if outage.failed("refused", now)]
    assert logged == list(range(0, 1000, int(REMINDER_SECONDS)))
    assert [outage.ended(), outage.ended()] == [True, False]
    assert outage.failed("refused", 1000)


def test_reasons_that_never_repeat_do_not_fill_the_log():
    """Some errors contain a time or a port number."""
    outage = Outage()
    assert sum(outage.failed(f"waited {now} s", now) for now in range(100)) == REASONS_MAX


def test_an_outage_within_the_grace_period_is_not_logged():
    """An election is no reason for a warning."""
    outage = Outage(patience=5)
    assert not any(outage.failed("no leader", now) for now in range(5))
    assert not outage.ended()
    assert [outage.failed("no leader", now) for now in (100, 105)] == [False, True]

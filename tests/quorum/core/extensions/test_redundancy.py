"""quorum._core.extensions.redundancy: the leader says when a failure would stop the cluster."""

from __future__ import annotations

import pytest

from quorum._config import Config, tuned
from quorum._core.effects import Report
from quorum._core.events import StateDiscarded
from quorum._core.extensions.redundancy import REVIEW_SECONDS


def reports(group, event):
    return [report.text for report in group.effects("a", Report) if report.event == event]


def without_c(sender, to, _):
    return "c" not in (sender, to)


@pytest.mark.parametrize(
    ("missed", "network", "reason"),
    [
        (1, without_c, "it does not answer"),
        (200, None, "it needs a snapshot"),
    ],
)
def test_a_member_that_does_not_catch_up_is_reported_once(make_group, missed, network, reason):
    """The report has the reason, and a second one follows when the member has caught up."""
    group = make_group(config=tuned(Config(), snapshot_entries=100, tail_entries=10))
    group.elect("a")
    group.propose("a", *[b"x"] * missed)
    group.advance_time(1.0, without_c)

    group.advance_time(4 * REVIEW_SECONDS, network)
    (text,) = reports(group, "member_behind")
    assert "c does not catch up" in text
    assert reason in text

    group.send_snapshots()
    group.advance_time(2 * REVIEW_SECONDS)
    assert ["finds that c has caught up"] == reports(group, "member_caught_up")


def test_members_that_apply_slowly_are_not_reported_as_down(make_group):
    """They drop the entries of the leader's probes, but still answer them."""
    group = make_group(config=tuned(Config(), unapplied_bytes_max=100))
    group.elect("a")
    for name in "cb":
        group.stuck_machines.add(name)
        for _ in range(2):
            group.propose("a", bytes(1000))
            group.advance_time(2 * REVIEW_SECONDS)

    (text,) = reports(group, "member_behind")
    assert "its state machine is too slow" in text
    assert () == group.nodes["a"].statistics().silent


def test_a_member_with_the_log_but_without_the_state_is_reported(make_group):
    """Its snapshot does not arrive."""
    group = make_group()
    group.elect("a")
    group.step("c", StateDiscarded())
    group.advance_time(3 * REVIEW_SECONDS)

    (text,) = reports(group, "member_behind")
    assert "cannot compute the state" in text


def test_short_outages_under_writes_are_not_reported(make_group):
    """A rolling restart is no reason for a warning."""
    group = make_group()
    group.elect("a")
    for _ in range(4):
        group.propose("a", b"x")
        group.advance_time(0.8 * REVIEW_SECONDS, without_c)
        group.advance_time(0.5)

    assert [] == reports(group, "member_behind")


@pytest.mark.parametrize(("names", "warnings"), [("a", 0), ("ab", 1), ("abc", 0)])
def test_two_voters_get_one_warning(make_group, names, warnings):
    """They fail more often than one."""
    group = make_group(names)
    group.elect("a")
    group.advance_time(3 * REVIEW_SECONDS)

    assert warnings == len(reports(group, "two_voters"))

"""Tests of the autopilot's rules, individually and on random clusters."""

from __future__ import annotations

import pytest
from attrs import evolve
from hypothesis import event, given
from hypothesis import strategies as st

from catalog._cluster.autopilot import (
    GossipStatus,
    HealthTracker,
    ServerState,
    decide,
    without,
)
from catalog._cluster.config.autopilot import AutopilotConfig
from catalog.limits import SERVERS_MAX
from quorum.lowlevel import Members

RULES = AutopilotConfig()
WELL = ServerState(GossipStatus.ALIVE, healthy=True, stable=100.0)
YOUNG = ServerState(GossipStatus.ALIVE, healthy=True, stable=9.9)
ILL = ServerState(GossipStatus.ALIVE)
SILENT = ServerState(GossipStatus.ALIVE, silent=True)
LOST = ServerState(GossipStatus.LOST, silent=True)
DEAD = evolve(LOST, seconds_since_contact=86400.0)
LEFT = ServerState(GossipStatus.LEFT)
UNKNOWN = ServerState(GossipStatus.UNKNOWN)


def members(voters, learners=""):
    """A configuration of servers with names of one letter."""
    return Members(voters=list(voters), learners=list(learners))


def decided(before, seen, *, rules=RULES):
    """Return the voters and learners that the leader `a` decides on, if anything changes."""
    decision = decide(before, seen, rules)
    if decision is None:
        return None
    after, why = decision
    assert why
    return "".join(after.voters), "".join(after.learners)


THREE = {"a": WELL, "b": WELL, "c": WELL}
FIVE = {**THREE, "d": WELL, "e": WELL}


@pytest.mark.parametrize(
    ("voters", "learners", "seen", "after"),
    [
        ("abc", "", THREE, None),
        # Servers that join.
        ("abc", "", {**THREE, "d": YOUNG}, ("abc", "d")),
        ("abc", "", {**THREE, "d": LOST}, None),
        ("abc", "", {**THREE, "d": LEFT}, None),
        ("abc", "d", {**THREE, "d": YOUNG}, None),
        ("abc", "d", {**THREE, "d": ILL}, None),
        ("abc", "d", {**THREE, "d": WELL}, ("abcd", "")),
        # Servers that leave: at once, while a majority of the rest is healthy.
        ("abc", "", {**THREE, "b": LEFT}, ("ac", "")),
        ("abc", "", {"a": WELL, "b": LEFT, "c": LOST}, None),
        ("abc", "", {**THREE, "a": LEFT}, ("bc", "")),
        ("abc", "", {"a": WELL, "b": LEFT, "c": LEFT}, ("a", "")),
        ("abc", "", {"a": LEFT, "b": LEFT, "c": LEFT}, None),
        ("abc", "d", {**THREE, "d": LEFT}, ("abc", "")),
        # Voters that are lost: only in exchange for a new one.
        ("abc", "", {**THREE, "c": LOST}, None),
        ("abcd", "", {**THREE, "c": LOST, "d": WELL}, None),
        ("abcde", "", {**FIVE, "d": LOST, "e": LOST}, None),
        ("abc", "d", {**THREE, "c": LOST, "d": YOUNG}, None),
        ("abc", "d", {**THREE, "c": LOST, "d": WELL}, ("abd", "")),
        ("abc", "d", {**THREE, "c": SILENT, "d": WELL}, ("abd", "")),
        ("abc", "d", {**THREE, "c": ILL, "d": WELL}, ("abcd", "")),
        ("abcde", "f", {**FIVE, "d": SILENT, "e": LOST, "f": WELL}, ("abcdf", "")),
        ("abc", "d", {**THREE, "d": LOST}, ("abc", "")),
        ("abc", "d", {**THREE, "d": UNKNOWN}, ("abc", "")),
        # A voter that is not silent yet may be lost, and one that was exchanged does not return.
        ("abc", "d", {**THREE, "c": evolve(ILL, seconds_since_contact=100.1), "d": WELL}, None),
        (
            "abc",
            "d",
            {**THREE, "c": evolve(SILENT, seconds_since_contact=100.1), "d": WELL},
            ("abd", ""),
        ),
        ("abd", "", {**THREE, "c": evolve(ILL, is_responsive=False), "d": WELL}, None),
        # Not while too few of the rest are healthy.
        ("abcde", "f", {**FIVE, "b": ILL, "c": ILL, "d": ILL, "e": LOST, "f": WELL}, None),
    ],
)
def test_autopilot_makes_one_safe_membership_change_at_a_time(voters, learners, seen, after):
    """The leader is a."""
    assert after == decided(members(voters, learners), seen)


@pytest.mark.parametrize("voters_min", [0, 3, 5])
def test_dead_voters_are_not_removed_without_a_replacement(voters_min):
    """Not even after a day, when gossip has forgotten one of them."""
    seen = FIVE | {"d": DEAD, "e": evolve(DEAD, status=GossipStatus.UNKNOWN)}

    assert decided(members("abcde"), seen, rules=AutopilotConfig(voters_min=voters_min)) is None


def test_nothing_is_decided_while_a_change_is_under_way():
    """A joint configuration ends by itself."""
    joint = evolve(members("ab"), outgoing=list("abc"))

    assert decide(joint, {**THREE, "d": YOUNG}, RULES) is None


def test_removal_of_failed_servers_can_be_disabled_and_limited():
    """Servers that leave are removed in any case."""
    four = {**THREE, "c": LOST, "d": WELL}

    for rules in (AutopilotConfig(remove_lost=False), AutopilotConfig(voters_min=4)):
        assert ("abcd", "") == decided(members("abc", "d"), four, rules=rules)
    assert decided(members("abcd"), {**four, "c": LEFT}, rules=AutopilotConfig(remove_lost=False))


def test_a_server_that_lacks_a_feature_is_neither_added_nor_promoted():
    """It could not apply the log."""
    seen = {**THREE, "d": evolve(WELL, is_missing_commands=True)}

    assert decided(members("abc"), seen) is None
    assert decided(members("abc", "d"), seen) is None


def test_voters_are_bounded():
    """Further servers stay learners."""
    names = "abcdefghi"
    assert SERVERS_MAX == len(names)
    seen = {**dict.fromkeys(names, WELL), "z": WELL}

    assert decided(members(names, "z"), seen) is None
    assert ("abcdefghz", "") == decided(members(names, "z"), {**seen, "i": LOST})


SEEN = st.sampled_from([WELL, YOUNG, ILL, LOST, SILENT, LEFT, UNKNOWN])


@given(st.dictionaries(st.sampled_from("bcdefg"), SEEN), st.data())
def test_no_decision_loses_a_healthy_majority(seen, data):
    """Repeated decisions also reach a fixed point."""
    seen = {**dict.fromkeys("bcdefg", UNKNOWN), **seen, "a": WELL}
    voters = {"a", *data.draw(st.sets(st.sampled_from("bcdefg")))}
    learners = data.draw(st.sets(st.sampled_from("bcdefg"))) - voters
    now = Members(voters=list(voters), learners=list(learners))
    changes = 0
    while (decision := decide(now, seen, RULES)) is not None:
        after, _ = decision
        gone = set(now.voters) - set(after.voters)
        new = set(after.voters) - set(now.voters)
        assert len(gone) <= 1 or not new
        assert len(new) <= 1
        assert new or all(seen[name] is LEFT for name in gone)
        assert "a" in after.voters
        if gone:
            assert 2 * sum(seen[name].healthy for name in after.voters) > len(after.voters)
        now, changes = after, changes + 1
        assert changes <= 12
    event(f"{changes} changes")


def test_stabilization_time_restarts_after_each_health_failure():
    """One unhealthy measurement restarts it, and unmeasured servers are forgotten."""
    record = HealthTracker()
    record.note({"b": True}, now=1.0)
    record.note({"b": True}, now=5.0)
    assert 6.0 == record.stable("b", now=7.0)
    record.note({"b": False}, now=7.0)
    assert (0.0, 7.0) == (record.stable("b", now=8.0), record.since("b"))
    record.note({"b": True}, now=9.0)
    assert 1.0 == record.stable("b", now=10.0)
    record.note({}, now=11.0)
    assert record.since("b") is None


def test_a_server_can_be_removed_as_voter_or_as_learner():
    """Both voters and learners can be removed."""
    assert members("ac") == without(members("abc"), "b")
    assert members("abc") == without(members("abc", "d"), "d")

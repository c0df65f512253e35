"""Spin finds no violation in `raft.pml` within these bounds, and finds one for each broken rule.

Terms count from 0, whose leader is given, so `TERMS` is the number of elections. `INDEXES` is the
length of the longest log. `check.pml` explains the other options.
"""

import pytest

from tests.specification.spin import needs_spin, search

pytestmark = [pytest.mark.long, needs_spin]

BOUNDS = {
    "two elections": "TERMS=2 INDEXES=2",
    "leases": "TERMS=1 INDEXES=2 LEASES",
    "a replaced disk": "TERMS=1 INDEXES=2 REPLACE NO_CRASH",
    "a joint change": "TERMS=1 INDEXES=2 JOINT=13 NO_CRASH",
}

BROKEN_RULES = {
    "LEADER_DURABLE": ("TERMS=1 INDEXES=2", "Leader Completeness"),
    "MAJORITY": ("TERMS=1 INDEXES=2 REPLACE", "Leader Completeness"),
    "OFFER_NAMES_DISK": ("TERMS=1 INDEXES=2 REPLACE", "Leader Completeness"),
    "MATCH": ("TERMS=1 INDEXES=2", "State Machine Safety"),
    "FOLLOWER_DURABLE": ("TERMS=1 INDEXES=2", "Leader Completeness"),
    "SAME_TERM": ("TERMS=3 INDEXES=2 NO_CRASH", "Leader Completeness"),
    "BOUND": ("TERMS=0 INDEXES=1", "Reads are current"),
    "NO_LEASE": ("TERMS=0 INDEXES=2 LEASES", "Lease reads are current"),
    "TWO_STEPS": ("TERMS=1 INDEXES=2 REPLACE", "Leader Completeness"),
    "VOTE_NAMES_DISK": ("TERMS=1 INDEXES=1 REPLACE", "Election Safety"),
}


@pytest.mark.parametrize("bounds", BOUNDS)
def test_the_rules_are_safe_in_every_order(bounds, tmp_path):
    violated, report = search(BOUNDS[bounds], tmp_path)
    print(report)

    assert "" == violated, report


@pytest.mark.parametrize("rule", BROKEN_RULES)
def test_a_broken_rule_has_a_counter_example(rule, tmp_path):
    """`pytest -rP` shows its steps."""
    bounds, expected = BROKEN_RULES[rule]
    violated, report = search(f"{bounds} BREAK={rule}", tmp_path)
    print(report)

    assert expected == violated

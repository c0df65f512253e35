"""Tests of the decision whether a token may do something."""

from sys import getrefcount

import pytest
from hypothesis import given
from hypothesis.strategies import booleans, builds, just, lists, sampled_from, text, tuples

from catalog._cluster.callers import Access
from catalog._registry.access.permissions import PRECEDENCE, Permissions
from catalog._registry.access.rules import Rule


def permissions(*rules: Rule, default: Access = Access.DENY) -> Permissions:
    return Permissions([("p", rules)], default)


def test_the_longest_match_decides():
    """A `deny` higher up does not stop a `write` further down, and the other way round."""
    allowed = permissions(
        Rule("key", Access.DENY, "a/", prefix=True),
        Rule("key", Access.WRITE, "a/b/", prefix=True),
        Rule("key", Access.READ, "a/b/c"),
    )

    assert not allowed.decide("key", Access.READ, "a/x").allowed
    assert allowed.decide("key", Access.WRITE, "a/b/x").allowed
    assert not allowed.decide("key", Access.WRITE, "a/b/c").allowed


def test_the_default_never_grants_access_to_tokens():
    """They, and snapshots that contain them, need a rule in any case."""
    allowed = permissions(default=Access.WRITE)

    assert allowed.decide("operator", Access.WRITE).allowed
    assert not allowed.decide("acl", Access.READ).allowed


def test_a_decision_about_a_prefix_covers_every_rule_below_it():
    """Deleting a tree must not delete a key in it that is denied."""
    allowed = permissions(
        Rule("key", Access.WRITE, "", prefix=True), Rule("key", Access.READ, "a/b")
    )

    assert allowed.decide_below("key", Access.WRITE, "b/").allowed
    assert not allowed.decide_below("key", Access.WRITE, "a/").allowed


def test_a_rule_for_one_name_does_not_cover_longer_names():
    """Write access to the key "a" must not delete the tree "a"."""
    allowed = permissions(Rule("key", Access.WRITE, "a"))
    assert not allowed.decide_below("key", Access.WRITE, "a").allowed


def test_a_decision_names_its_rule_and_policy():
    """This lets operators find out why a request was denied."""
    decision = permissions(Rule("key", Access.READ, "a", prefix=True)).decide(
        "key", Access.WRITE, "ab"
    )

    assert 'denied by key_prefix "a" { policy = "read" } of policy \'p\'' == str(decision)


NAMES = text("ab", max_size=3)
RULES = builds(Rule, just("key"), sampled_from(Access), NAMES, booleans())


@given(lists(tuples(NAMES, lists(RULES, max_size=4)), max_size=4), NAMES, sampled_from(Access))
def test_decisions_agree_with_a_plain_search(policies, name, wanted):
    """The tables that make it fast change nothing."""
    rules = [rule for _, some in policies for rule in some]
    matching = [rule for rule in rules if not rule.prefix and rule.name == name] or [
        rule for rule in rules if rule.prefix and name.startswith(rule.name)
    ]
    longest = max((len(rule.name) for rule in matching), default=0)
    best = [rule.access for rule in matching if len(rule.name) == longest]
    access = min(best, key=PRECEDENCE.index, default=Access.DENY)

    decision = Permissions(policies, Access.DENY).decide("key", wanted, name)

    assert access.includes(wanted) == decision.allowed


@pytest.mark.parametrize(
    ("rule", "whole", "one_name", "other_feature"),
    [
        (Rule("feature", Access.WRITE, "gpus"), True, True, False),
        (Rule("feature", Access.WRITE, "gpus/w1"), False, True, False),
        (Rule("feature", Access.WRITE, "gpus/w", prefix=True), False, True, False),
        (Rule("feature", Access.WRITE, "gpu", prefix=True), True, True, True),
        (Rule("feature", Access.READ, "gpus"), False, False, False),
        (Rule("key", Access.WRITE, prefix=True), False, False, False),
    ],
)
def test_a_rule_covers_a_feature_or_names_in_it(rule, whole, one_name, other_feature):
    """A rule about `gpus` does not cover the feature `gpus2`."""
    permissions = Permissions([("policy", [rule])], Access.DENY)

    assert permissions.allows("feature", Access.WRITE, "gpus") is whole
    assert permissions.allows("gpus", Access.WRITE) is whole
    assert permissions.allows("gpus", Access.WRITE, "w1") is one_name
    assert permissions.allows("feature", Access.WRITE, "gpus2") is other_feature


def test_long_names_are_not_cached():
    """Callers choose them, and even those who are denied must not fill a server's memory."""
    allowed, name = permissions(Rule("key", Access.READ, "k", prefix=True)), "k" * 5000
    references = getrefcount(name)

    assert allowed.allows("key", Access.READ, name)
    assert references == getrefcount(name)

"""Each server learns the schemas of the members that run another release."""

from __future__ import annotations


def run_releases(group, releases):
    """Give each server the release with its digit, and return what each knows of the others."""
    for node, digit in zip(group.nodes.values(), releases, strict=True):
        state = node._state
        state.machine_release = state.comparison.code = int(digit)
        state.machine_schemas = digit.encode()
    group.advance_time(3 * group.config.election_timeout)
    return [node.member_schemas for node in group.nodes.values()]


def test_schemas_are_known_for_as_long_as_releases_differ(make_group):
    """The leader stands for all members that have its release."""
    group = make_group("abc")
    group.elect("a")
    assert [{}, {}, {}] == run_releases(group, "222")
    assert [{"c": b"1"}, {"c": b"1"}, {"a": b"2"}] == run_releases(group, "221")
    assert [{}, {}, {}] == run_releases(group, "222")

"""How a server judges its state by the digests of the others."""

from __future__ import annotations

from quorum._core.events import Digested
from quorum._core.extensions.comparison import OWN_DIGESTS_MAX
from quorum._core.messages import Digest
from quorum._core.state import Difference


def compare(group, index, states, formats=None):
    """Give each server the digest with its letter, and return the differences that they find."""
    for name, state in zip(group.nodes, states, strict=True):
        if state != "-":
            digest = Digest(index, state.encode() * 16, format=(formats or {}).get(name, 0))
            group.step(name, Digested(digest))
    group.pass_time(1.0)
    found = {name: node.statistics().difference for name, node in group.nodes.items()}
    return {name: each for name, each in found.items() if each}


def elected(make_group, names):
    group = make_group(names)
    group.elect("a")
    return group


def test_the_range_begins_after_the_last_agreement(make_group):
    """It stays the same while the states go on differing."""
    group = elected(make_group, "abcde")
    assert {} == compare(group, 10, "xxxxx")
    expected = dict.fromkeys("de", Difference(11, 20, ("a", "b", "c"), outvoted=True))

    assert expected == compare(group, 20, "xxxyz")
    assert expected == compare(group, 30, "xxxyy")


def test_an_outvoted_server_has_no_say(make_group):
    """Two servers with the same edit cannot outvote the leader, one after the other."""
    group = elected(make_group, "abc")
    for node, code in zip(group.nodes.values(), (1, 2, 2), strict=True):
        node._state.comparison.code = code
    compare(group, 10, "xxy")
    group.pass_time(2 * group.config.election_timeout)
    assert ["b", "c"] == list(compare(group, 20, "xyy"))


def test_the_leader_wins_no_tie_beside_an_outvoted_server(make_group):
    """All run the same code, so nothing shows which of the two is right."""
    group = elected(make_group, "abc")
    compare(group, 10, "xxy")
    found = compare(group, 20, "zxy")
    assert [False, False, True] == [each.outvoted for each in found.values()]


def test_only_digests_of_one_index_and_format_are_compared(make_group):
    """Servers may skip indexes, and releases may encode one state differently."""
    group = elected(make_group, "abc")
    assert {} == compare(group, 10, "xx-")
    assert {} == compare(group, 11, "--y")
    assert {} == compare(group, 20, "xxy", {"c": 1})


def test_a_server_keeps_a_limited_number_of_digests(make_group):
    """The oldest ones go."""
    group = elected(make_group, "abc")
    group.step("b", *(Digested(Digest(index, bytes(16))) for index in range(OWN_DIGESTS_MAX + 5)))
    assert 5 == min(group.nodes["b"]._state.comparison.own)


def test_a_skipped_digest_does_not_make_the_equal_servers_doubt_their_majority(make_group):
    """A busy server skips indexes, at which only the outvoted one is left to compare with."""
    group = elected(make_group, "abc")
    compare(group, 10, "xxy")
    compare(group, 20, "x-y")
    group.pass_time(10 * group.config.election_timeout)
    assert ["c"] == list(compare(group, 21, "---"))

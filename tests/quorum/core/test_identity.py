"""quorum.core.identity: whose votes and acknowledgements count."""

from __future__ import annotations

from itertools import count

import pytest

from quorum.core.effects import Refuse, Role
from quorum.core.messages import Members, NodeId

MEMBERS = Members(voters=("a", "b", "c"))


@pytest.fixture
def group(make_group):
    """A group of three servers, each with a disk of its own, in which "a" leads."""
    group = make_group("")
    for name in MEMBERS.voters:
        group.add(name, MEMBERS, server_id=f"{name}1")
    group.elect("a")
    return group


NUMBERS = count(2)


def wipe(group, name: NodeId) -> None:
    """Restart a server under its name with an empty disk."""
    group.applied[name] = []
    group.add(name, MEMBERS, server_id=f"{name}{next(NUMBERS)}")


def without(*names: NodeId):
    """Lose all messages from and to these servers."""
    return lambda sender, to, _: not {sender, to} & {*names}


def configured(group, name: NodeId) -> dict[NodeId, str]:
    return dict(group.nodes[name].statistics().members.server_ids)


def test_a_bootstrap_gives_the_cluster_an_id_and_names_all_disks(group):
    """All servers agree on both."""
    clusters = {node.identity.cluster_id for node in group.nodes.values()}
    assert len(clusters) == 1
    assert clusters != {""}
    assert configured(group, "c") == {"a": "a1", "b": "b1", "c": "c1"}


def test_a_bootstrap_needs_a_majority_and_adds_the_others_when_they_answer(make_group):
    """A server that is down does not prevent it."""
    group = make_group("")
    for name in "ab":
        group.add(name, MEMBERS, server_id=f"{name}1")
    group.pass_time(5.0)
    assert configured(group, "a") == {"a": "a1", "b": "b1"}

    group.add("c", MEMBERS, server_id="c1")
    group.pass_time(5.0)
    assert configured(group, "a") == {"a": "a1", "b": "b1", "c": "c1"}


def test_commands_are_refused_until_the_bootstrap_is_committed(make_group):
    """So a log that has commands proves that there was a bootstrap."""
    group = make_group("")
    for name in MEMBERS.voters:
        group.add(name, MEMBERS, server_id=f"{name}1")

    def no_entries(sender, to, message):
        return not getattr(message, "entries", ())

    group.pass_time(3.0, no_entries)
    leader = group.leader()
    group.propose(leader, b"x")
    (refusal,) = group.effects(leader, Refuse)
    assert refusal.tag == group.tag
    assert group.nodes[leader].identity.cluster_id == ""


def test_a_server_with_an_empty_disk_rejoins_under_its_name(group):
    """It receives the whole log and its new disk counts, without disrupting the others."""
    group.propose("a", b"x")
    group.settle()
    term = group.nodes["a"].statistics().term

    wipe(group, "c")
    group.pass_time(3.0)

    assert group.applied["c"] == [b"x"]
    assert configured(group, "a")["c"] == group.nodes["c"].identity.server_id
    assert group.nodes["a"].statistics().role is Role.LEADER
    assert group.nodes["a"].statistics().term == term


def test_a_server_with_an_empty_disk_elects_no_leader_that_lacks_a_committed_entry(group):
    """Entry x is on a and b. The disk of b is lost, then a is cut off: c must not lead."""
    group.propose("a", b"x")
    group.settle(without("c"))
    assert group.applied["a"] == [b"x"]

    wipe(group, "b")
    group.pass_time(3.0, without("a"))
    assert group.nodes["b"].statistics().role is not Role.LEADER
    assert group.nodes["c"].statistics().role is not Role.LEADER

    group.pass_time(5.0)
    assert group.applied["b"] == group.applied["c"] == [b"x"]

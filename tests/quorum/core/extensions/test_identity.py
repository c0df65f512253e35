"""quorum._core.extensions.identity: whose votes and acknowledgements count."""

from __future__ import annotations

from itertools import count

import pytest
from attrs import evolve

from quorum._config import tuned
from quorum._core.effects import Refusal, Refuse, Report, Role
from quorum._core.events import ChunkReceived, MembersProposed, Received, SnapshotArrived
from quorum._core.messages import (
    AppendEntries,
    ForwardReply,
    Identity,
    Members,
    NodeId,
    RequestVote,
)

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


def test_a_bootstrap_records_the_cluster_id_and_all_server_ids(group):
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
    group.advance_time(5.0)
    assert configured(group, "a") == {"a": "a1", "b": "b1"}

    group.add("c", MEMBERS, server_id="c1")
    group.advance_time(5.0)
    assert configured(group, "a") == {"a": "a1", "b": "b1", "c": "c1"}


def test_commands_are_refused_until_the_bootstrap_is_committed(make_group):
    """A log with commands thus proves that the bootstrap was committed."""
    group = make_group("")
    for name in MEMBERS.voters:
        group.add(name, MEMBERS, server_id=f"{name}1")

    def no_entries(sender, to, message):
        return not getattr(message, "entries", ())

    group.advance_time(3.0, no_entries)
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
    group.advance_time(3.0)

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
    group.advance_time(3.0, without("a"))
    assert group.nodes["b"].statistics().role is not Role.LEADER
    assert group.nodes["c"].statistics().role is not Role.LEADER

    group.advance_time(5.0)
    assert group.applied["b"] == group.applied["c"] == [b"x"]


def reports(group, name):
    return {report.event: report.text for report in group.effects(name, Report)}


def test_an_empty_disk_replaces_the_lost_one_only_when_it_has_caught_up(group):
    """Until then it is like a learner."""
    wipe(group, "c")
    group.advance_time(3.0, lambda _s, _to, message: not getattr(message, "entries", ()))

    assert configured(group, "a")["c"] == "c1"
    assert "rejoining" in reports(group, "c")


def test_a_disk_that_is_needed_for_a_majority_stays_in_the_configuration(make_group):
    """One of two servers was started without its volume. With the volume the cluster goes on."""
    group, members = make_group(""), Members(voters=("a", "b"))
    group.config = tuned(group.config, check_quorum=False)
    for name in "ab":
        original = group.add(name, members, server_id=f"{name}1")
    group.elect("a")
    group.add("b", members, server_id="b2")
    group.advance_time(3.0)

    group.nodes["b"] = original
    group.advance_time(3.0)
    group.propose(group.leader(), b"x")
    group.settle()
    assert group.applied[group.leader()] == [b"x"]


def test_a_change_that_depends_on_a_lost_disk_is_refused(group):
    """It could never be committed, and no further change could undo it."""
    wipe(group, "c")
    group.advance_time(3.0, lambda _s, _to, message: not getattr(message, "entries", ()))

    (refusal,) = group.step("a", MembersProposed(99, Members(voters=("a", "c"))))
    assert refusal.reason is Refusal.NO_MAJORITY


def test_a_leader_is_elected_while_the_disks_of_new_voters_are_unknown(group):
    """The simulator found a cluster without a leader for ever (seeds 8, 86 and 150)."""
    group.step("a", MembersProposed(99, Members(voters=("a", "d", "e"))))
    group.advance_time(3.0)
    assert group.leader() is None

    for name in "de":
        group.add(name, Members(), server_id=f"{name}1")
    group.advance_time(5.0)
    assert configured(group, group.leader()) == {"a": "a1", "d": "d1", "e": "e1"}


def test_a_vote_is_not_repeated_if_the_candidates_server_id_changed(group):
    """Both disks could lead the same term."""
    request = RequestVote(9, 99, 8, disrupt=True)
    identity = group.nodes["c"].identity
    for server_id in ("c1", "c1", "c2"):
        group.step("b", Received("c", request, evolve(identity, server_id=server_id)))

    assert [message.granted for _, _, message in group.in_flight] == [True, True, False]


def test_a_server_of_another_cluster_is_ignored_with_both_ids(group, run):
    """This holds even while it is still bootstrapping that cluster."""
    before = group.nodes["b"].statistics()
    entries = run(before.last_index + 1, before.term, b"foreign")
    message = AppendEntries(before.term, before.last_index, before.last_term, 99, 1, entries)
    for origin in (Identity("a9", "other"), Identity("a9", proposed_id="other"), Identity("a9")):
        group.step("b", Received("a", message, origin))

    assert group.nodes["b"].statistics() == before
    assert f"other; its own ID is {before.cluster_id}" in reports(group, "b")["other_cluster"]


def test_the_log_of_an_unfinished_bootstrap_is_discarded(make_group):
    """Its first entry has the same index and term as that of the bootstrapped cluster."""
    first, second = make_group(""), make_group("")
    for name in MEMBERS.voters:
        first.add(name, MEMBERS, server_id=f"{name}1")
        second.add(name, MEMBERS, server_id=f"{name}2")
    while not all(node.identity.proposed_id for node in first.nodes.values()):
        first.advance_time(0.01, lambda _s, _to, message: not getattr(message, "match", 0))
    name = next(name for name in MEMBERS.voters if name != first.leader())
    second.advance_time(3.0, without(name))
    assert second.nodes[second.leader()].statistics().last_term == 1

    second.nodes[name] = first.nodes[name]
    second.propose(second.leader(), b"x")
    second.advance_time(3.0)
    assert second.applied[name] == [b"x"]
    assert len({node._state.log.slice(1, 2).payloads for node in second.nodes.values()}) == 1


def test_empty_servers_that_hear_of_their_cluster_do_not_bootstrap_another(group):
    """Two of three disks are lost: the operator decides what happens to the data on the third."""
    wipe(group, "b")
    wipe(group, "c")
    group.advance_time(
        5.0, lambda sender, _to, message: sender != "a" or not getattr(message, "entries", ())
    )

    assert group.leader() is None


def test_a_disk_that_was_restored_from_a_copy_is_reported_and_catches_up(group):
    """It has its old server ID, so the leader must not insist on what it has acknowledged."""
    group.propose("a", b"x")
    group.advance_time(1.0)
    group.applied["c"] = []
    group.add("c", MEMBERS, server_id="c1")
    group.advance_time(1.0)

    assert group.applied["c"] == [b"x"]
    assert "restored from a copy" in reports(group, "a")["entries_lost"]


def test_an_empty_server_is_not_ready_with_a_snapshot_that_is_behind(group):
    """It learns the commit index also from the messages that it has to reject."""
    leader = group.nodes["a"]
    mark = leader._state.log.mark_at(leader.statistics().commit)
    group.propose("a", b"x")
    group.advance_time(0.2)
    wipe(group, "c")
    group.advance_time(0.2)

    group.step("c", SnapshotArrived("a", mark.term, 1, mark))
    assert not group.nodes["c"].statistics().caught_up


def test_a_message_without_an_identity_is_reported(make_group):
    """A driver that leaves it out would otherwise get a leader that refuses all commands."""
    group = make_group("")
    group.add("a", MEMBERS, server_id="a1")
    group.step("a", Received("b", RequestVote(1, 0, 0)))

    assert group.in_flight == []
    assert "pass it to `Received`" in reports(group, "a")["no_identity"]


def test_a_server_that_has_missed_the_replacement_of_two_disks_reports_no_loss(make_group):
    """Its configuration is outdated, and a recovery of its data would lose writes."""
    group, members = make_group(""), Members(voters=tuple("abcde"))
    for name in members.voters:
        group.add(name, members, server_id=f"{name}1")
    group.elect("a")
    for name in "bcd":
        group.add(name, members, server_id=f"{name}2")
        group.advance_time(3.0, without("e"))

    group.advance_time(3.0, lambda _s, to, message: to != "e" or not hasattr(message, "entries"))
    assert group.nodes["e"].statistics().leader is None
    assert group.nodes["e"].statistics().lost == ()


def receive_chunks(group, names, peer: NodeId, only=None) -> None:
    """Let five seconds pass, in which large messages of these servers keep arriving at `peer`."""
    for _ in range(50):
        group.advance_time(0.1, only)
        for name in names:
            group.step(name, ChunkReceived(peer, group.nodes[peer].identity.server_id))


def test_chunks_to_a_new_server_id_are_no_contact_with_the_old_one(group):
    """The leader waits for the old disk's silence, whatever arrives at the new one."""
    term = group.nodes["a"].statistics().term
    wipe(group, "c")
    group.propose("a", b"large")

    receive_chunks(group, "a", "c")

    assert group.applied["c"] == [b"large"]
    assert group.nodes["c"].statistics().vote_counts
    assert group.nodes["a"].statistics().term == term


def test_chunks_count_as_contact_if_the_server_id_matches(group):
    """Neither peer times out, although no whole message arrives."""
    for _ in range(50):
        group.advance_time(0.1, without("a"))
        group.step("a", ChunkReceived("b", "b1"))
        group.step("b", ChunkReceived("a", "a1"))

    assert group.leader() == group.nodes["b"].statistics().leader == "a"


def test_large_commands_for_a_replaced_leader_prevent_no_election(group):
    """The followers keep forwarding them to an empty server that has their leader's name."""
    wipe(group, "a")

    receive_chunks(group, "bc", "a")

    assert group.leader() in ("b", "c")


def test_large_commands_for_a_restarted_leader_prevent_no_election(group):
    """It has the same disk, but its refusals show that it no longer leads."""
    former = group.nodes["a"]
    refusal = ForwardReply(former.statistics().term, 1, None, Refusal.NOT_LEADER.name)
    for name in "bc":
        group.step(name, Received("a", refusal, former.identity))

    receive_chunks(group, "bc", "a", without("a"))

    assert group.leader() in ("b", "c")


def test_a_lost_disk_stays_in_the_configuration_while_another_voter_is_silent(make_group):
    """If that voter never answers again, only the return of the disk can revive the cluster."""
    group = make_group("")
    group.config = tuned(group.config, check_quorum=False)
    for name in MEMBERS.voters:
        group.add(name, MEMBERS, server_id=f"{name}1")
    group.elect("a")
    group.advance_time(1.0, without("b"))

    wipe(group, "c")
    group.advance_time(3.0, without("b"))
    assert configured(group, "a").get("c") == "c1"

    group.advance_time(3.0)
    assert configured(group, "a")["c"] == group.nodes["c"].identity.server_id

"""Among three voters, a follower commits an entry once it and the leader have both synced it."""

from __future__ import annotations

from attrs import evolve

from quorum import Config
from quorum.core import (
    Answer,
    AppendEntries,
    CommitOffer,
    Members,
    MembersProposed,
    ReadIndex,
    ReadRequested,
    Received,
    Refuse,
    RequestVote,
    SnapshotRequested,
    StateDiscarded,
)
from tests.quorum.core.conftest import Group

CONFIG = Config(forward=True)
WATCH, READ = 50, 100


def led_by_a(voters="abc", learners="", config=CONFIG):
    group, members = Group(config), Members(voters=tuple(voters), learners=tuple(learners))
    for name in members.everyone:
        group.add(name, members, server_id=f"disk-{name}")
    group.elect("a")
    group.advance_time(1.0)
    watch_at(group, *members.everyone)
    return group


def watch_at(group, *names, has_watches=True):
    for name in names:
        group.step(name, ReadRequested(WATCH, has_watches=has_watches))
    group.advance_time(CONFIG.heartbeat)


def only_to(name):
    return lambda _sender, to, _message: to == name


def without(name):
    return lambda sender, to, _message: name not in (sender, to)


def commit_of(group, name):
    return group.nodes[name].statistics().commit


def offered_to(group):
    return [to for _, to, message in group.in_flight if isinstance(message, CommitOffer)]


def outcomes(group, name, tag=READ):
    return [effect for effect in group.effects(name, Answer | Refuse) if effect.tag == tag]


def with_a_commit_that_only_b_knows():
    group = led_by_a()
    group.propose("a", b"x")
    group.settle(only_to("b"))
    assert {"a": [], "b": [b"x"], "c": []} == group.applied
    return group


def test_a_write_at_a_follower_takes_one_round_trip():
    group = led_by_a()
    group.propose("b", b"x")
    group.deliver()
    group.deliver()

    assert [b"x"] == group.applied["b"]


def test_only_a_follower_with_a_caller_or_a_watch_gets_an_offer():
    group = led_by_a()
    watch_at(group, "b", has_watches=False)
    group.propose("a", b"x")
    assert ["c"] == offered_to(group)

    watch_at(group, "c", has_watches=False)
    group.propose("a", b"y")
    assert [] == offered_to(group)

    group.settle()
    group.propose("b", b"z")
    group.deliver()
    assert ["b"] == offered_to(group)


def test_the_next_leader_has_what_only_a_follower_has_committed():
    for failed, survivor in ("ab", "ba"):
        group = with_a_commit_that_only_b_knows()
        del group.nodes[failed]
        group.advance_time(10.0)

        assert [b"x"] == group.applied[survivor] == group.applied["c"]


def test_a_commit_waits_for_both_disks():
    """An earlier entry is on both already."""
    for slow in "ab":
        group = led_by_a()
        group.slow_disks.add(slow)
        group.propose("a", b"x")
        group.settle(only_to("b"))
        first_write = group.writes[slow].pop()
        group.propose("a", b"y")
        group.settle(only_to("b"))
        second_write = group.writes[slow].pop()

        for write in (first_write, second_write):
            group.writes[slow].append(write)
            group.sync(slow)
            group.settle(only_to("b"))
            assert write.entries.last == commit_of(group, "b")


def test_only_a_voter_that_completes_a_majority_gets_an_offer():
    for voters, learners, expected in [("abc", "d", "bc"), ("abcd", "", ""), ("abcde", "", "")]:
        group = led_by_a(voters, learners)
        group.propose("a", b"x")

        assert list(expected) == offered_to(group)


def test_a_new_disk_gets_no_offer_before_its_vote_counts():
    group = led_by_a()
    group.add("c", Members(), server_id="new-disk")
    while not commit_of(group, "c"):
        group.advance_time(CONFIG.heartbeat)
    group.step("c", ReadRequested(WATCH, has_watches=True))
    group.deliver(lambda _sender, _to, message: isinstance(message, ReadIndex))
    assert ("c", "disk-c") in group.nodes["a"].statistics().members.server_ids

    group.propose("a", b"x")

    assert ["b"] == offered_to(group)


def test_an_offer_for_another_disk_is_ignored():
    group = led_by_a()
    group.propose("a", b"x")
    entries, offer = (message for _, to, message in group.in_flight if to == "b")
    group.in_flight = [("a", "b", entries), ("a", "b", evolve(offer, server_id="its-twin"))]
    group.deliver()

    assert [] == group.applied["b"]


def test_nothing_is_offered_while_the_members_change():
    group = led_by_a("abc", "d")
    group.step("a", MembersProposed(0, Members(voters=tuple("abd"))))
    group.propose("a", b"x")
    assert [] == offered_to(group)

    group.settle()
    group.propose("a", b"y")
    assert ["b", "d"] == offered_to(group)


def test_an_offer_does_not_commit_another_entry_at_its_index():
    group = led_by_a()
    group.propose("a", b"lost")
    group.in_flight.clear()
    index = group.nodes["a"].statistics().last_index
    offer = CommitOffer(group.nodes["a"].statistics().term + 1, index, "disk-a")

    group.step("a", Received("b", offer, group.nodes["b"].identity))

    assert [] == group.applied["a"]


def test_an_offer_ends_with_its_term():
    group = led_by_a()
    group.slow_disks.add("b")
    group.propose("a", b"x")
    group.settle(only_to("b"))
    request = RequestVote(group.nodes["b"].statistics().term + 1, 0, 0, disrupt=True)

    group.step("b", Received("c", request, group.nodes["c"].identity))
    group.sync("b")

    assert [] == group.applied["b"]


def test_a_read_at_any_server_sees_what_only_a_follower_has_committed():
    """The second read joins the round of the first, and the third reuses its result."""
    for reader in "ac":
        group = with_a_commit_that_only_b_knows()
        group.slow_disks.add("c")
        group.step(reader, ReadRequested(READ), ReadRequested(READ + 1))
        group.settle(without("b"))
        group.step(reader, ReadRequested(READ + 2, max_age=0.01))
        group.advance_time(CONFIG.heartbeat, without("b"))
        group.sync("c")
        group.advance_time(CONFIG.heartbeat, without("b"))

        for tag in range(READ, READ + 3):
            assert [Answer(tag, commit_of(group, "b"))] == outcomes(group, reader, tag)


def test_a_read_does_not_share_the_index_of_a_read_from_before_the_offer():
    group = led_by_a()
    group.step("a", ReadRequested(READ - 1))
    group.propose("a", b"x")
    group.settle(only_to("b"))

    group.step("a", ReadRequested(READ))
    group.advance_time(2 * CONFIG.heartbeat, without("b"))

    assert [Answer(READ, commit_of(group, "b"))] == outcomes(group, "a")


def test_a_read_does_not_wait_for_ever_for_offered_entries_that_are_lost():
    """The next leader's log is shorter, so nothing will be committed at the read's index."""
    for reader in "ac":
        group = led_by_a()
        group.propose("a", b"x", b"y", b"z")
        group.in_flight.clear()
        group.step(reader, ReadRequested(READ))
        group.settle(lambda _sender, _to, message: not isinstance(message, AppendEntries))
        while group.nodes[reader].statistics().leader == "a":
            group.advance_time(CONFIG.heartbeat, without("a"))
        assert [Refuse] == [type(outcome) for outcome in outcomes(group, reader)]

        group.advance_time(5.0, without("a"))
        group.elect("b")
        group.advance_time(1.0)
        group.step(reader, ReadRequested(READ + 1, max_age=60.0))
        group.settle()
        assert [Answer] == [type(outcome) for outcome in outcomes(group, reader, READ + 1)]


def test_a_read_is_refused_if_the_followers_answer_but_store_nothing():
    def only_heartbeats(_sender, _to, message):
        return not (isinstance(message, AppendEntries) and message.entries)

    group = led_by_a()
    group.propose("a", b"x")
    group.step("a", ReadRequested(READ))
    group.advance_time(CONFIG.disk_grace + 2 * CONFIG.heartbeat, only_heartbeats)

    assert "a" == group.leader()
    assert [Refuse] == [type(outcome) for outcome in outcomes(group, "a")]


def test_a_leader_forgets_the_offers_of_its_earlier_term():
    group = led_by_a()
    group.propose("a", *[b"lost"] * 10)
    group.advance_time(5.0, without("a"))
    group.advance_time(1.0)
    group.elect("a")

    group.step("a", ReadRequested(READ))
    group.settle()

    assert [Answer(READ, commit_of(group, "a"))] == outcomes(group, "a")


def test_a_follower_that_is_ahead_of_the_leader_gets_a_state_that_is_new_enough():
    group = with_a_commit_that_only_b_knows()
    group.step("a", SnapshotRequested())
    group.step("b", StateDiscarded())
    for _ in range(3):
        group.advance_time(1.0)
        group.send_snapshots()

    assert not group.nodes["b"].statistics().needs_state


def test_a_cluster_with_leases_makes_no_offers():
    """The leader would answer this read at once, and miss the follower's commit."""
    group = led_by_a(config=Config(read_lease=0.1))
    for name in "ab":  # the request of b would also ask for offers
        group.step(name, ReadRequested(READ - 1, lease=True))
    group.settle()
    group.propose("a", b"x")
    group.settle(only_to("b"))

    group.step("a", ReadRequested(READ, lease=True))

    assert [Answer(READ, commit_of(group, "b"))] == outcomes(group, "a")


def test_the_next_heartbeat_replaces_a_lost_offer():
    group = led_by_a()
    group.propose("b", b"x")
    group.settle(lambda _sender, _to, message: not isinstance(message, CommitOffer))
    group.advance_time(CONFIG.heartbeat)

    assert [b"x"] == group.applied["b"] == group.applied["c"]


def test_an_offer_that_overtakes_its_entries_needs_no_heartbeat():
    group = led_by_a()
    group.propose("a", b"x")
    group.in_flight.reverse()
    group.deliver()

    assert [b"x"] == group.applied["b"] == group.applied["c"]

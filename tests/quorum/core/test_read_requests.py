"""A follower's request for a read index replaces the round, if it and the leader are a majority."""

from __future__ import annotations

from quorum._config import Config
from quorum._core.effects import Answer, Refuse, Send
from quorum._core.events import MembersProposed, ReadRequested, Received, TransferRequested
from quorum._core.messages import (
    Identity,
    Members,
    ReadIndex,
    ReadIndexReply,
    TimeoutNow,
)


def among(names):
    """Return a filter that delivers only the messages between these servers."""
    return lambda sender, to, _: sender in names and to in names


def answered(group, name):
    return [answer.tag for answer in group.effects(name, Answer) if answer.tag >= 100]


def is_answered_at_once(group, follower, identity=None):
    """Return whether the leader `a` gives this follower a read index without asking anybody."""
    request = ReadIndex(group.nodes["a"].statistics().term, 1)
    effects = group.step("a", Received(follower, request, identity or Identity()))
    messages = [effect.message for effect in effects if isinstance(effect, Send)]
    return any(
        isinstance(message, ReadIndexReply) and message.index is not None for message in messages
    )


def led_by_a(make_group, members):
    group = make_group("")
    for name in members.everyone:
        group.add(name, members)
    group.elect("a")
    return group


def test_a_read_at_one_of_three_voters_takes_two_messages(make_group):
    group = make_group()
    group.elect("a")
    start = len(group.log)

    group.step("b", ReadRequested(100))
    group.settle()

    sent = [type(effect.message) for _, effect in group.log[start:] if isinstance(effect, Send)]
    assert sent == [ReadIndex, ReadIndexReply]
    assert answered(group, "b") == [100]


def test_a_read_after_a_write_does_not_wait_for_the_commit_delay(make_group):
    """The leader sends the commit index along, and only to the follower that has asked."""
    group = make_group(config=Config(read_lease=0.1))  # or both would commit by its offers
    group.elect("a")
    group.advance_time(1.0)
    group.propose("a", b"x")
    group.settle()

    group.step("b", ReadRequested(100))
    group.settle()

    assert answered(group, "b") == [100]
    assert (group.applied["b"], group.applied["c"]) == ([b"x"], [])


def test_the_leader_and_one_follower_are_no_majority_of_four_or_five(make_group):
    """The other voters may have elected a new leader, so a round is needed."""
    for names in ("abcd", "abcde"):
        group = make_group(names)
        group.elect("a")

        group.step("b", ReadRequested(100))
        group.settle(among("ab"))
        assert answered(group, "b") == []

        group.advance_time(group.config.heartbeat)
        assert answered(group, "b") == [100]


def test_a_learners_read_index_confirms_no_leadership(make_group):
    """The two other voters can elect a new leader without the learner."""
    group = led_by_a(make_group, Members(voters="abc", learners="d"))

    assert is_answered_at_once(group, "b")
    assert not is_answered_at_once(group, "d")
    assert not is_answered_at_once(group, "stranger")


def test_a_request_in_a_joint_configuration_needs_both_majorities(make_group):
    """While `d` replaces `c`, only `b` forms a majority of both sets with the leader."""
    group = led_by_a(make_group, Members(voters="abc", learners="d"))
    group.step("a", MembersProposed(1, Members(voters="abd")))
    assert group.nodes["a"].statistics().members.joint

    assert [name for name in "bcd" if is_answered_at_once(group, name)] == ["b"]


def test_a_leader_that_is_being_removed_does_not_count_itself(make_group):
    """It leads until the configuration without it is committed, but is no voter in it."""
    group = led_by_a(make_group, Members(voters="abc", learners="d"))
    group.step("a", MembersProposed(1, Members(voters="bcd")))
    while group.nodes["a"].statistics().members.joint:
        assert group.deliver()

    assert group.leader() == "a"
    assert not is_answered_at_once(group, "b")


def test_a_read_index_from_another_server_id_confirms_nothing(make_group):
    """The lost disk may have voted for a new leader."""
    group, members = make_group(""), Members(voters="abc")
    for name in "abc":
        group.add(name, members, server_id=f"disk-{name}")
    group.elect("a")
    identity = group.nodes["b"].identity

    assert is_answered_at_once(group, "b", identity)
    assert not is_answered_at_once(group, "b", Identity("empty", identity.cluster_id))


def test_a_new_leader_gives_no_read_index_before_its_first_commit(make_group):
    """Its commit index may lack the last writes of its predecessor."""
    group = make_group()
    group.elect("b")
    group.propose("b", b"x")
    group.settle()
    group.step("b", TransferRequested(1, "a"))
    while group.leader() != "a":
        assert group.deliver()

    assert not is_answered_at_once(group, "c")


def test_a_replaced_leader_gives_no_read_index_to_a_voter_of_its_successor(make_group):
    """The transfer has succeeded, and the old leader has not heard of it."""
    group = make_group()
    group.elect("a")
    old_term = group.nodes["a"].statistics().term
    group.step("b", Received("a", TimeoutNow(old_term)))
    group.settle(among("bc"))
    group.propose("b", b"x")
    group.settle(among("bc"))

    group.step("c", ReadRequested(100))
    ((_, _, request),) = group.in_flight
    group.in_flight = [("c", "a", request)]
    group.settle(among("ac"))

    assert answered(group, "c") == []
    assert [refusal.tag for refusal in group.effects("c", Refuse)] == [100]


def test_a_request_of_an_older_term_is_refused(make_group):
    """Its sender was never seen in the term of this leader."""
    group = make_group()
    group.elect("a")
    term = group.nodes["a"].statistics().term

    effects = group.step("a", Received("b", ReadIndex(term - 1, 1)))

    assert effects == [Send("b", ReadIndexReply(term, 1, None))]


def test_a_repeated_request_confirms_no_later_read(make_group):
    """The copy reaches the old leader after the others have elected a new one, and written."""
    group = make_group()
    group.elect("a")
    group.step("b", ReadRequested(100))
    copy = list(group.in_flight)
    group.settle()
    group.step("c", Received("a", TimeoutNow(group.nodes["a"].statistics().term)))
    group.settle(among("bc"))
    group.propose("c", b"x")
    group.settle(among("bc"))

    group.step("a", ReadRequested(101))
    group.step("b", ReadRequested(102))
    group.in_flight = copy
    group.settle(among("ab"))

    assert (answered(group, "a"), answered(group, "b")) == ([], [100])


def test_a_later_read_does_not_join_a_request_that_was_sent(make_group):
    """The reply to that request is older than a write that the later read must see."""
    group = make_group()
    group.elect("a")
    group.step("b", ReadRequested(100))
    group.deliver()
    reply, group.in_flight = group.in_flight, []
    group.propose("a", b"x")
    group.settle(among("ac"))

    group.step("b", ReadRequested(101))
    group.in_flight = reply
    group.deliver()

    assert answered(group, "b") == [100]


def test_read_index_requests_do_not_count_for_check_quorum(make_group):
    """A request may be arbitrarily old, so it is no sign of life."""
    group = make_group()
    group.elect("a")
    end = group.now + 2 * group.config.election_timeout
    group.now += group.config.heartbeat / 2

    assert is_answered_at_once(group, "b")
    while group.now < end:
        group.now += group.config.heartbeat
        is_answered_at_once(group, "b")
    assert group.leader() is None

"""Rounds that only confirm leadership, and the short steps that handle them."""

from __future__ import annotations

from copy import deepcopy

import pytest

from quorum._core.effects import Answer, Refuse, Send
from quorum._core.events import Proposed, ReadRequested, Received
from quorum._core.extensions import confirmation
from quorum._core.messages import (
    AppendEntries,
    ConfirmLeader,
    ConfirmReply,
    Identity,
    TimeoutNow,
)
from tests.simulation.raft.local import digest

TAG = 100


def group_with_pending_read(make_group, config=None):
    """Return a group whose leader has begun a read, and the request, which nobody has received."""
    group = make_group("abc", config)
    group.elect("a")
    group.step("a", ReadRequested(TAG))
    (_, _, request), _ = group.in_flight
    group.in_flight.clear()
    return group, request


def reply_to(request):
    return ConfirmReply(request.term, request.round)


def is_answered(group):
    return any(answer.tag == TAG for answer in group.effects("a", Answer))


def test_a_read_needs_one_request_and_one_reply(make_group):
    """The follower changes nothing, not even its election timer."""
    group, request = group_with_pending_read(make_group)
    group.step("b")
    before = digest(group.nodes["b"]._state)

    assert group.step("b", Received("a", request)) == [Send("a", reply_to(request))]
    group.settle()

    assert is_answered(group)
    assert digest(group.nodes["b"]._state) == before


def test_a_read_shares_the_round_of_a_write(make_group):
    """It needs no message of its own."""
    group, _ = group_with_pending_read(make_group)
    group.step("a", ReadRequested(101), Proposed(102, (b"x",)))

    sent = [type(message) for _, _, message in group.in_flight]
    assert sent == [AppendEntries] * 2


def test_the_next_heartbeat_replaces_a_lost_request(make_group):
    """Both kinds of rounds have the same series of numbers."""
    group, _ = group_with_pending_read(make_group)
    group.advance_time(group.config.heartbeat)

    assert is_answered(group)


def test_a_follower_in_a_newer_term_deposes_the_leader(make_group):
    """The read is refused at once."""
    group, request = group_with_pending_read(make_group)
    group.step("c", Received("a", TimeoutNow(request.term)))
    group.settle(lambda sender, to, _: "a" not in (sender, to))
    assert group.leader() == "c"

    group.step("b", Received("a", request))
    group.settle()

    assert not is_answered(group)
    assert [refusal.tag for refusal in group.effects("a", Refuse)] == [TAG]


def test_only_a_reply_to_this_request_counts(make_group):
    """Each of these differs from the right reply in one respect."""
    group, request = group_with_pending_read(make_group)
    for wrong in (
        Received("b", ConfirmReply(request.term - 1, request.round)),
        Received("b", ConfirmReply(request.term, request.round - 1)),
        Received("b", ConfirmReply(request.term, request.round + 1)),
        Received("b", reply_to(request), Identity(server_id="other")),
        Received("b", reply_to(request), Identity(cluster_id="other")),
        Received("stranger", reply_to(request)),
    ):
        group.step("a", wrong)
        assert not is_answered(group), wrong

    group.step("a", Received("b", reply_to(request)))
    assert is_answered(group)


def test_a_leader_confirms_no_other_leader(make_group):
    """A copied data directory can cause two leaders in one term."""
    group, request = group_with_pending_read(make_group)

    assert group.step("a", Received("b", request)) == []


def test_a_reply_waits_until_its_term_is_durable(make_group):
    """The fast path for reads obeys Figure 2, too."""
    group, request = group_with_pending_read(make_group)
    group.slow_disks.add("b")
    newer = ConfirmLeader(request.term + 1, 1)
    group.step("b", Received("c", newer))
    group.nodes["b"]._state.leader = "c"  # only then is the step short
    group.step("b", Received("c", newer))
    assert group.in_flight == []

    group.sync("b")
    assert group.in_flight == [("b", "c", reply_to(newer))] * 2


def test_constant_reads_do_not_delay_heartbeats(make_group):
    """The followers would start an election without them."""
    group, _ = group_with_pending_read(make_group)
    group.now = group.nodes["a"].deadline
    group.step("a", ReadRequested(101))

    assert [type(message) for _, _, message in group.in_flight] == [AppendEntries] * 2


def test_a_reply_releases_the_earlier_read_of_a_follower(make_group):
    """The heartbeats for that read were lost. Among three voters it would need none."""
    group = make_group("abcde")
    group.elect("a")
    group.step("b", ReadRequested(101))
    group.deliver()
    group.in_flight.clear()
    group.step("a", ReadRequested(102))
    group.settle()

    assert group.effects("b", Answer)[-1].tag == 101


@pytest.mark.parametrize("receiver", "ab")
@pytest.mark.parametrize("kind", [ConfirmLeader, ConfirmReply])
@pytest.mark.parametrize("terms_ahead", [-1, 0, 1])
def test_the_read_fast_path_equals_a_full_step(
    make_group, monkeypatch, receiver, kind, terms_ahead
):
    """Both have the same effects, and leave the same state."""
    group, request = group_with_pending_read(make_group)
    event = Received("c", kind(request.term + terms_ahead, request.round))
    group.step(receiver)  # only a full step notes the time of `readiness.track_apply_lag`
    short, full = group.nodes[receiver], deepcopy(group.nodes[receiver])

    effects = short.step([event], now=group.now)
    monkeypatch.setattr(confirmation, "try_fast_path", lambda *_: False)

    assert full.step([event], now=group.now) == effects
    full._state.random = short._state.random
    assert digest(full._state) == digest(short._state)

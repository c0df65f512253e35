"""The requests of a server whose state differs from the majority's."""

from __future__ import annotations

from quorum._core.effects import Answer, Refusal, Refuse, Send
from quorum._core.events import ReadRequested, Received
from quorum._core.messages import ReadIndex
from tests.quorum.core.extensions.test_comparison import compare, elected


def test_a_diverged_server_refuses_commands_and_reads_without_asking_the_leader(make_group):
    group = elected(make_group, "abc")
    compare(group, 10, "xxy")
    group.propose("c", b"x")
    group.step("c", ReadRequested(99))

    assert [Refusal.DIFFERS] * 2 == [refusal.reason for refusal in group.effects("c", Refuse)]
    assert [] == group.in_flight


def test_a_pending_read_is_refused_when_divergence_is_detected(make_group):
    """The leader has confirmed the read, but the state that would answer it is wrong."""
    group = elected(make_group, "abc")
    group.step("c", ReadRequested(99))
    (request,) = [send.message for send in group.effects("c", Send)][-1:]
    group.in_flight.clear()
    group.nodes["c"]._state.diverged = True
    assert isinstance(request, ReadIndex)
    group.step("a", Received("c", request, group.nodes["c"].identity))
    group.settle()

    assert [] == group.effects("c", Answer)
    assert [Refusal.DIFFERS] == [refusal.reason for refusal in group.effects("c", Refuse)]

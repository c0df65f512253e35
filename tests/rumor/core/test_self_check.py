"""A member reports that it is half reachable only after enough signs, from enough members."""

from __future__ import annotations

import pytest

from rumor.core.effects import Send, Unreachable
from rumor.core.messages import StreamFailed
from rumor.core.self_check import SIGNS_MIN
from rumor.core.state import Fault
from rumor.testing.bench import Bench, notifications, only


@pytest.mark.parametrize(
    ("is_answer", "fault"), [(False, Fault.STREAMS_IN), (True, Fault.STREAMS_OUT)]
)
def test_streams_must_fail_with_several_members(is_answer: bool, fault: Fault) -> None:
    """Any number of failures with two members may be their own fault."""
    bench = Bench(*"abcd")
    for name in "ab" * SIGNS_MIN:
        assert [] == notifications(bench.hear(message=StreamFailed(name, is_answer)))

    told = notifications(bench.hear(message=StreamFailed("c", is_answer)))
    assert [Unreachable(bench.peer("me"), fault.value)] == told


def test_only_the_first_report_of_a_living_member_is_answered() -> None:
    """An answer to an answer would go back and forth for ever."""
    bench = Bench("a")

    def answers(report: StreamFailed) -> list[StreamFailed]:
        sent = [send.message for send in only(Send, bench.hear(message=report))]
        return [message for message in sent if isinstance(message, StreamFailed)]

    assert [StreamFailed("me", is_answer=True)] == answers(StreamFailed("a", is_answer=False))
    assert [] == answers(StreamFailed("a", is_answer=True))
    assert [] == answers(StreamFailed("stranger", is_answer=False))

"""A member reports that it is half reachable only after enough signs, from enough members."""

from __future__ import annotations

import pytest

from rumor._config import Config
from rumor._core.effects import Send, SendRequest, Unreachable
from rumor._core.events import RequestReceived
from rumor._core.messages import Push, StreamFailed
from rumor._core.self_check import SIGNS_MIN, note_sign
from rumor._core.state import Fault
from tests.rumor.core.bench import Bench, notifications, only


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


def test_a_push_that_arrives_disproves_that_no_streams_arrive() -> None:
    """The signs before it and after it do not add up."""
    bench = Bench("a")
    for call in range(3):
        for _ in range(SIGNS_MIN - 1):
            assert [] == notifications(bench.hear(message=StreamFailed("a", is_answer=False)))
        bench.step(RequestReceived(call, Push(())))


@pytest.mark.parametrize(
    ("fault", "signs", "streams"),
    [(Fault.STREAMS_OUT, 1, 1), (Fault.ADDRESS, SIGNS_MIN, 1), (Fault.ADDRESS, 1, 0)],
)
def test_a_member_in_doubt_tries_a_stream(fault: Fault, signs: int, streams: int) -> None:
    """Equal lists need no stream, so nothing else would confirm or disprove the fault."""
    bench = Bench("a", config=Config(probe_interval=1e6, exchange_interval=10.0))
    for _ in range(signs):
        note_sign(bench.swim._state, fault, "a")

    assert streams == len(only(SendRequest, bench.run(10.0)))

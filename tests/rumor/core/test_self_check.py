"""A member reports that it is half reachable only after enough signs, from enough members."""

from __future__ import annotations

import pytest

from rumor._config import Config, Tuning
from rumor._core.effects import Send, SendRequest, Unreachable
from rumor._core.events import RequestReceived
from rumor._core.messages import Push, StreamFailed
from rumor._core.self_check import EVIDENCE_MIN, record_evidence
from rumor._core.state import Fault
from tests.rumor.core.bench import Bench, notifications, only


@pytest.mark.parametrize(
    ("is_answer", "fault"), [(False, Fault.STREAMS_IN), (True, Fault.STREAMS_OUT)]
)
def test_a_local_tcp_fault_needs_failures_with_several_peers(is_answer: bool, fault: Fault) -> None:
    """Any number of failures with two members may be their own fault."""
    bench = Bench(*"abcd")
    for name in "ab" * EVIDENCE_MIN:
        assert [] == notifications(bench.receive_gossip(message=StreamFailed(name, is_answer)))

    reported = notifications(bench.receive_gossip(message=StreamFailed("c", is_answer)))
    assert [Unreachable(bench.peer("me"), fault.value)] == reported


def test_a_stream_failure_report_is_answered_but_its_answer_is_not() -> None:
    """An answer to an answer would go back and forth for ever."""
    bench = Bench("a")

    def answers(report: StreamFailed) -> list[StreamFailed]:
        sent = [send.message for send in only(Send, bench.receive_gossip(message=report))]
        return [message for message in sent if isinstance(message, StreamFailed)]

    assert [StreamFailed("me", is_answer=True)] == answers(StreamFailed("a", is_answer=False))
    assert [] == answers(StreamFailed("a", is_answer=True))
    assert [] == answers(StreamFailed("stranger", is_answer=False))


def test_an_incoming_push_clears_evidence_of_an_inbound_tcp_fault() -> None:
    """Evidence from before and after the push does not add up."""
    bench = Bench("a")
    for call in range(3):
        for _ in range(EVIDENCE_MIN - 1):
            assert [] == notifications(
                bench.receive_gossip(message=StreamFailed("a", is_answer=False))
            )
        bench.step(RequestReceived(call, Push(())))


@pytest.mark.parametrize(
    ("fault", "signs", "streams"),
    [(Fault.STREAMS_OUT, 1, 1), (Fault.ADDRESS, EVIDENCE_MIN, 1), (Fault.ADDRESS, 1, 0)],
)
def test_a_member_that_suspects_a_local_tcp_fault_opens_a_stream(
    fault: Fault, signs: int, streams: int
) -> None:
    """Equal lists need no stream, so nothing else would confirm or disprove the fault."""
    bench = Bench("a", config=Config(probe_interval=1e6, tuning=Tuning(exchange_interval=10.0)))
    for _ in range(signs):
        record_evidence(bench.swim._state, fault, "a")

    assert streams == len(only(SendRequest, bench.run(10.0)))

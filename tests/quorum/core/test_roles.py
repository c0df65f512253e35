"""Changes of role, and what is settled when leadership ends."""

from __future__ import annotations

from quorum._core.effects import Answer, Refusal, Refuse, Role
from quorum._core.events import ChunkReceived, ReadRequested, TransferRequested
from quorum._core.roles import ANSWER_TIMEOUTS_MAX


def test_a_leader_opens_its_term_with_a_noop(make_group):
    """Committing the no-op tells the leader what is committed (§8)."""
    group = make_group()
    group.elect("a")
    group.advance_time(0.1)

    statistics = group.nodes["a"].statistics()

    assert (statistics.term, statistics.last_index) == (statistics.last_term, statistics.commit)


def test_stepping_down_resolves_all_pending_requests(make_group):
    """Reads and transfers are answered, nothing is left hanging."""
    group = make_group()
    group.elect("a")
    group.propose("a", b"b lacks this, so the transfer cannot begin")
    group.step("a", ReadRequested(101), TransferRequested(102, "b"))

    group.advance_time(2.0, lambda sender, to, _: "a" not in (sender, to))

    refused = {effect.tag: effect.reason for effect in group.effects("a", Refuse)}
    assert Refusal.NOT_LEADER is refused[101]
    assert 102 in refused
    assert group.nodes["a"].statistics().match == ()


def test_there_is_at_most_one_leader_in_a_term(make_group):
    """Election Safety holds over several contested elections."""
    group = make_group("abcde")
    leaders = {}
    for _ in range(6):
        leader = group.leader()
        group.advance_time(1.5, lambda sender, to, _, leader=leader: leader not in (sender, to))
        for node in group.nodes.values():
            statistics = node.statistics()
            if statistics.role is Role.LEADER:
                assert leaders.setdefault(statistics.term, statistics.name) == statistics.name

    assert len(leaders) >= 3


def test_a_chunk_of_a_large_message_counts_as_contact(make_group):
    """Heartbeats and answers wait behind it, so neither peer may time out."""
    group = make_group("ab")
    group.elect("a")
    group.advance_time(0.1)
    term = group.nodes["a"].statistics().term

    for _ in range(20):
        group.advance_time(0.1, lambda *_: False)
        group.step("a", ChunkReceived("b"))
        group.step("b", ChunkReceived("a"))

    assert Role.LEADER is group.nodes["a"].statistics().role
    assert {term} == {node.statistics().term for node in group.nodes.values()}


def test_a_chunk_of_a_large_message_proves_no_leadership(make_group):
    """A read still needs a round that a majority has answered."""
    group = make_group("ab")
    group.elect("a")
    group.advance_time(0.1)

    group.step("a", ReadRequested(101))
    group.step("a", ChunkReceived("b"))

    assert [] == group.effects("a", Answer)


def test_a_follower_waits_longer_for_an_answer_behind_a_large_message(make_group):
    """The wait is still limited, because the answer may have been lost."""
    group = make_group("ab")
    group.elect("a")
    group.advance_time(0.1)
    group.step("b", ReadRequested(101))
    group.in_flight.clear()

    passed = 0.0
    while not group.effects("b", Refuse):
        group.advance_time(0.1, lambda *_: False)
        group.step("b", ChunkReceived("a"))
        group.step("a", ChunkReceived("b"))
        passed += 0.1

    timeout = group.config.election_timeout
    assert 10 * timeout < passed <= (ANSWER_TIMEOUTS_MAX + 1) * timeout

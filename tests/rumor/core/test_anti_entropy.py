"""Push-pull."""

from __future__ import annotations

from random import Random

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from rumor._config import Config, Tuning
from rumor._core.anti_entropy import compare, fingerprint, version_of
from rumor._core.effects import Send, SendReply, SendRequest
from rumor._core.events import (
    Event,
    JoinRequested,
    ReplyReceived,
    RequestFailed,
    RequestReceived,
    SeedResolved,
)
from rumor._core.members import Members
from rumor._core.messages import (
    Ack,
    Compare,
    Digest,
    Health,
    Leave,
    Peer,
    Ping,
    Push,
    Query,
    Request,
    Same,
    StreamAck,
    StreamPing,
    Version,
)
from rumor._core.swim import Swim
from rumor.wire._codec import encode
from tests.rumor.core.bench import Bench, address_of, alive, only

A, S, D, L = Health.ALIVE, Health.SUSPECT, Health.DEAD, Health.LEFT

QUIET = Config(
    probe_interval=1e6,
    probe_timeout=1.0,
    reconnect_interval=1e6,
    tuning=Tuning(exchange_interval=1e6),
)
CONFIG = Config(reconnect_interval=1e6, tuning=Tuning(exchange_interval=10.0))


def record(name: str, incarnation: int = 0, health: Health = A) -> Peer:
    """Make a record."""
    accuser = "z" if health in (S, D) else None
    return Peer(name, address_of(name), incarnation, health, accuser=accuser)


def version(name: str, incarnation: int, health: Health) -> Version:
    """Make the version of a record."""
    return version_of(record(name, incarnation, health))


def members_of(*peers: Peer) -> Members:
    """Make a list."""
    members = Members(record("me"))
    for peer in peers:
        members.put(peer, 0.0)
    return members


def test_fingerprints_agree_whatever_the_order() -> None:
    """Both lists have the same members, which were added in different orders."""
    a, b = record("a"), record("b", 3, S)

    assert fingerprint([a, b]) == fingerprint([b, a])
    assert len(fingerprint([])) == 16


def test_fingerprints_differ_if_live_members_differ() -> None:
    """A different name, incarnation or health changes it; dead and left members do not."""
    prints = [
        fingerprint(peers)
        for peers in (
            [],
            [record("a")],
            [record("b")],
            [record("a", 1)],
            [record("a", 0, S)],
            [record("a"), record("b")],
        )
    ]

    assert len(set(prints)) == len(prints)
    assert fingerprint([record("a", 0, D), record("b", 0, L)]) == fingerprint([])


def test_compare_sends_newer_records_and_requests_outdated_ones() -> None:
    """The precedence table decides. Tombstones of unknown members are not exchanged."""
    members = members_of(
        record("same"), record("newer", 2), record("older", 1), record("mine"), record("dead", 0, D)
    )
    versions = [
        version("me", 0, A),
        version("same", 0, A),
        version("newer", 1, D),
        version("older", 1, S),
        version("theirs", 0, A),
        version("their-dead", 0, D),
        version("their-left", 0, L),
    ]
    give, wanted = compare(members, versions)

    assert [peer.name for peer in give] == ["newer", "mine"]
    assert wanted == ["older", "theirs"]


def test_conflicting_records_are_both_sent_and_requested() -> None:
    """Neither record is newer, so both sides need the other's to report the conflict."""
    elsewhere = evolve(record("x"), address=("10.9.9.9", 1))
    buried = evolve(record("y", 0, D), address=("10.9.9.9", 1))
    members = members_of(record("x"), record("y", 0, D))
    give, wanted = compare(members, map(version_of, (record("me"), elsewhere, buried)))

    assert (give, wanted) == ([record("x")], ["x"])
    assert fingerprint([elsewhere]) != fingerprint([record("x")])


def test_equal_lists_are_answered_with_same() -> None:
    """A summary of 16 bytes each way is all."""
    bench = Bench("a", "b", config=QUIET)
    summary = Compare(fingerprint(bench.swim.members.values()))

    assert bench.step(RequestReceived(5, summary)) == [SendReply(5, Same())]


def test_different_lists_are_answered_with_a_digest() -> None:
    """It has the versions of all living members."""
    bench = Bench("a", "b", config=QUIET)
    bench.fail("b")
    (answer,) = only(SendReply, bench.step(RequestReceived(5, Compare(b"0" * 16))))

    expected = Digest((version("me", 0, A), version("a", 0, A)))
    assert answer == SendReply(5, expected)


def test_a_list_that_has_changed_is_no_longer_the_same() -> None:
    """A member compares its list with two others, of which one has heard of a new member."""
    asked = only(SendRequest, Bench("a", config=QUIET).receive_gossip(message=OTHER, source="a"))[
        0
    ].request
    equal, larger = Bench("a", config=QUIET), Bench("a", "b", config=QUIET)
    answers = [
        only(SendReply, bench.step(RequestReceived(5, asked)))[0] for bench in (equal, larger)
    ]

    assert [Same, Digest] == [type(answer.reply) for answer in answers]


OTHER = Ping(7, "a", "me", b"0" * 16)
"""A ping of a member whose list is not the same as ours."""


def test_one_ping_in_an_interval_carries_our_fingerprint() -> None:
    """An idle cluster has no other anti-entropy traffic."""
    bench = Bench("a", config=CONFIG)
    sent = [e.message for e in only(Send, bench.run(100.0, dead=()))]
    pings = [message for message in sent if isinstance(message, Ping)]
    marked = [ping for ping in pings if ping.fingerprint is not None]

    assert len(pings) >= 99
    assert 9 <= len(marked) <= 11
    assert {ping.fingerprint for ping in marked} == {fingerprint([record("me"), record("a")])}


def test_a_ping_with_a_matching_fingerprint_is_only_acked() -> None:
    """Equal lists need no exchange."""
    bench = Bench("a", config=QUIET)
    same = Ping(7, "a", "me", fingerprint(bench.swim.members.values()))
    effects = bench.receive_gossip(message=same, source="a")

    assert only(SendRequest, effects) == []
    assert [type(e.message) for e in only(Send, effects)] == [Ack]


def test_a_ping_with_another_fingerprint_begins_an_exchange_with_its_sender() -> None:
    """It uses the address in the sender's record, or the source address of an unknown sender."""
    known, unknown = Bench("a", config=QUIET), Bench(config=QUIET)
    (first,) = only(SendRequest, known.receive_gossip(message=OTHER, source="elsewhere"))
    (second,) = only(SendRequest, unknown.receive_gossip(message=OTHER, source="elsewhere"))

    assert (first.to, second.to) == (address_of("a"), address_of("elsewhere"))
    assert isinstance(first.request, Compare)


def test_a_member_reachable_only_by_tcp_gets_a_push_pull() -> None:
    """Datagrams do not get through in one of the directions."""
    bench = Bench("a", config=evolve(CONFIG, tuning=evolve(CONFIG.tuning, stream_probe=True)))
    while not (found := only(SendRequest, bench.run(bench.now + 0.1))):
        assert bench.now < 2
    (ping,) = found
    assert isinstance(ping.request, StreamPing)
    (exchange,) = only(SendRequest, bench.step(ReplyReceived(ping.ticket, StreamAck("a"))))

    assert isinstance(exchange.request, Compare)


def test_a_digest_is_followed_by_a_push_of_the_delta() -> None:
    """The push goes to the same address, and its reply ends the exchange."""
    bench = Bench("a", config=QUIET)
    (first,) = only(SendRequest, bench.receive_gossip(message=OTHER, source="a"))
    versions = (version("me", 0, A), version("x", 0, A))
    (second,) = only(SendRequest, bench.step(ReplyReceived(first.ticket, Digest(versions))))
    bench.step(ReplyReceived(second.ticket, Push((record("x"),))))

    assert first.to == second.to == address_of("a")
    assert first.request == Compare(fingerprint([record("me"), record("a")]))
    assert second.request == Push((record("a"),), ("x",))
    assert "x" in bench.swim.members


def test_a_digest_that_shows_nothing_new_ends_the_exchange() -> None:
    """The newer records may have arrived by gossip meanwhile."""
    bench = Bench("a", config=QUIET)
    (first,) = only(SendRequest, bench.receive_gossip(message=OTHER, source="a"))
    versions = (version("me", 0, A), version("a", 0, A))

    assert only(SendRequest, bench.step(ReplyReceived(first.ticket, Digest(versions)))) == []
    assert bench.swim._state.pending_requests == {}


def test_lamport_clocks_are_synchronized_in_both_directions() -> None:
    """Clocks are exchanged even without other differences, or a query could look too old."""
    slow, fast = Bench("b", config=QUIET), Bench("b", config=QUIET)
    fast.receive_gossip(Query(7, "z", 0, 1, "q", b"", address_of("z"), 1, acks=False, relays=0))
    for initiator, other in ((slow, fast), (fast, slow)):
        slow.swim._state.clock = 3
        summary = Compare(fingerprint(initiator.swim.members.values(), (), initiator.swim.clock))
        (answer,) = only(SendReply, other.step(RequestReceived(1, summary)))
        (first,) = only(SendRequest, initiator.receive_gossip(message=OTHER, source="b"))
        (push,) = only(SendRequest, initiator.step(ReplyReceived(first.ticket, answer.reply)))
        (last,) = only(SendReply, other.step(RequestReceived(2, push.request)))
        initiator.step(ReplyReceived(push.ticket, last.reply))

        assert (slow.swim.clock, fast.swim.clock) == (7, 7)


def test_an_unsolicited_reply_is_refused() -> None:
    """A ticket from before a restart changes nothing."""
    bench = Bench("a", config=QUIET)
    with pytest.raises(ValueError, match="ticket 999"):
        bench.step(ReplyReceived(999, Push((record("x"),))))

    assert "x" not in bench.swim.members


def test_pings_begin_one_exchange_at_a_time() -> None:
    """While the first has not ended, no second starts; afterwards it does."""
    bench = Bench("a", config=QUIET)
    (first,) = only(SendRequest, bench.receive_gossip(message=OTHER, source="a"))
    more = only(SendRequest, bench.receive_gossip(message=OTHER, source="a"))
    bench.step(RequestFailed(first.ticket))

    assert more == []
    assert len(only(SendRequest, bench.receive_gossip(message=OTHER, source="a"))) == 1


def test_a_full_state_request_returns_all_live_members() -> None:
    """The new member is known from then on, and receives the records of all living members."""
    bench = Bench("a", config=QUIET)
    bench.receive_gossip(alive("b"), Leave("b", 0))
    (answer,) = only(SendReply, bench.step(RequestReceived(3, Push((record("x"),), None))))

    assert answer == SendReply(3, Push((record("me"), record("a"), record("x"))))


@pytest.mark.long
def test_thousands_of_departed_members_are_not_sent() -> None:
    """Neither a new member nor a comparison gets them; the new one would discard them."""
    bench = Bench("a", config=QUIET)
    bench.receive_gossip(*(alive(f"x{number}") for number in range(5_000)))
    bench.receive_gossip(*(Leave(f"x{number}", 0) for number in range(5_000)))
    requests: list[Request] = [Push((record("new"),), None), Compare(b"0" * 16)]
    given, compared = (
        effect.reply
        for call, request in enumerate(requests)
        for effect in only(SendReply, bench.step(RequestReceived(call, request)))
    )
    assert isinstance(given, Push)
    assert isinstance(compared, Digest)

    assert ["me", "a", "new"] == [peer.name for peer in given.peers]
    assert ["me", "a", "new"] == [version.name for version in compared.versions]


@pytest.mark.parametrize("health", [D, L])
def test_a_member_that_pushes_a_departed_one_learns_that_it_is_gone(health: Health) -> None:
    """The digest did not show it, because it contains living members only."""
    bench = Bench("a", "x", config=QUIET)
    if health is D:
        bench.fail("x")
    else:
        bench.receive_gossip(Leave("x", 0))
    (answer,) = only(SendReply, bench.step(RequestReceived(1, Push((record("x"),)))))
    assert isinstance(answer.reply, Push)

    assert [("x", health)] == [(peer.name, peer.health) for peer in answer.reply.peers]


def run_exchange(initiator: Swim, responder: Swim, ticket: int, request: Request) -> None:
    """Carry an exchange between two cores to its end."""
    (answer,) = only(SendReply, responder.step([RequestReceived(1, request)], now=1.0))
    for following in only(
        SendRequest, initiator.step([ReplyReceived(ticket, answer.reply)], now=1.0)
    ):
        run_exchange(initiator, responder, following.ticket, following.request)


healths = st.sampled_from([A, S, L])
lists = st.dictionaries(
    st.sampled_from("abcdef"), st.tuples(st.integers(0, 3), healths), max_size=6
)


@given(lists, lists)
def test_an_exchange_makes_the_live_members_of_two_lists_equal(
    left: dict[str, tuple[int, Health]], right: dict[str, tuple[int, Health]]
) -> None:
    """This holds for any two lists, and a second exchange finds nothing to do."""
    swims = []
    for name, peers in (("left", left), ("right", right)):
        swim = Swim(
            Peer(name, address_of(name)), QUIET, now=0.0, random=Random(1), encode=encode
        )  # fmt: skip
        records = tuple(record(n, i, h) for n, (i, h) in peers.items())
        swim.step([RequestReceived(0, Push(records))], now=0.0)
        swims.append(swim)
    initiator, responder = swims
    contacts = ((address_of("right"), None),)
    events: list[Event] = [JoinRequested(1, (0,)), SeedResolved(1, 0, contacts)]
    (join,) = only(SendRequest, initiator.step(events, now=1.0))
    run_exchange(initiator, responder, join.ticket, join.request)

    views = [
        {peer.name: version_of(peer) for peer in s.members.values() if peer.health in (A, S)}
        for s in swims
    ]
    assert views[0] == views[1]
    assert fingerprint(initiator.members.values()) == fingerprint(responder.members.values())

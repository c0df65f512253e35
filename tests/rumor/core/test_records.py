"""Published records spread by eager push, lazy push and anti-entropy, and end with their owner."""

from __future__ import annotations

from rumor._core.effects import RecordChanged, SendRequest
from rumor._core.events import PublishRequested, ReplyReceived, RequestReceived
from rumor._core.messages import Alive, Digest, Ping, Push, RecordGossip
from rumor._core.record_set import RecordChange, RecordDelta, RecordVersion
from tests.rumor.core.bench import Bench, address_of, alive, gossip_in, only

SET, DELETE = RecordChange("a", 0, 1, "key", b"v"), RecordChange("a", 0, 2, "key", None)
FROM_B = RecordGossip("b")


def test_a_change_is_forwarded_once_to_the_successor_and_three_others() -> None:
    """A duplicate causes nothing."""
    bench = Bench(*"abcdefgz")
    effects = bench.receive_gossip(SET, message=FROM_B) + bench.receive_gossip(SET, message=FROM_B)
    receivers = [to for to, item in gossip_in(effects + bench.run(5, dead=())) if item == SET]

    assert [RecordChanged("a", "key", b"v")] == only(RecordChanged, effects)
    assert (address_of("z"), 4) == (receivers[0], len(receivers))


def test_only_the_version_of_a_large_change_is_sent() -> None:
    """It fits into no datagram."""
    effects = Bench("a").step(PublishRequested("key", bytes(5000)))
    assert [(address_of("a"), RecordVersion("me", 0, 1))] == gossip_in(effects)


def test_a_version_whose_change_does_not_arrive_is_requested() -> None:
    """The request goes to the member that announced it."""
    bench = Bench("a", "b")
    bench.receive_gossip(SET, RecordVersion("a", 0, 2), message=Ping(1, "b", "me"))
    (request,) = only(SendRequest, bench.run(3, dead=()))

    assert "b" == request.recipient
    assert Push((), records_wanted=(RecordVersion("a", 0, 1),)) == request.request


def test_a_deleted_key_stays_deleted_when_its_owner_fails_and_returns() -> None:
    """A slower member still has the key, as a change and as a delta."""
    bench = Bench("a", "b")
    bench.receive_gossip(SET, DELETE, message=FROM_B)
    bench.fail("a")
    old = Push((), records=(RecordDelta("a", 0, 1, 0, (("key", 1, b"v"),)),))
    effects = bench.receive_gossip(alive("a", 1), SET, message=FROM_B) + bench.step(
        RequestReceived(1, old)
    )

    assert [] == only(RecordChanged, effects)


def test_a_restart_drops_the_records_of_the_previous_process() -> None:
    """The member restarted so quickly that nobody saw it fail."""
    bench = Bench("a", "b")
    bench.receive_gossip(SET, message=FROM_B)
    effects = bench.receive_gossip(Alive("a", address_of("a"), 1, b"", run_id=7))

    assert [RecordChanged("a", "key", None)] == only(RecordChanged, effects)


def test_an_exchange_sends_and_requests_the_changes_that_were_missed() -> None:
    """This member has a change of a that b lacks, and b has one of its own that was lost."""
    bench = Bench("a", "b")
    bench.receive_gossip(SET, message=FROM_B)
    (first,) = only(
        SendRequest, bench.receive_gossip(message=Ping(1, "b", "me", bytes(16)), source="b")
    )
    digest = Digest((), records=(RecordVersion("b", 0, 1),))
    (second,) = only(SendRequest, bench.step(ReplyReceived(first.ticket, digest)))

    assert isinstance(second.request, Push)
    assert (RecordDelta("a", 0, 1, 0, (("key", 1, b"v"),)),) == second.request.records
    assert (RecordVersion("b", 0, 0),) == second.request.records_wanted

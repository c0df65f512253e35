"""Tests of request forwarding, with scripted servers."""

from __future__ import annotations

from random import Random
from types import SimpleNamespace
from typing import Any

import pytest
import trio

import quorum
from catalog.cluster.leader_hint import HINT_SECONDS, HINT_WRITES_MIN, LeaderHint
from catalog.cluster.operator import Peer, PeersReport
from catalog.errors import Indeterminate, NoLeader, NoServers, Overloaded
from catalog.features.kv.commands import PutKey
from catalog.features.kv.queries import Get
from catalog.port.errors import ConnectionLost, NotLeading, OtherServer, Unreachable
from catalog.rpc.forward import (
    Forwarder,
    ServerRoute,
    shuffled,
)
from catalog.rpc.request import Consistency
from catalog.store.command import Applied
from catalog.store.snapshot_requests import ReadSnapshot, RestoreChunk
from catalog.store.write import Write

WRITE = Write(PutKey("k", b"v"))
READ = Get("k")
DONE = Applied(7)
A, B = ("a", 1), ("b", 1)


class Script:
    """A fake replica or connection pool that returns a list of answers and repeats the last."""

    def __init__(self, *answers) -> None:
        self.answers = list(answers)
        self.asked: list[Any] = []
        self.elected_at = 0.0

    def _next(self, whom):
        self.asked.append(whom)
        answer = self.answers.pop(0) if len(self.answers) > 1 else self.answers[0]
        if isinstance(answer, Exception):
            raise answer
        return answer

    async def answer(self, request):
        await trio.sleep(0.001)
        return self._next(request)

    async def wait_leader(self):
        await trio.sleep_until(self.elected_at)

    async def reach(self, addresses):
        return addresses[0]

    def in_doubt(self, _address) -> bool:
        return False

    async def call(self, address, request, *, timeout):
        return PeersReport(1, (Peer("b", "b:1", voter=True, leader=True),))

    async def fetch(self, address, request, *, no_forward=False, timeout):
        await trio.sleep(0.001)
        assert timeout > 7
        return self._next((address, no_forward))


def local(replica, connections=None, bootstrapped=(), outage="no leader") -> ServerRoute:
    """The route of a server called b, whose leader may be a."""
    state = replica or "the servers have not found each other yet"
    if not isinstance(state, str):
        handlers = dict.fromkeys((Write, Get, ReadSnapshot, RestoreChunk), replica.answer)
        state = SimpleNamespace(
            handlers=handlers, outage=lambda: outage, wait_leader=replica.wait_leader
        )
    return ServerRoute(
        connections,
        lambda: {"a": A},
        local=lambda: state,
        bootstrapped=lambda: bootstrapped,
        hold=7.0,
        random=Random(1),
    )


def remote(connections, *candidates) -> Forwarder:
    """The route of a client."""
    return Forwarder(connections, lambda: candidates, hold=7.0, random=Random(1))


@pytest.mark.parametrize(
    "error",
    [quorum.NotLeader(None), quorum.Overloaded("full"), quorum.Superseded("lost")],
    ids=["no leader", "overloaded", "superseded"],
)
async def test_retryable_errors_are_retried(autojump_clock, error):
    """The retries continue until one succeeds."""
    assert DONE == await local(Script(error, error, DONE)).ask(WRITE)


@pytest.mark.parametrize(
    ("error", "becomes"),
    [(quorum.NotLeader(None), NoLeader), (quorum.Overloaded("full"), Overloaded)],
    ids=["no leader", "overloaded"],
)
async def test_retries_end_after_the_hold_time(autojump_clock, error, becomes):
    """The error then says that nothing was written."""
    begun = trio.current_time()
    with pytest.raises(becomes):
        await local(Script(error)).ask(WRITE)
    assert 7.0 <= trio.current_time() - begun < 8.0


@pytest.mark.parametrize("elected_at", [5.0, 100.0])
async def test_a_request_rests_while_there_is_no_leader(autojump_clock, elected_at):
    """It is tried once more, after the election or at the end of the hold time."""
    replica = Script(quorum.NotLeader(None), DONE)
    replica.elected_at = elected_at

    assert DONE == await local(replica).ask(WRITE)
    assert min(elected_at, 7.0) == pytest.approx(trio.current_time(), abs=0.01)


async def test_an_unknown_outcome_is_raised_at_once(autojump_clock):
    """A write is not repeated behind the caller's back."""
    replica = Script(quorum.Indeterminate("who knows"), DONE)
    with pytest.raises(Indeterminate, match="who knows"):
        await local(replica).ask(WRITE)
    assert 1 == len(replica.asked)


async def test_a_server_passes_writes_to_the_leader(autojump_clock):
    """The request is marked as no_forward, and is retried later if that leader was deposed."""
    connections = Script(NotLeading("not me"), Unreachable("gone"), DONE)

    assert DONE == await local(Script(quorum.NotLeader("a")), connections).ask(WRITE)
    assert [(A, True)] * 3 == connections.asked


async def test_a_leader_that_takes_no_requests_is_named_with_the_reason(autojump_clock):
    """Raft may hear a leader whose handshake for requests fails; no election will help then."""
    route = local(Script(quorum.NotLeader("a")), Script(Unreachable("its release is refused")))

    with pytest.raises(
        NoLeader, match=r"a leads, but its release is refused\. Nothing was written"
    ):
        await route.ask(WRITE)


async def test_a_forwarded_read_survives_the_loss_of_the_other_server(autojump_clock):
    """Only a write can be indeterminate; that error would end a watch."""
    connections = Script(ConnectionLost("gone"), "value")

    assert "value" == await local(None, connections, bootstrapped=[A, B]).ask(READ)


async def test_a_lost_leader_leaves_the_outcome_unknown(autojump_clock):
    """The leader may have written the command."""
    connections = Script(ConnectionLost("no answer"), DONE)
    with pytest.raises(Indeterminate):
        await local(Script(quorum.NotLeader("a")), connections).ask(WRITE)


async def test_a_no_forward_request_is_not_forwarded(autojump_clock):
    """Requests never travel in circles."""
    connections = Script(DONE)
    with pytest.raises(NotLeading):
        await local(Script(quorum.NotLeader("a")), connections).ask(WRITE, no_forward=True)
    with pytest.raises(NotLeading):
        await remote(connections, A).ask(WRITE, no_forward=True)
    assert [] == connections.asked


async def test_a_server_that_hangs_is_not_waited_for_for_ever(autojump_clock):
    """A read then fails cleanly, and the outcome of a request to the leader is unknown."""

    class Hanging(Script):
        async def answer(self, request):
            await trio.sleep_forever()

    with pytest.raises(Indeterminate):
        await local(Hanging()).ask(RestoreChunk("a", 0, b""))
    with pytest.raises(NoLeader):
        await local(Hanging()).ask(READ)


async def test_before_the_bootstrap_the_error_gives_the_reason(autojump_clock):
    """It is what an operator has to know."""
    route = local("two more servers are waited for", Script(DONE))
    with pytest.raises(NoLeader, match="two more servers are waited for"):
        await route.ask(READ)


@pytest.mark.parametrize("request_", [READ, WRITE], ids=["read", "write"])
async def test_a_server_without_data_asks_one_that_has_some(autojump_clock, request_):
    """It forwards at once, and tries the next server if the first does not lead."""
    connections = Script(NotLeading("b leads"), DONE)
    route = local(None, connections, bootstrapped=[A, B])
    begun = trio.current_time()

    assert DONE == await route.ask(request_)
    assert [(A, True), (B, True)] == connections.asked
    assert trio.current_time() - begun < 0.1


async def test_a_stale_read_that_a_server_cannot_answer_goes_to_another(autojump_clock):
    """It may be a new server, which has not received the log yet."""
    connections = Script(Unreachable("gone"), DONE)
    route = local(Script(quorum.NotLeader(None)), connections, bootstrapped=[A, B])

    assert DONE == await route.ask(Get("k", consistency=Consistency.STALE))


async def test_an_error_without_a_leader_says_why_there_is_none(autojump_clock):
    """The explanation comes from the component that knows the voters."""
    outage = "no leader for 9 s; voters: a, b; a does not respond"
    route = local(Script(quorum.NotLeader(None)), outage=outage)

    with pytest.raises(NoLeader, match=r"voters: a, b; a does not respond\. Nothing was written"):
        await route.ask(WRITE)


async def test_a_client_stays_with_the_server_that_answers(autojump_clock):
    """It switches to another server when that one stops answering."""
    connections = Script(DONE)
    route = remote(connections, A, B)
    for _ in range(5):
        await route.ask(WRITE)
    assert 1 == len(set(connections.asked))
    (first, _) = connections.asked[0]

    connections.answers = [Unreachable("gone"), DONE]
    await route.ask(WRITE)
    await route.ask(WRITE)
    assert [first, *2 * [B if first == A else A]] == [who for who, _ in connections.asked[5:]]


async def test_the_server_is_chosen_again_after_a_while(autojump_clock):
    """Restarted servers get their share, and a user returns to its local agent."""
    connections, random = Script(DONE), Random(1)
    route = Forwarder(
        connections,  # type: ignore[arg-type]
        lambda: shuffled([A, B], random),
        hold=7.0,
        random=random,
    )
    for _ in range(20):
        await route.ask(WRITE)
        await trio.sleep(121)
    assert {A, B} == {who for who, _ in connections.asked}

    user = remote(connections, A, B)
    connections.answers = [Unreachable("gone"), DONE]
    connections.asked.clear()
    for pause in (1, 121, 1, 500, 0):
        await user.ask(WRITE)
        await trio.sleep(pause)
    assert [A, B, B, A, A, A] == [who for who, _ in connections.asked]


async def test_a_request_for_another_server_is_forwarded_to_it(autojump_clock):
    """A client agent may ask any server for the next part of a snapshot."""
    connections = Script(b"part")
    route = local(Script(OtherServer("a")), connections)

    assert b"part" == await route.ask(ReadSnapshot("a/0123", 0))
    assert [(A, True)] == connections.asked
    with pytest.raises(OtherServer):
        await route.ask(ReadSnapshot("a/0123", 0), no_forward=True)
    route = local(Script(OtherServer("gone")), connections)
    with pytest.raises(NoServers, match="'gone'"):
        await route.ask(ReadSnapshot("gone/0123", 0))


async def test_a_client_retries_only_idempotent_requests(autojump_clock):
    """The connection is lost after the request was sent."""
    assert None is await remote(Script(ConnectionLost("x"), None), A).ask(READ)
    with pytest.raises(Indeterminate):
        await remote(Script(ConnectionLost("x"), DONE), A).ask(WRITE)


async def test_a_client_without_servers_says_so(autojump_clock):
    """The error comes after the hold time."""
    with pytest.raises(NoServers, match="no server is known"):
        await remote(Script(DONE)).ask(READ)
    with pytest.raises(NoServers, match="gone"):
        await remote(Script(Unreachable("gone")), A, B).ask(READ)


async def test_only_a_busy_agent_writes_to_the_leader(autojump_clock):
    """Reads stay with its server, and so do writes if the leader is gone, or after a pause."""
    connections: Any = Script(DONE)
    hint = LeaderHint(connections).for_write
    route = Forwarder(connections, lambda: (A, B), hold=7.0, random=Random(1), hint=hint)
    for _ in range(HINT_WRITES_MIN + 1):
        await route.ask(WRITE)
    await route.ask(READ)
    connections.answers = [Unreachable("gone"), DONE]
    await route.ask(WRITE)
    await trio.sleep(2 * HINT_SECONDS)
    await route.ask(WRITE)

    assert [A] * HINT_WRITES_MIN + [B, A, B, A, A] == [one for one, _ in connections.asked]

"""Tests of quorumkit._dialer: its policy in virtual time, and its drivers on real sockets."""

import asyncio
import errno
import socket
from collections import Counter
from contextlib import ExitStack
from itertools import islice
from random import Random
from typing import Any

import pytest
import trio
import trio.testing

from quorumkit._dialer import Dialer, DialError, on_asyncio, on_threads, on_trio
from quorumkit._dialer.policy import ATTEMPT_DELAY, BACKOFF_MAX, BACKOFF_MIN, HEAD_START

ANN, BOB = ("ann.shop", 7000), ("bob.shop", 7000)
SECONDS = 2.0


class World:
    """A name service and hosts. A host that is neither `up` nor `closed` drops all packets."""

    def __init__(self, nursery):
        self.names = {"ann.shop": ["10.0.0.1"], "bob.shop": ["10.0.0.2"]}
        self.lookup_seconds = 0.0
        self.up, self.closed, self.frozen = {"10.0.0.1", "10.0.0.2"}, set(), set()
        self.tried, self.open = [], set()
        self._nursery = nursery

    async def look_up(self, host, port, **_):
        await trio.sleep(self.lookup_seconds)
        if host not in self.names:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return [(0, 0, 0, "", (ip, port)) for ip in self.names[host]]

    async def connect(self, host, _port, **_):
        self.tried.append(host)
        if host in self.closed:
            raise OSError("all attempts failed") from ConnectionRefusedError(errno.ECONNREFUSED, "")
        if host not in self.up:
            await trio.sleep_forever()
        stream: Any = trio.testing.MemorySendStream(close_hook=lambda: self.open.discard(host))
        stream.host = host
        self.open.add(host)
        return stream

    async def dial(self, dialer):
        """Return the host that has won."""

        async def handshake(stream, _server):
            await trio.sleep(float("inf") if stream.host in self.frozen else 0)
            return stream.host

        self.tried.clear()
        return await on_trio.dial(dialer, handshake, self._nursery)


@pytest.fixture
async def world(nursery, monkeypatch):
    """Replace trio's name service and sockets."""
    world = World(nursery)
    monkeypatch.setattr("trio.socket.getaddrinfo", world.look_up)
    monkeypatch.setattr("trio.open_tcp_stream", world.connect)
    return world


def in_order(*servers, **options):
    """Return a dialer that tries the servers in this order at first."""
    dialer = Dialer((), seconds=SECONDS, **options)
    for count in range(len(servers)):
        dialer.update(servers[: count + 1])
    return dialer


async def test_dns_time_does_not_count_against_the_connect_timeout(world, autojump_clock):
    """The resolver waits 5 s for each name server that is silent."""
    world.lookup_seconds = 5 * SECONDS
    assert await world.dial(in_order(ANN)) == "10.0.0.1"


async def test_a_slow_lookup_outlives_the_caller_that_timed_out(world, autojump_clock):
    """The second caller gets the answer to the first caller's lookup."""
    world.lookup_seconds, dialer = 5.0, in_order(ANN)
    with trio.move_on_after(3):
        await world.dial(dialer)
    assert dialer.problems == "ann.shop:7000: the lookup of its name has got no answer yet"
    with trio.fail_after(3):
        assert await world.dial(dialer) == "10.0.0.1"


@pytest.mark.parametrize("lookup_seconds", [0.0, float("inf")])
async def test_cached_addresses_are_used_during_a_dns_outage(world, autojump_clock, lookup_seconds):
    """It either says that the name is unknown, or says nothing."""
    dialer = in_order(ANN)
    await world.dial(dialer)
    world.names, world.lookup_seconds = {}, lookup_seconds
    for _ in range(5):
        with trio.fail_after(1):
            assert await world.dial(dialer) == "10.0.0.1"
        await trio.sleep(40)


async def test_a_new_answer_replaces_an_address_that_still_answers(world, autojump_clock):
    """An operator who changes a record expects that new connections follow it."""
    dialer = in_order(ANN)
    await world.dial(dialer)
    world.names["ann.shop"] = ["10.0.0.2"]
    assert await world.dial(dialer) == "10.0.0.2"


async def test_a_server_that_has_moved_is_found_through_a_slow_name_service(world, autojump_clock):
    """A closed port fails at once, and the next race has the late answer."""
    dialer = in_order(ANN)
    await world.dial(dialer)
    world.names["ann.shop"], world.lookup_seconds, world.closed = ["10.0.0.2"], 5.0, {"10.0.0.1"}
    with pytest.raises(DialError):
        await world.dial(dialer)
    await trio.sleep(6)
    assert await world.dial(dialer) == "10.0.0.2"


@pytest.mark.parametrize("fault", ["silent", "frozen"])
async def test_a_hung_server_is_raced_and_the_winner_is_preferred(world, autojump_clock, fault):
    """A frozen process accepts the connection, and never finishes the handshake."""
    dialer = in_order(ANN, BOB)
    world.frozen.add("10.0.0.1") if fault == "frozen" else world.up.remove("10.0.0.1")
    with trio.fail_after(SECONDS / 2):
        assert await world.dial(dialer) == "10.0.0.2"
    assert world.open == {"10.0.0.2"}
    await world.dial(dialer)
    assert world.tried == ["10.0.0.2"]


async def test_the_second_address_of_a_name_is_of_the_other_ip_version(world, autojump_clock):
    """Broken IPv6 then costs one delay, and only once."""
    world.names["ann.shop"], dialer = ["fd00::1", "fd00::2", "10.0.0.1"], in_order(ANN)
    await world.dial(dialer)
    assert world.tried == ["fd00::1", "10.0.0.1"]
    await world.dial(dialer)
    assert world.tried == ["10.0.0.1"]


async def test_addresses_that_are_learned_later_do_not_delay_the_one_that_answers(
    world, autojump_clock
):
    """A client behind a load balancer learns addresses that it cannot reach."""
    dialer = in_order(ANN)
    await world.dial(dialer)
    dialer.update([("10.8.0.1", 7000), ("10.8.0.2", 7000), ANN])
    await world.dial(dialer)
    assert world.tried == ["10.0.0.1"]


async def test_an_avoided_server_is_the_last_resort(world, autojump_clock):
    """It is still tried, because it may have recovered."""
    dialer = in_order(ANN, BOB)
    dialer.avoid(ANN, trio.current_time())
    assert await world.dial(dialer) == "10.0.0.2"
    dialer.avoid(BOB, trio.current_time())
    world.closed.add("10.0.0.1")
    assert await world.dial(dialer) == "10.0.0.2"


def test_an_unreachable_address_does_not_get_a_head_start_in_every_race():
    """A client behind a load balancer must try that address again to reach another server."""
    balancer = ("10.0.0.1", 7000)
    dialer = in_order(balancer, ("10.8.0.1", 7000))
    dialer.avoid(balancer, 0.0)
    delays = []
    for now in (0.0, 2.0, 5.0, 100.0):
        race = dialer.race(now, lambda: None)
        race.advance(now)
        delays.append(race.deadline - now)
        race.advance(race.deadline)
    assert delays == [HEAD_START, ATTEMPT_DELAY, HEAD_START, ATTEMPT_DELAY]


async def test_the_error_says_for_each_server_whether_lookup_or_connection_failed(
    world, autojump_clock
):
    """It names the IP address too, which shows a stale record."""
    world.closed.add("10.0.0.1")
    with pytest.raises(DialError) as raised:
        await world.dial(in_order(ANN, ("cem.shop", 7000), ("10.0.0.9", 7000)))
    assert str(raised.value).split("; ") == [
        "10.0.0.9:7000: no answer within 2 s",
        "ann.shop:7000 at 10.0.0.1: it refused the connection",
        "cem.shop:7000: the lookup of its name failed (Name or service not known)",
    ]
    assert not raised.value.refused


async def test_only_the_expected_errors_of_a_handshake_count_as_a_failed_attempt(
    world, autojump_clock, nursery
):
    """Any other error is a bug, which a retry would hide."""

    async def handshake(_stream, _server):
        raise LookupError("it is of another cluster")

    with pytest.raises(DialError, match="another cluster"):
        await on_trio.dial(in_order(ANN, faults=(LookupError,)), handshake, nursery)
    with pytest.raises(LookupError):
        await on_trio.dial(in_order(ANN), handshake, nursery)
    assert not world.open


def test_clients_spread_over_the_servers():
    """All of them have the same list."""
    dialers = (Dialer([ANN, BOB], seconds=SECONDS, random=Random(seed)) for seed in range(100))
    first = Counter(dialer.servers[0] for dialer in dialers)
    assert min(first[ANN], first[BOB]) > 30


def test_backoff_grows_with_jitter_until_it_is_reset():
    """Clients that lost a server together do not return together."""
    dialer = Dialer([ANN], seconds=SECONDS, random=Random(0))
    pauses = list(islice(iter(dialer.pause, None), 20))
    assert pauses[0] <= BACKOFF_MIN
    assert all(BACKOFF_MAX / 2 <= pause <= BACKOFF_MAX for pause in pauses[10:])
    assert len(set(pauses)) == len(pauses)
    dialer.reset_backoff()
    assert dialer.pause() <= BACKOFF_MIN


# The drivers. Each handshake waits for ever, unless it is with the server that is to win.


def dial_on_trio(dialer, winner):
    async def handshake(stream, server):
        await trio.sleep(0 if server == winner else float("inf"))
        return socket.socket(fileno=stream.socket.detach())

    async def main():
        async with trio.open_nursery() as nursery:
            try:
                return await on_trio.dial(dialer, handshake, nursery)
            except DialError as error:
                failure = error
        raise failure

    return trio.run(main)


def dial_on_asyncio(dialer, winner):
    async def handshake(connected, server):
        if server != winner:
            with connected:
                await asyncio.Event().wait()
        return connected

    return asyncio.run(on_asyncio.dial(dialer, handshake))


def dial_on_threads(dialer, winner):
    def handshake(connected, server):
        if server != winner:
            connected.recv(1)
        return connected

    return on_threads.dial(dialer, handshake)


DRIVERS = pytest.mark.parametrize("dial", [dial_on_trio, dial_on_asyncio, dial_on_threads])


@DRIVERS
def test_each_driver_skips_a_closed_port_and_a_hung_server(dial, monkeypatch):
    """The winner is given by name, so its lookup is real too."""
    monkeypatch.setattr("quorumkit._dialer.policy.ATTEMPT_DELAY", 0.01)
    with ExitStack() as stack:
        closed = stack.enter_context(socket.socket())
        closed.bind(("127.0.0.1", 0))
        frozen, good = (stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in "ab")
        winner = "localhost", good.getsockname()[1]
        dialer = in_order(closed.getsockname(), frozen.getsockname(), winner)
        dialer.seconds = 60.0
        with dial(dialer, winner) as connected:
            assert connected.getpeername() == good.getsockname()
        assert dialer.servers[0] == winner


@DRIVERS
def test_each_driver_reports_a_closed_port_as_refused(dial):
    """Raft takes that as proof that a peer's process has stopped."""
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        with pytest.raises(DialError, match=r"127\.0\.0\.1:\d+: it refused") as raised:
            dial(Dialer([closed.getsockname()], seconds=60.0), None)
    assert raised.value.refused


async def test_several_tries_get_past_a_frozen_server_behind_a_balancer(world, autojump_clock):
    """The next attempt begins while the first still waits, but only if that one is slow."""
    dialer, delays = in_order(ANN), iter([float("inf"), 0.5, 0.5])
    dialer.tries = 3

    async def handshake(stream, _server):
        await trio.sleep(next(delays))
        return stream.host

    for attempts in (2, 1):
        world.tried.clear()
        assert "10.0.0.1" == await on_trio.dial(dialer, handshake, world._nursery)
        assert attempts == len(world.tried)

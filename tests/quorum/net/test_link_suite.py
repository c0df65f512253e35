"""Runs `LINK_CHECKS` on both of our transports, and on faulty ones."""

from __future__ import annotations

from contextlib import suppress
from functools import cached_property

import pytest

from quorum import Config
from quorum.lowlevel import MemoryNetwork, TcpLinks
from quorum.net import wire
from quorum.net._memory import MemoryLink
from quorum.testing import LINK_CHECKS
from quorum.testing import _link_checks as links


def memory():
    return MemoryNetwork().link


def lossy():
    return MemoryNetwork(delay=0.01, loss=0.3).link


def tcp():
    return lambda name: TcpLinks(name, "test", bind=("127.0.0.1", 0))


@pytest.mark.parametrize("check", LINK_CHECKS, ids=lambda check: check.__name__)
@pytest.mark.parametrize("transport", [memory, lossy])
async def test_memory_links_pass_the_conformance_suite(check, transport, autojump_clock):
    await check(transport())


@pytest.mark.parametrize("check", LINK_CHECKS, ids=lambda check: check.__name__)
async def test_tcp_links_pass_the_conformance_suite(check):
    """Each start has a new port."""
    await check(tcp())


class Overtaking(MemoryLink):
    """Holds every other batch back until the next has been sent."""

    held = ()

    def send(self, sends):
        if self.held:
            super().send(sends)
            super().send(self.held)
            self.held = ()
        else:
            self.held = sends


class Careless(MemoryLink):
    """Reports every snapshot as sent, whatever its outcome."""

    async def send_snapshot(self, to, message, snapshot):
        with suppress(ConnectionError):
            await super().send_snapshot(to, message, snapshot)


class Anonymous(MemoryLink):
    """A link that loses the sender's name."""

    def __init__(self, network, id):
        super().__init__(network, "somebody")


class Limited(MemoryLink):
    """Drops the messages that do not fit into one frame."""

    def send(self, sends):
        super().send([send for send in sends if len(wire.encode(send.message)) <= 64_000])


class Outdated(MemoryLink):
    """Reads its server's identity only once."""

    @cached_property
    def identity(self):
        return super().identity


class Talkative(MemoryLink):
    """Reports a part of each message."""

    def deliver(self, events):
        for event in events:
            self.receiver.chunk_received(event.sender, event.identity.server_id)
        super().deliver(events)


class SlowAndSilent(MemoryLink):
    """Takes a second for a large message, and reports no progress."""

    def send(self, sends):
        self._network.delay = float(len(wire.encode(sends[0].message)) > 64_000)
        super().send(sends)


class Persistent(MemoryLink):
    """Keeps the messages for a stopped server, like a persistent session of MQTT."""

    kept = ()

    def send(self, sends):
        self.kept = (*self.kept, *sends)
        if self._reachable_peer(sends[0].to):
            super().send(self.kept)
            self.kept = ()


class WithoutSnapshots(MemoryLink):
    """Cannot send snapshots."""

    async def send_snapshot(self, to, message, snapshot):
        raise ConnectionError("too large")


@pytest.mark.long
@pytest.mark.parametrize(
    ("kind", "check"),
    [
        (Overtaking, links.keeps_the_order_for_each_peer),
        (Careless, links.says_when_a_snapshot_did_not_arrive),
        (Anonymous, links.carries_every_message),
        (Limited, links.carries_the_largest_message),
        (Limited, links.carries_a_cluster),
        (Outdated, links.carries_the_present_identity),
        (Talkative, links.reports_no_chunks_of_small_messages),
        (SlowAndSilent, links.carries_the_largest_message),
        (Persistent, links.drops_messages_of_a_former_cluster),
        (WithoutSnapshots, links.carries_a_cluster),
    ],
)
async def test_a_faulty_transport_fails_the_conformance_suite(
    kind, check, monkeypatch, autojump_clock
):
    """Each of these would make a cluster that fails now and then."""
    monkeypatch.setattr("quorum.net._memory.MemoryLink", kind)
    with pytest.RaisesGroup(AssertionError, flatten_subgroups=True):
        await check(MemoryNetwork().link)


@pytest.mark.parametrize("check", LINK_CHECKS, ids=lambda check: check.__name__)
async def test_a_limited_link_passes_with_settings_that_fit(check, monkeypatch, autojump_clock):
    """The guide offers this instead of cutting messages into frames."""
    monkeypatch.setattr("quorum.net._memory.MemoryLink", Limited)
    await check(MemoryNetwork().link, Config(message_bytes_max=64_000, command_bytes_max=60_000))

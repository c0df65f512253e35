"""Runs `LINK_CHECKS` on both of our transports, and on faulty ones."""

from __future__ import annotations

from contextlib import suppress

import pytest

from quorum import MemoryNetwork, TcpLinks
from quorum.net.memory import MemoryLink
from quorum.testing import LINK_CHECKS
from quorum.testing import link_checks as links


def memory():
    return MemoryNetwork().link


def lossy():
    return MemoryNetwork(delay=0.01, loss=0.3).link


def tcp():
    return lambda name: TcpLinks(name, "test", listen=("127.0.0.1", 0))


@pytest.mark.parametrize("check", LINK_CHECKS, ids=lambda check: check.__name__)
@pytest.mark.parametrize("transport", [memory, lossy, tcp])
async def test_our_links_pass(check, transport):
    """These are the checks that users run on their own transports."""
    await check(transport())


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


@pytest.mark.parametrize(
    ("kind", "check"),
    [
        (Overtaking, links.keeps_the_order_for_each_peer),
        (Careless, links.says_when_a_snapshot_did_not_arrive),
        (Anonymous, links.carries_every_message),
    ],
)
async def test_a_poor_transport_does_not_pass(kind, check, monkeypatch):
    """Each of these would make a cluster that fails now and then."""
    monkeypatch.setattr("quorum.net.memory.MemoryLink", kind)
    with pytest.RaisesGroup(AssertionError, flatten_subgroups=True):
        await check(MemoryNetwork().link)

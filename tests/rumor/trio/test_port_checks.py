"""Runs `PORT_CHECKS` on both of our transports, and on faulty ones."""

from __future__ import annotations

from random import Random

import pytest

from rumor._trio.memory import MemoryPort
from rumor._trio.ports import open_sockets
from rumor.testing import PORT_CHECKS, MemoryNetwork
from rumor.testing import _port_checks as port_checks


@pytest.mark.parametrize("check", PORT_CHECKS, ids=lambda check: check.__name__)
async def test_built_in_transports_pass_the_port_checks(check):
    """A port may lose datagrams."""
    await check(open_sockets)
    await check(MemoryNetwork(Random(1), loss=0.2).open_port)


class Limited(MemoryPort):
    def send_nowait(self, data, to):
        return len(data) <= 512 and super().send_nowait(data, to)


class WithoutSource(MemoryPort):
    def deliver(self, data, source):
        super().deliver(data, self.address)


class WithoutStreams(MemoryPort):
    def accept(self, stream):
        pass


@pytest.mark.parametrize(
    ("kind", "check"),
    [
        (Limited, port_checks.carries_datagrams),
        (WithoutSource, port_checks.carries_datagrams),
        (WithoutStreams, port_checks.carries_streams),
        (WithoutStreams, port_checks.carries_a_cluster),
    ],
)
async def test_a_faulty_transport_fails_the_port_checks(kind, check, monkeypatch, autojump_clock):
    """Members would be reported as failed, or would never meet."""
    monkeypatch.setattr("rumor._trio.memory.MemoryPort", kind)
    with pytest.RaisesGroup(AssertionError, flatten_subgroups=True, allow_unwrapped=True):
        await check(MemoryNetwork().open_port)


async def test_a_transport_that_shares_an_address_fails_the_port_checks():
    """A broker lets any number of processes subscribe to one topic."""

    async def open_port(bind, *, listener=None):
        return await MemoryNetwork().open_port(bind, listener=listener)

    with pytest.raises(AssertionError, match="in use"):
        await port_checks.refuses_an_address_in_use(open_port)

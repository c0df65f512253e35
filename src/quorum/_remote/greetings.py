"""Collects the servers' handshake responses, which are available even without a leader."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TypeAlias

import trio

from quorum._remote.core.cluster import KnownCluster
from quorum._remote.core.connection import ClientConnection, Greeting
from quorum.errors import QuorumError
from quorum.net._tls import BaseTls
from quorumkit._dialler.on_trio import OpenStream
from quorumkit._net.addresses import Address, format_address

Answers: TypeAlias = dict[Address, Greeting | str]
"""The greeting of each server that was asked, or the reason why there is none."""


async def greet_all(
    addresses: Iterable[Address], cluster: KnownCluster, tls: BaseTls | None, seconds: float
) -> Answers:
    """Ask the servers at these addresses once, all at the same time."""
    answers: Answers = dict.fromkeys(addresses, f"nothing came within {seconds:g} s")

    async def ask(address: Address) -> None:
        answers[address] = await ask_greeting(address, cluster, tls)

    with trio.move_on_after(seconds):
        async with trio.open_nursery() as nursery:
            for address in answers:
                nursery.start_soon(ask, address)
    return answers


async def ask_greeting(
    address: Address,
    cluster: KnownCluster,
    tls: BaseTls | None,
    open_stream: OpenStream | None = None,
) -> Greeting | str:
    """Return a server's greeting, or the reason why there is none. The caller limits the time."""
    connection = ClientConnection(address, cluster, tls)
    try:
        if open_stream is not None:
            stream = await open_stream(format_address(address))
        else:
            stream = await trio.open_tcp_stream(*address)
        async with stream:
            while connection.greeting is None:
                await stream.send_all(connection.take_output())
                connection.receive(bytes(await stream.receive_some()))
            return connection.greeting
    except (OSError, QuorumError, trio.BrokenResourceError) as error:
        return str(error)

"""Asks servers for their greetings, which they give also while they have no leader."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TypeAlias

import trio

from quorum.errors import QuorumError
from quorum.net.tls import BaseTls
from quorum.remote.core.cluster import KnownCluster
from quorum.remote.core.connection import ClientConnection, Greeting
from quorumkit.addresses import Address

Answers: TypeAlias = dict[Address, Greeting | str]
"""The greeting of each server that was asked, or the reason why there is none."""


async def greet_all(
    addresses: Iterable[Address], cluster: KnownCluster, tls: BaseTls | None, seconds: float
) -> Answers:
    """Ask the servers at these addresses once, all at the same time."""
    answers: Answers = dict.fromkeys(addresses, f"nothing came within {seconds:g} s")

    async def ask(address: Address) -> None:
        connection = ClientConnection(address, cluster, tls)
        try:
            async with await trio.open_tcp_stream(*address) as stream:
                while connection.greeting is None:
                    await stream.send_all(connection.take_output())
                    connection.receive(bytes(await stream.receive_some()))
                answers[address] = connection.greeting
        except (OSError, QuorumError, trio.BrokenResourceError) as error:
            answers[address] = str(error)

    with trio.move_on_after(seconds):
        async with trio.open_nursery() as nursery:
            for address in answers:
                nursery.start_soon(ask, address)
    return answers

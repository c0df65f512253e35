"""Collects the servers' handshake responses, which are available even without a leader."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TypeAlias

import trio

from quorum._client.core.cluster import KnownCluster
from quorum._client.core.connection import ClientConnection, HelloReply
from quorum.errors import QuorumError
from quorum.net._tls import BaseTls
from quorumkit._dialer.on_trio import OpenStream
from quorumkit._net.addresses import Address, format_address

HelloReplies: TypeAlias = dict[Address, HelloReply | str]
"""The `hello` reply of each server that was asked, or the reason why there is none."""


async def handshake_with_all(
    addresses: Iterable[Address], cluster: KnownCluster, tls: BaseTls | None, seconds: float
) -> HelloReplies:
    """Ask the servers at these addresses once, all at the same time."""
    answers: HelloReplies = dict.fromkeys(addresses, f"nothing came within {seconds:g} s")

    async def ask(address: Address) -> None:
        answers[address] = await handshake_with(address, cluster, tls)

    with trio.move_on_after(seconds):
        async with trio.open_nursery() as nursery:
            for address in answers:
                nursery.start_soon(ask, address)
    return answers


async def handshake_with(
    address: Address,
    cluster: KnownCluster,
    tls: BaseTls | None,
    open_stream: OpenStream | None = None,
) -> HelloReply | str:
    """Return a server's `hello` reply, or why there is none. The caller sets the timeout."""
    connection = ClientConnection(address, cluster, tls)
    try:
        if open_stream is not None:
            stream = await open_stream(format_address(address))
        else:
            stream = await trio.open_tcp_stream(*address)
        async with stream:
            while connection.hello_reply is None:
                await stream.send_all(connection.take_output())
                connection.receive(bytes(await stream.receive_some()))
            return connection.hello_reply
    except (OSError, QuorumError, trio.BrokenResourceError) as error:
        return str(error)

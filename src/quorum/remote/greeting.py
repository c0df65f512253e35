"""Asks one particular server about itself, which needs no leader."""

from __future__ import annotations

import trio

from quorum.errors import QuorumError
from quorum.net.tls import Tls
from quorum.remote.core.cluster import KnownCluster
from quorum.remote.core.connection import ClientConnection, Greeting
from quorumkit.addresses import Address, format_address
from quorumkit.dialler.on_trio import OpenStream


async def ask_greeting(
    address: Address, cluster: KnownCluster, tls: Tls | None, open_stream: OpenStream | None = None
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

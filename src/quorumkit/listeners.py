"""TCP listeners for one address of the machine, or for all of them."""

from __future__ import annotations

import socket
from typing import Final

import trio

from quorumkit.addresses import Address
from quorumkit.system import open_socket

ANY_IPV6: Final = "::"
"""All addresses of the machine, IPv6 and IPv4."""
BACKLOG: Final = 0xFFFF
"""Connections that wait to be accepted; the system reduces this to its own limit."""
MAPPED: Final = "::ffff:"


async def open_tcp_listeners(address: Address) -> list[trio.SocketListener]:
    """Listen for TCP connections.

    `::` stands for all addresses of the machine. It includes IPv4, unless the system says
    otherwise (`net.ipv6.bindv6only`); trio's own function always excludes it.
    """
    host, port = address
    if host != ANY_IPV6:
        return await trio.open_tcp_listeners(port, host=host)
    listening = trio.socket.from_stdlib_socket(open_socket(socket.AF_INET6, socket.SOCK_STREAM))
    try:
        await listening.bind((host, port))
        listening.listen(BACKLOG)
    except BaseException:
        listening.close()
        raise
    return [trio.SocketListener(listening)]


def plain_host(host: str) -> str:
    """Convert an IPv4-mapped address such as `::ffff:10.0.0.1` to plain IPv4."""
    return host.removeprefix(MAPPED) if "." in host else host
